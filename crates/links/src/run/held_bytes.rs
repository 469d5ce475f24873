//! Limits the memory of the messages that links are receiving or have not yet forwarded.
//!
//! A link may always read small messages up to [`LINK_BYTES_MIN`]. Above that, it reads while the
//! node has room. Otherwise it may still take one large message, so that no link waits for the
//! destination of another. Limited links can be many, so those of a virtual host take turns at that.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Interval, MissedTickBehavior, interval};

const LINK_BYTES_MIN: usize = 128 * 1024;
pub(super) const LINK_BYTES_MAX: usize = 16 << 20;
/// The limit for all links of a node, apart from their minimums.
pub(super) const NODE_BYTES_MAX: usize = 256 << 20;
/// How many limited links of a virtual host may exceed their minimum while the node has no room.
pub(crate) const TURNS: usize = 4;
/// How often a link that waits for a turn checks whether the node has room again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// One link's part of the node's total. Dropping it releases that part.
pub(super) struct HeldBytes {
    link: usize,
    /// The size of the incomplete message that the link may finish. The node's total includes it.
    arriving: usize,
    node: Arc<AtomicUsize>,
    /// `None` if the link needs no turn.
    turns: Option<Arc<Semaphore>>,
    turn: Turn,
}

enum Turn {
    Unwanted,
    Awaited(BoxFuture<'static, Option<OwnedSemaphorePermit>>, Interval),
    Taken {
        _permit: Option<OwnedSemaphorePermit>,
    },
}

impl HeldBytes {
    pub(super) fn new(node: Arc<AtomicUsize>, turns: Option<Arc<Semaphore>>) -> Self {
        Self {
            link: 0,
            arriving: 0,
            node,
            turns,
            turn: Turn::Unwanted,
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.link += bytes;
        self.node.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.link -= bytes;
        self.node.fetch_sub(bytes, Ordering::Relaxed);
        self.end_turn_if_done();
    }

    /// Must be called when the incomplete message has been added, dropped or lost with its source.
    pub(super) fn end_arrival(&mut self) {
        if self.arriving > 0 {
            (self.node).fetch_sub(std::mem::take(&mut self.arriving), Ordering::Relaxed);
        }
        self.cancel_request();
        self.end_turn_if_done();
    }

    fn end_turn_if_done(&mut self) {
        if matches!(self.turn, Turn::Taken { .. })
            && self.arriving == 0
            && self.link < LINK_BYTES_MIN
        {
            self.turn = Turn::Unwanted;
        }
    }

    /// A request that is no longer polled would keep the turn that it is given.
    fn cancel_request(&mut self) {
        if matches!(self.turn, Turn::Awaited(..)) {
            self.turn = Turn::Unwanted;
        }
    }

    /// Returns whether the link may read. `incomplete` is the announced size of the message that it
    /// has begun to receive, or 0. If the link must wait for other links, its task will be woken.
    pub(super) fn poll_room(&mut self, cx: &mut Context<'_>, incomplete: usize) -> bool {
        if self.arriving > 0 {
            return true;
        }
        let has_room = self.link.saturating_add(incomplete) < LINK_BYTES_MIN
            || (self.link < LINK_BYTES_MAX && self.node.load(Ordering::Relaxed) < NODE_BYTES_MAX);
        if !has_room && self.link < LINK_BYTES_MIN {
            if self.poll_turn(cx).is_pending() {
                return false;
            }
        } else {
            self.cancel_request();
            if !has_room {
                return false;
            }
        }
        if incomplete > 0 {
            self.arriving = incomplete;
            self.node.fetch_add(incomplete, Ordering::Relaxed);
        }
        true
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            match (&mut self.turn, &self.turns) {
                (Turn::Taken { .. }, _) | (_, None) => return Poll::Ready(()),
                (Turn::Unwanted, Some(turns)) => {
                    let mut recheck = interval(RECHECK_INTERVAL);
                    recheck.set_missed_tick_behavior(MissedTickBehavior::Delay);
                    let request = turns.clone().acquire_owned().map(Result::ok);
                    self.turn = Turn::Awaited(request.boxed(), recheck);
                }
                (Turn::Awaited(request, recheck), Some(_)) => {
                    while recheck.poll_tick(cx).is_ready() {}
                    let _permit = std::task::ready!(request.poll_unpin(cx));
                    self.turn = Turn::Taken { _permit };
                }
            }
        }
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        (self.node).fetch_sub(self.link + self.arriving, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    const LARGE: usize = 10 << 20;

    async fn may_read(link: &mut HeldBytes, incomplete: usize) -> bool {
        poll_fn(|cx| Poll::Ready(link.poll_room(cx, incomplete))).await
    }

    #[tokio::test(start_paused = true)]
    async fn limited_links_take_turns_at_large_messages_once_the_node_is_full() {
        let (node, turns) = (
            Arc::new(AtomicUsize::new(0)),
            Arc::new(Semaphore::new(TURNS)),
        );
        let new = |turns| HeldBytes::new(node.clone(), turns);
        let mut links: Vec<_> = (0..40).map(|_| new(Some(turns.clone()))).collect();
        let mut admitted = 0;
        for link in &mut links {
            admitted += usize::from(may_read(link, LARGE).await);
        }
        assert_eq!(admitted, NODE_BYTES_MAX.div_ceil(LARGE) + TURNS);
        assert!(may_read(&mut new(Some(turns.clone())), 1024).await);
        assert!(may_read(&mut new(None), LARGE).await);

        let [holder, next] = links.get_disjoint_mut([admitted - 1, admitted]).unwrap();
        holder.add(LARGE);
        holder.end_arrival();
        assert!(!may_read(next, LARGE).await);
        holder.release(LARGE);
        assert!(!may_read(holder, LARGE).await);
        assert!(may_read(next, LARGE).await);
        drop(links);
        assert_eq!(
            (node.load(Ordering::Relaxed), turns.available_permits()),
            (0, TURNS)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn link_without_a_turn_notices_that_the_node_has_room_again() {
        let node = Arc::new(AtomicUsize::new(NODE_BYTES_MAX));
        let mut link = HeldBytes::new(node.clone(), Some(Arc::new(Semaphore::new(0))));
        let start = tokio::time::Instant::now();
        let room = poll_fn(|cx| {
            let has_room = link.poll_room(cx, LARGE);
            node.store(0, Ordering::Relaxed);
            if has_room {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        });
        let _ = tokio::time::timeout(RECHECK_INTERVAL * 10, room).await;
        assert_eq!(start.elapsed(), RECHECK_INTERVAL);
    }
}
