//! Limits the memory of the messages that links are receiving or have not yet forwarded.
//!
//! A link below [`LINK_BYTES_MIN`] may always read small messages. Above that, it reads while the
//! node has room. Otherwise it may still take one large message, so that no link waits for the
//! destination of another. Limited links can be many, so they take that message from their virtual
//! host's [`Allowance`]. Stalled links can use that up, so a long wait is reported as a failure.
//! Links whose sources refuse publishes have a second allowance, because the stalled links may be
//! waiting for them.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

const LINK_BYTES_MIN: usize = 128 * 1024;
pub(super) const LINK_BYTES_MAX: usize = 16 << 20;
/// The limit for all links of a node, apart from their minimums. The excess counts towards the
/// memory alarm.
pub(crate) const NODE_BYTES_MAX: usize = 256 << 20;
pub(super) const ALLOWANCE_BYTES: u32 = 128 << 20;
/// A longer wait is reported. It is below the 30 s after which RabbitMQ closes a connection that is
/// not read, so that the link knows the cause of such a close.
pub(super) const ALLOWANCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a link that waits for the allowance checks whether the node has room again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The memory for large messages that the limited links of one virtual host share on a full node.
#[derive(Clone)]
pub(crate) struct Allowance {
    ordinary: Arc<Semaphore>,
    draining: Arc<Semaphore>,
}

impl Default for Allowance {
    fn default() -> Self {
        let new = || Arc::new(Semaphore::new(ALLOWANCE_BYTES as usize));
        Self {
            ordinary: new(),
            draining: new(),
        }
    }
}

impl Allowance {
    /// Returns whether another clone exists.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.ordinary) > 1
    }

    /// Requests memory for one message. One that exceeds the allowance takes all of it.
    fn request(&self, bytes: usize, is_draining: bool) -> Claim {
        let semaphore = if is_draining {
            &self.draining
        } else {
            &self.ordinary
        };
        let bytes = u32::try_from(bytes).map_or(ALLOWANCE_BYTES, |n| n.min(ALLOWANCE_BYTES));
        let now = Instant::now();
        let mut recheck = interval_at(now + RECHECK_INTERVAL, RECHECK_INTERVAL);
        recheck.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Claim::Requested {
            permit: (semaphore.clone().acquire_many_owned(bytes).map(Result::ok)).boxed(),
            recheck,
            deadline: Some(now + ALLOWANCE_TIMEOUT),
        }
    }
}

/// A link's claim on its [`Allowance`].
enum Claim {
    None,
    Requested {
        permit: BoxFuture<'static, Option<OwnedSemaphorePermit>>,
        recheck: Interval,
        /// `None` once it has passed.
        deadline: Option<Instant>,
    },
    Granted {
        _permit: Option<OwnedSemaphorePermit>,
    },
}

/// Whether a link may read from its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Room {
    Available,
    /// The link's destination or another link will wake its task.
    Full,
    /// Like `Full`, and the wait for the allowance has just become overdue.
    TimedOut,
}

/// One link's part of the node's total. Dropping it releases that part.
pub(super) struct HeldBytes {
    link: usize,
    /// The size of the incomplete message that the link may finish. The node's total includes it.
    arriving: usize,
    node: Arc<AtomicUsize>,
    /// `None` if the link is not limited.
    allowance: Option<Allowance>,
    /// Whether the link empties a queue that refuses publishes.
    is_draining: bool,
    claim: Claim,
}

impl HeldBytes {
    pub(super) fn new(node: Arc<AtomicUsize>, allowance: Option<Allowance>) -> Self {
        Self {
            link: 0,
            arriving: 0,
            node,
            allowance,
            is_draining: false,
            claim: Claim::None,
        }
    }

    pub(super) fn is_limited(&self) -> bool {
        self.allowance.is_some()
    }

    /// Returns whether an incomplete message of this size may have to wait for the allowance.
    pub(super) fn may_need_allowance(&self, incomplete: usize) -> bool {
        self.allowance.is_some() && self.arriving == 0 && incomplete >= LINK_BYTES_MIN
    }

    /// Returns whether the link holds at least [`LINK_BYTES_MIN`].
    pub(super) fn exceeds_minimum(&self) -> bool {
        self.link >= LINK_BYTES_MIN
    }

