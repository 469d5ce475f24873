//! Limits the memory of the messages that links are receiving or have not yet forwarded.
//!
//! A link below [`LINK_BYTES_MIN`] may always read small messages. Above that, it reads while the
//! node has room. Otherwise it may still take one large message from a [`LargeMessageAllowance`].
//! Stalled links can use that up, so a long wait is reported as a failure.
//! Links whose sources refuse publishes have a second allowance, because the stalled links may be
//! waiting for them.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Interval, interval_at};
use warren_memory::{Charge, Ledger, Pool, round_down};

pub(super) const LINK_BYTES_MIN: usize = 128 * 1024;
/// An administrator's link takes one smaller message without the allowance, which stalled links may hold.
const EXEMPT_BYTES_MAX: usize = 1 << 20;
pub(super) const LINK_BYTES_MAX: usize = 16 << 20;
/// An allowance has a fixed number of permits, because its size follows the node's memory.
const ALLOWANCE_PERMITS: u32 = 1 << 20;
/// A longer wait is reported. It is below the 30 s after which RabbitMQ closes a connection that is
/// not read, so that the link knows the cause of such a close.
pub(super) const ALLOWANCE_TIMEOUT: Duration = Duration::from_secs(20);
/// How often a link that waits for the allowance checks whether the node has room again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The memory for large messages that links share on a full node. The limited links of each virtual
/// host have one, and all other links another.
#[derive(Clone)]
pub(crate) struct LargeMessageAllowance {
    /// For ordinary links, and for those that empty a full queue.
    semaphores: [Arc<Semaphore>; 2],
    is_limited: bool,
}

impl LargeMessageAllowance {
    pub(crate) fn new(is_limited: bool) -> Self {
        let new = || Arc::new(Semaphore::new(ALLOWANCE_PERMITS as usize));
        Self {
            semaphores: [new(), new()],
            is_limited,
        }
    }

    /// Returns whether another clone exists.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.semaphores[0]) > 1
    }
}

/// A link's place in the line for its [`LargeMessageAllowance`].
struct Request {
    permit: BoxFuture<'static, Result<OwnedSemaphorePermit, AcquireError>>,
    recheck: Interval,
    /// `None` once it has passed.
    deadline: Option<Instant>,
}

/// Whether a link may read from its source.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadRoom {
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
    charge: Charge,
    allowance: LargeMessageAllowance,
    /// Whether the link empties a queue that refuses publishes.
    is_draining: bool,
    /// Must be dropped when it is no longer polled, or it would keep the memory that it is granted.
    request: Option<Request>,
    grant: Option<OwnedSemaphorePermit>,
}

impl HeldBytes {
    pub(super) fn new(memory: &Arc<Ledger>, allowance: LargeMessageAllowance) -> Self {
        Self {
            link: 0,
            arriving: 0,
            charge: memory.charge(Pool::Links),
            allowance,
            is_draining: false,
            request: None,
            grant: None,
        }
    }

    pub(super) fn allowance_bytes(&self) -> u64 {
        self.charge
            .ledger()
            .link_allowance(self.allowance.is_limited)
    }

    fn update_charge(&mut self) {
        let bytes = self.link + self.arriving;
        self.charge.set(round_down(bytes as u64));
        self.grant.take_if(|_| bytes < LINK_BYTES_MIN);
    }

    /// Returns whether an incomplete message of this size may have to wait for the allowance.
    pub(super) fn may_need_allowance(&self, incomplete: usize) -> bool {
        self.arriving == 0 && incomplete >= LINK_BYTES_MIN
    }

