//! This node's own lease: whether it may route now.
//!
//! Cost of [`Lease::is_held`], asked for every publish: one atomic load and one reading of the clock.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use warren_model::planted;

/// This node's lease.
#[derive(Debug)]
pub(crate) struct Lease {
    /// The instant that [`Self::until`] counts from.
    base: Instant,
    /// Nanoseconds after `base` up to which this node may route; 0 if it may not.
    until: AtomicU64,
    state: Mutex<LeaseState>,
    /// Moves whenever something changes.
    changes: watch::Sender<u64>,
}

#[derive(Debug)]
struct LeaseState {
    requested_at: Option<Instant>,
    until: Instant,
    must_apply: u64,
    applied: u64,
    in_service: bool,
    released: bool,
}

impl Lease {
    pub(crate) fn new() -> Self {
        let base = Instant::now();
        let state = Mutex::new(LeaseState {
            requested_at: None,
            until: base,
            must_apply: 0,
            applied: 0,
            in_service: false,
            released: false,
        });
        Self {
            base,
            until: AtomicU64::new(0),
            state,
            changes: watch::Sender::new(0),
        }
    }

    /// Whether this node may route now.
    #[inline]
    pub(crate) fn is_valid(&self) -> bool {
        if planted!(RouteWithoutLease) {
            return true;
        }
        let until = self.until.load(Ordering::Acquire);
        until != 0 && nanos(self.base, Instant::now()) < until
    }

    /// A lease was granted: asked for at `asked`, it lasts until `until` for a table that has applied `must_apply`.
    /// A grant older than the newest one known is ignored: its `must_apply` may be outdated.
    pub(crate) fn grant(&self, requested_at: Instant, until: Instant, must_apply: u64) {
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

    /// The table has applied `index`, and counts this node as in service or not.
    pub(crate) fn applied(&self, index: u64, in_service: bool) {
        let mut state = self.state.lock();
        (state.applied, state.in_service) = (index, in_service);
        self.publish(&state);
    }

    /// Gives the lease up for good.
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        state.released = true;
        self.publish(&state);
    }

    /// Wakes at every change of the lease or the applied index.
    pub(crate) fn subscribe(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn publish(&self, state: &LeaseState) {
        let holds = state.in_service
            && (state.applied >= state.must_apply || planted!(LeaseWithoutTable))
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

fn nanos(base: Instant, at: Instant) -> u64 {
    u64::try_from(at.saturating_duration_since(base).as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn lease_expires_without_renewal() {
        let lease = Lease::new();
        lease.applied(5, true);
        assert!(!lease.is_valid());
        tokio::time::advance(Duration::from_millis(10)).await;
        let now = Instant::now();
        lease.grant(now, now + Duration::from_millis(100), 5);
        assert!(lease.is_valid());
        tokio::time::advance(Duration::from_millis(99)).await;
        assert!(lease.is_valid());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!lease.is_valid());
    }

    #[tokio::test(start_paused = true)]
    async fn lease_is_valid_only_after_required_index_is_applied() {
        let lease = Lease::new();
        lease.applied(5, true);
        let now = Instant::now();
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
        assert!(!lease.is_valid(), "released for good");
    }

    #[tokio::test(start_paused = true)]
    async fn stale_grant_is_ignored() {
        let lease = Lease::new();
        lease.applied(5, true);
        let first = Instant::now();
        tokio::time::advance(Duration::from_millis(10)).await;
        let second = Instant::now();
        lease.grant(second, second + Duration::from_secs(1), 9);
        lease.grant(first, first + Duration::from_secs(1), 5);
        assert!(!lease.is_valid());
    }
}