    pub(super) fn set_draining(&mut self, is_draining: bool) {
        if std::mem::replace(&mut self.is_draining, is_draining) != is_draining {
            self.cancel_request();
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.link += bytes;
        self.node.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.link -= bytes;
        self.node.fetch_sub(bytes, Ordering::Relaxed);
        self.return_unused_grant();
    }

    /// Must be called when the incomplete message has been added, dropped or lost with its source.
    pub(super) fn end_arrival(&mut self) {
        if self.arriving > 0 {
            (self.node).fetch_sub(std::mem::take(&mut self.arriving), Ordering::Relaxed);
        }
        self.cancel_request();
        self.return_unused_grant();
    }

    /// Returns whether the link has waited for [`ALLOWANCE_TIMEOUT`], and still waits.
    pub(super) fn is_overdue(&self) -> bool {
        matches!(self.claim, Claim::Requested { deadline: None, .. })
    }

    fn return_unused_grant(&mut self) {
        if matches!(self.claim, Claim::Granted { .. })
            && self.arriving == 0
            && self.link < LINK_BYTES_MIN
        {
            self.claim = Claim::None;
        }
    }

    /// A request that is no longer polled would keep the memory that it is granted.
    fn cancel_request(&mut self) {
        if matches!(self.claim, Claim::Requested { .. }) {
            self.claim = Claim::None;
        }
    }

    /// Returns whether the link may read. `incomplete` is the announced size of the message that it
    /// has begun to receive, or 0.
    pub(super) fn poll_room(&mut self, cx: &mut Context<'_>, incomplete: usize) -> Room {
        if self.arriving > 0 {
            // The size of an AMQP 1.0 message is known only at its end.
            let growth = incomplete.saturating_sub(self.arriving);
            self.arriving += growth;
            self.node.fetch_add(growth, Ordering::Relaxed);
            return Room::Available;
        }
        let has_room = self.link.max(incomplete) < LINK_BYTES_MIN
            || (self.link < LINK_BYTES_MAX && self.node.load(Ordering::Relaxed) < NODE_BYTES_MAX);
        let room = if !has_room && self.link < LINK_BYTES_MIN {
            self.poll_allowance(cx, incomplete)
        } else {
            self.cancel_request();
            if has_room {
                Room::Available
            } else {
                Room::Full
            }
        };
        if room == Room::Available && incomplete > 0 {
            self.arriving = incomplete;
            self.node.fetch_add(incomplete, Ordering::Relaxed);
        }
        room
    }

    fn poll_allowance(&mut self, cx: &mut Context<'_>, bytes: usize) -> Room {
        if let (Claim::None, Some(allowance)) = (&self.claim, &self.allowance) {
            self.claim = allowance.request(bytes, self.is_draining);
        }
        let Claim::Requested {
            permit,
            recheck,
            deadline,
        } = &mut self.claim
        else {
            return Room::Available;
        };
        if let Poll::Ready(_permit) = permit.poll_unpin(cx) {
            self.claim = Claim::Granted { _permit };
            return Room::Available;
        }
        while recheck.poll_tick(cx).is_ready() {}
        match deadline.take_if(|at| *at <= Instant::now()) {
            Some(_) => Room::TimedOut,
            None => Room::Full,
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
        poll_fn(|cx| Poll::Ready(link.poll_room(cx, incomplete))).await == Room::Available
    }

    #[tokio::test(start_paused = true)]
    async fn limited_links_share_an_allowance_once_the_node_is_full() {
        let (node, allowance) = (Arc::new(AtomicUsize::new(0)), Allowance::default());
        let new = |allowance| HeldBytes::new(node.clone(), allowance);
        let mut links: Vec<_> = (0..60).map(|_| new(Some(allowance.clone()))).collect();
        let mut admitted = 0;
        for link in &mut links {
            admitted += usize::from(may_read(link, LARGE).await);
        }
        let allowed = ALLOWANCE_BYTES as usize / LARGE;
        assert_eq!(admitted, NODE_BYTES_MAX.div_ceil(LARGE) + allowed);
        assert!(may_read(&mut new(Some(allowance.clone())), 1024).await);
        assert!(may_read(&mut new(Some(Allowance::default())), usize::MAX >> 1).await);
        assert!(may_read(&mut new(None), LARGE).await);

        let [holder, next] = links.get_disjoint_mut([admitted - 1, admitted]).unwrap();
        holder.add(LARGE);
        holder.end_arrival();
        assert!(!may_read(next, LARGE).await);
        let mut draining: Vec<_> = (0..=allowed)
            .map(|_| new(Some(allowance.clone())))
            .collect();
        for (index, link) in draining.iter_mut().enumerate() {
            assert!(!may_read(link, LARGE).await);
            link.set_draining(true);
            assert_eq!(may_read(link, LARGE).await, index < allowed);
        }
        drop(draining);
        holder.release(LARGE);
        assert!(!may_read(holder, LARGE).await);
        assert!(may_read(next, LARGE).await);
        drop(links);
        assert_eq!(node.load(Ordering::Relaxed), 0);
        assert_eq!(
            allowance.ordinary.available_permits(),
            ALLOWANCE_BYTES as usize
        );
        assert!(!allowance.is_shared());
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_link_notices_that_the_node_has_room_again() {
        let node = Arc::new(AtomicUsize::new(NODE_BYTES_MAX));
        let allowance = Allowance::default();
        allowance.ordinary.forget_permits(usize::MAX);
        let mut link = HeldBytes::new(node.clone(), Some(allowance));
        let start = Instant::now();
        let room = poll_fn(|cx| {
            let room = link.poll_room(cx, LARGE);
            node.store(0, Ordering::Relaxed);
            match room {
                Room::Available => Poll::Ready(()),
                Room::Full | Room::TimedOut => Poll::Pending,
            }
        });
        let _ = tokio::time::timeout(RECHECK_INTERVAL * 10, room).await;
        assert_eq!(start.elapsed(), RECHECK_INTERVAL);
    }
}