    pub(super) fn set_draining(&mut self, is_draining: bool) {
        if std::mem::replace(&mut self.is_draining, is_draining) != is_draining {
            self.request = None;
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.link += bytes;
        self.update_charge();
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.link -= bytes;
        self.update_charge();
    }

    /// Must be called when the incomplete message has been added, dropped or lost with its source.
    pub(super) fn end_arrival(&mut self) {
        self.arriving = 0;
        self.update_charge();
        self.request = None;
    }

    /// Returns whether the link has waited for [`ALLOWANCE_TIMEOUT`], and still waits.
    pub(super) fn is_overdue(&self) -> bool {
        matches!(self.request, Some(Request { deadline: None, .. }))
    }

    /// Returns whether the link may read. `incomplete` is the announced size of the message that it
    /// has begun to receive, or 0.
    pub(super) fn poll_room(&mut self, cx: &mut Context<'_>, incomplete: usize) -> ReadRoom {
        let has_room = self.arriving > 0
            || self.link.max(incomplete) < LINK_BYTES_MIN
            || (self.link < LINK_BYTES_MAX && !self.charge.ledger().is_full(Pool::Links));
        if !has_room && self.link >= LINK_BYTES_MIN {
            self.request = None;
            return ReadRoom::Full;
        }
        let is_exempt = !self.allowance.is_limited && incomplete < EXEMPT_BYTES_MAX;
        let room = match has_room || is_exempt {
            true => ReadRoom::Available,
            false => self.poll_allowance(cx, incomplete as u64),
        };
        if room == ReadRoom::Available {
            // The size of an AMQP 1.0 message is known only at its end.
            (self.arriving, self.request) = (self.arriving.max(incomplete), None);
            self.update_charge();
        }
        room
    }

    /// Waits for the memory of one message. One that exceeds the allowance takes all of it.
    fn poll_allowance(&mut self, cx: &mut Context<'_>, bytes: u64) -> ReadRoom {
        let total = self.allowance_bytes();
        let permits = (bytes.min(total) * u64::from(ALLOWANCE_PERMITS) / total) as u32;
        let semaphore = &self.allowance.semaphores[usize::from(self.is_draining)];
        let request = self.request.get_or_insert_with(|| Request {
            permit: semaphore.clone().acquire_many_owned(permits).boxed(),
            recheck: interval_at(Instant::now() + RECHECK_INTERVAL, RECHECK_INTERVAL),
            deadline: Some(Instant::now() + ALLOWANCE_TIMEOUT),
        });
        if let Poll::Ready(permit) = request.permit.poll_unpin(cx) {
            self.grant = permit.ok();
            return ReadRoom::Available;
        }
        while request.recheck.poll_tick(cx).is_ready() {}
        match request.deadline.take_if(|at| *at <= Instant::now()) {
            Some(_) => ReadRoom::TimedOut,
            None => ReadRoom::Full,
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use std::future::poll_fn;

    const LARGE: usize = 10 << 20;
    pub(in crate::run) const NODE_BYTES_MAX: usize = 256 << 20;
    pub(in crate::run) const ALLOWANCE_BYTES: usize = 128 << 20;

    /// Returns the ledger of a node whose links have the two limits above.
    pub(in crate::run) fn ledger() -> Arc<Ledger> {
        Ledger::new(8 << 30, warren_memory::Amount::Fraction(0.6), 16 << 20)
    }

    async fn may_read(link: &mut HeldBytes, incomplete: usize) -> bool {
        poll_fn(|cx| Poll::Ready(link.poll_room(cx, incomplete))).await == ReadRoom::Available
    }

    #[tokio::test(start_paused = true)]
    async fn limited_links_share_an_allowance_once_the_node_is_full() {
        let (node, allowance) = (ledger(), LargeMessageAllowance::new(true));
        let new = |allowance| HeldBytes::new(&node, allowance);
        let mut links: Vec<_> = (0..60).map(|_| new(allowance.clone())).collect();
        let mut admitted = 0;
        for link in &mut links {
            admitted += usize::from(may_read(link, LARGE).await);
        }
        let allowed = ALLOWANCE_BYTES / LARGE;
        assert_eq!(admitted, NODE_BYTES_MAX.div_ceil(LARGE) + allowed);
        assert!(may_read(&mut new(allowance.clone()), 1024).await);
        assert!(may_read(&mut new(LargeMessageAllowance::new(true)), 1 << 40).await);
        assert!(may_read(&mut new(LargeMessageAllowance::new(false)), LARGE).await);

        let [holder, next] = links.get_disjoint_mut([admitted - 1, admitted]).unwrap();
        holder.add(LARGE);
        holder.end_arrival();
        assert!(!may_read(next, LARGE).await);
        let mut draining: Vec<_> = (0..=allowed).map(|_| new(allowance.clone())).collect();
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
        assert_eq!(node.used(Pool::Links), 0);
        assert_eq!(
            allowance.semaphores[0].available_permits(),
            ALLOWANCE_PERMITS as usize
        );
        assert!(!allowance.is_shared());
    }

    #[tokio::test(start_paused = true)]
    async fn links_of_administrators_hold_a_quarter_of_a_small_ceiling() {
        let node = Ledger::new(512 << 20, warren_memory::Amount::Fraction(0.6), 16 << 20);
        let allowance = LargeMessageAllowance::new(false);
        let mut links = [(); 60].map(|()| HeldBytes::new(&node, allowance.clone()));
        for link in &mut links {
            may_read(link, LARGE).await;
        }
        assert_eq!(node.used(Pool::Links), (6 + 5) * LARGE as u64);
        assert!(may_read(&mut HeldBytes::new(&node, allowance), 200 << 10).await);
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_link_notices_that_the_node_has_room_again() {
        let node = ledger();
        let mut others = node.charge(Pool::Links);
        others.set(NODE_BYTES_MAX as u64);
        let allowance = LargeMessageAllowance::new(true);
        allowance.semaphores[0].forget_permits(usize::MAX);
        let mut link = HeldBytes::new(&node, allowance);
        let start = Instant::now();
        let room = poll_fn(|cx| {
            let room = link.poll_room(cx, LARGE);
            others.set(0);
            match room {
                ReadRoom::Available => Poll::Ready(()),
                ReadRoom::Full | ReadRoom::TimedOut => Poll::Pending,
            }
        });
        let _ = tokio::time::timeout(RECHECK_INTERVAL * 10, room).await;
        assert_eq!(start.elapsed(), RECHECK_INTERVAL);
    }
}
