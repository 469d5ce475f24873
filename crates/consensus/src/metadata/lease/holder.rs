//! This node's routing lease.
//!
//! The node may route while the leader's latest grant has not expired, the table has applied the
//! index named in that grant, the table lists the node as up, and the table is trusted. The renewal
//! task records grants, the state machine reports the applied index, and the comparison of digests
//! decides on trust.
//!
//! [`Lease::is_valid`] is checked for every publish. It costs one atomic load and one clock read.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use warren_model::mutant;

use crate::raft::leadership::lease_clock::{LeaseClock, LeaseInstant};

/// This node's lease.
#[derive(Debug)]
pub(crate) struct Lease {
    clock: LeaseClock,
    /// The instant that [`Self::until`] counts from.
    base: LeaseInstant,
    /// Expiry in nanoseconds after `base`, or 0 if this node may not route.
    until: AtomicU64,
    state: Mutex<LeaseState>,
    /// Incremented on every change.
    changes: watch::Sender<u64>,
}

#[derive(Debug)]
struct LeaseState {
    requested_at: Option<LeaseInstant>,
    until: LeaseInstant,
    must_apply: u64,
    applied: u64,
    in_service: bool,
    is_table_trusted: bool,
    released: bool,
}

impl Lease {
    pub(crate) fn new(clock: LeaseClock) -> Self {
        let base = clock.now();
        let state = Mutex::new(LeaseState {
            requested_at: None,
            until: base,
            must_apply: 0,
            applied: 0,
            in_service: false,
            is_table_trusted: true,
            released: false,
        });
        Self {
            clock,
            base,
            until: AtomicU64::new(0),
            state,
            changes: watch::Sender::new(0),
        }
    }

    /// Whether this node may route now.
    #[inline]
    pub(crate) fn is_valid(&self) -> bool {
        if mutant!(RouteWithoutLease) {
            return true;
        }
        let until = self.until.load(Ordering::Acquire);
        until != 0 && nanos(self.base, self.clock.now()) < until
    }

    /// Returns the time since the latest grant expired, or zero if it has not.
    pub(crate) fn expired_for(&self) -> Duration {
        self.clock.since(self.state.lock().until)
    }

    /// Records a grant that was requested at `requested_at`. It is valid until `until`, once the
    /// table has applied `must_apply`. A grant older than the latest one is ignored, because its
    /// `must_apply` may be stale.
    pub(crate) fn grant(&self, requested_at: LeaseInstant, until: LeaseInstant, must_apply: u64) {
        let mut state = self.state.lock();
        if state
            .requested_at
            .is_some_and(|newest| requested_at < newest)
        {
            return;
        }
        (state.requested_at, state.until, state.must_apply) =
            (Some(requested_at), until, must_apply);
        self.publish(&state);
    }

    /// Records the table's applied index and whether the table lists this node as in service.
    pub(crate) fn applied(&self, index: u64, in_service: bool) {
        let mut state = self.state.lock();
        (state.applied, state.in_service) = (index, in_service);
        self.publish(&state);
    }

    /// Returns the index last passed to [`Self::applied`].
    pub(crate) fn applied_index(&self) -> u64 {
        self.state.lock().applied
    }

    /// Records whether the table is known well enough to be that of the other nodes.
    pub(crate) fn set_table_trusted(&self, is_trusted: bool) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.is_table_trusted, is_trusted) != is_trusted {
            self.publish(&state);
        }
    }

    /// Gives up the lease permanently.
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        state.released = true;
        self.publish(&state);
    }

    /// Returns a receiver that is notified whenever the lease or the applied index changes.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn publish(&self, state: &LeaseState) {
        if mutant!(LeaseWithoutTable) && state.applied < state.must_apply {
            return self.publish(&LeaseState {
                must_apply: 0,
                ..*state
            });
        }
        let holds = state.in_service
            && state.is_table_trusted
            && state.applied >= state.must_apply
            && !state.released;
        let until = if holds {
            nanos(self.base, state.until)
        } else {
            0
        };
        self.until.store(until, Ordering::Release);
        self.changes.send_modify(|change| *change += 1);
    }
}

fn nanos(base: LeaseInstant, at: LeaseInstant) -> u64 {
    u64::try_from((at - base).as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::leadership::lease_clock::testing::CLOCK;

    #[tokio::test(start_paused = true)]
    async fn lease_expires_without_renewal() {
        let lease = Lease::new(CLOCK);
        lease.applied(5, true);
        assert!(!lease.is_valid());
        tokio::time::advance(Duration::from_millis(10)).await;
        let now = CLOCK.now();
        lease.grant(now, now + Duration::from_millis(100), 5);
        assert!(lease.is_valid());
        tokio::time::advance(Duration::from_millis(99)).await;
        assert!(lease.is_valid());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!lease.is_valid());
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_valid_only_after_required_index_is_applied() {
        let lease = Lease::new(CLOCK);
        lease.applied(5, true);
        let now = CLOCK.now();
        lease.grant(now, now + Duration::from_secs(1), 7);
        assert!(!lease.is_valid());
        lease.applied(6, true);
        assert!(!lease.is_valid());
        lease.applied(7, false);
        assert!(!lease.is_valid());
        lease.applied(7, true);
        assert!(lease.is_valid());
        lease.release();
        assert!(!lease.is_valid());
        lease.grant(now, now + Duration::from_secs(1), 7);
        assert!(!lease.is_valid(), "release is permanent");
    }

    #[tokio::test(start_paused = true)]
    async fn stale_grant_is_ignored() {
        let lease = Lease::new(CLOCK);
        lease.applied(5, true);
        let first = CLOCK.now();
        tokio::time::advance(Duration::from_millis(10)).await;
        let second = CLOCK.now();
        lease.grant(second, second + Duration::from_secs(1), 9);
        lease.grant(first, first + Duration::from_secs(1), 5);
        assert!(!lease.is_valid());
    }
}
