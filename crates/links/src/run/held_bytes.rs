//! Limits the memory of the messages that links are receiving or have not yet forwarded.
//!
//! A link below [`LINK_BYTES_MIN`] may always read small messages. Above that, it reads while the
//! node has room. Otherwise it may still take one large message from an [`Allowance`].
//! Stalled links can use that up, so a long wait is reported as a failure.
//! Links whose sources refuse publishes have a second allowance, because the stalled links may be
//! waiting for them.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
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
pub(crate) struct Allowance {
    ordinary: Arc<Semaphore>,
    draining: Arc<Semaphore>,
    is_limited: bool,
}

impl Allowance {
    pub(crate) fn new(is_limited: bool) -> Self {
        let new = || Arc::new(Semaphore::new(ALLOWANCE_PERMITS as usize));
        Self {
            ordinary: new(),
            draining: new(),
            is_limited,
        }
    }

    /// Returns whether another clone exists.
    pub(crate) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.ordinary) > 1
    }

    /// Requests memory for one message. One that exceeds the allowance takes all of it.
    fn request(&self, bytes: u64, allowance_bytes: u64, is_draining: bool) -> Claim {
        let semaphore = if is_draining {
            &self.draining
        } else {
            &self.ordinary
        };
        let permits = bytes.min(allowance_bytes) * u64::from(ALLOWANCE_PERMITS) / allowance_bytes;
        let permit = semaphore.clone().acquire_many_owned(permits as u32);
        let now = Instant::now();
        let mut recheck = interval_at(now + RECHECK_INTERVAL, RECHECK_INTERVAL);
        recheck.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Claim::Requested {
            permit: permit.map(Result::ok).boxed(),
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
    charge: Charge,
    allowance: Allowance,
    /// Whether the link empties a queue that refuses publishes.
    is_draining: bool,
    claim: Claim,
}

impl HeldBytes {
    pub(super) fn new(memory: &Arc<Ledger>, allowance: Allowance) -> Self {
        Self {
            link: 0,
            arriving: 0,
            charge: memory.charge(Pool::Links),
            allowance,
            is_draining: false,
            claim: Claim::None,
        }
    }

    pub(super) fn allowance_bytes(&self) -> u64 {
        (self.charge.ledger()).link_allowance(self.allowance.is_limited)
    }

    fn update_charge(&mut self) {
        self.charge
            .set(round_down((self.link + self.arriving) as u64));
    }

    /// Returns whether an incomplete message of this size may have to wait for the allowance.
    pub(super) fn may_need_allowance(&self, incomplete: usize) -> bool {
        self.arriving == 0 && incomplete >= LINK_BYTES_MIN
    }

    pub(super) fn set_draining(&mut self, is_draining: bool) {
        if std::mem::replace(&mut self.is_draining, is_draining) != is_draining {
            self.cancel_request();
        }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.link += bytes;
        self.update_charge();
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.link -= bytes;
        self.update_charge();
        self.return_unused_grant();
    }

    /// Must be called when the incomplete message has been added, dropped or lost with its source.
    pub(super) fn end_arrival(&mut self) {
        self.arriving = 0;
        self.update_charge();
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
            self.arriving = self.arriving.max(incomplete);
            self.update_charge();
            return Room::Available;
        }
        let has_room = self.link.max(incomplete) < LINK_BYTES_MIN
            || (self.link < LINK_BYTES_MAX && !self.charge.ledger().is_full(Pool::Links));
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
            self.update_charge();
        }
        room
    }

    fn poll_allowance(&mut self, cx: &mut Context<'_>, bytes: usize) -> Room {
        let is_exempt = !self.allowance.is_limited && bytes < EXEMPT_BYTES_MAX;
        if matches!(self.claim, Claim::None) && !is_exempt {
            let total = self.allowance_bytes();
            self.claim = (self.allowance).request(bytes as u64, total, self.is_draining);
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
        poll_fn(|cx| Poll::Ready(link.poll_room(cx, incomplete))).await == Room::Available
    }

    #[tokio::test(start_paused = true)]
    async fn limited_links_share_an_allowance_once_the_node_is_full() {
        let (node, allowance) = (ledger(), Allowance::new(true));
        let new = |allowance| HeldBytes::new(&node, allowance);
        let mut links: Vec<_> = (0..60).map(|_| new(allowance.clone())).collect();
        let mut admitted = 0;
        for link in &mut links {
            admitted += usize::from(may_read(link, LARGE).await);
        }
        let allowed = ALLOWANCE_BYTES / LARGE;
        assert_eq!(admitted, NODE_BYTES_MAX.div_ceil(LARGE) + allowed);
        assert!(may_read(&mut new(allowance.clone()), 1024).await);
        assert!(may_read(&mut new(Allowance::new(true)), 1 << 40).await);
        assert!(may_read(&mut new(Allowance::new(false)), LARGE).await);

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
            allowance.ordinary.available_permits(),
            ALLOWANCE_PERMITS as usize
        );
        assert!(!allowance.is_shared());
    }

    #[tokio::test(start_paused = true)]
    async fn links_of_administrators_hold_a_quarter_of_a_small_ceiling() {
        let node = Ledger::new(512 << 20, warren_memory::Amount::Fraction(0.6), 16 << 20);
        let allowance = Allowance::new(false);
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
        let allowance = Allowance::new(true);
        allowance.ordinary.forget_permits(usize::MAX);
        let mut link = HeldBytes::new(&node, allowance);
        let start = Instant::now();
        let room = poll_fn(|cx| {
            let room = link.poll_room(cx, LARGE);
            others.set(0);
            match room {
                Room::Available => Poll::Ready(()),
                Room::Full | Room::TimedOut => Poll::Pending,
            }
        });
        let _ = tokio::time::timeout(RECHECK_INTERVAL * 10, room).await;
        assert_eq!(start.elapsed(), RECHECK_INTERVAL);
    }
}
