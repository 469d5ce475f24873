//! Tracks for how long a connection has been waiting for its node's lease.

use std::sync::Arc;
use tokio::time::Instant;
use warren_node_core::cluster::Cluster;
use warren_session_host::NoLease;

/// How many times longer input waits on a node that is catching up than on one that is cut off.
const CATCH_UP_WAIT_FACTOR: u32 = 6;

/// A connection's view of its node's lease.
pub(super) struct LeaseWatch {
    cluster: Arc<Cluster>,
    is_held: bool,
    waiting_since: Option<Instant>,
    /// Whether the node has been seen catching up during the wait.
    is_catching_up: bool,
}

impl LeaseWatch {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            is_held: false,
            waiting_since: None,
            is_catching_up: false,
        }
    }

    /// Reads the lease, once per iteration.
    pub(super) fn refresh(&mut self) {
        self.is_held = self.cluster.metadata().may_route();
        if self.is_held {
            (self.waiting_since, self.is_catching_up) = (None, false);
        }
    }

    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.is_held
    }

    /// Returns whether the lease is held. The first call without it starts the wait, and the calls
    /// fail once that has timed out.
    #[inline]
    pub(super) fn check(&mut self) -> Result<bool, NoLease> {
        if self.is_held {
            return Ok(true);
        }
        self.is_catching_up |=
            self.cluster.standing.is_catching_up() || self.cluster.metadata().table().is_applying();
        let factor = match self.is_catching_up {
            true => CATCH_UP_WAIT_FACTOR,
            false => 1,
        };
        let may_wait = !self.has_waited(factor);
        may_wait.then_some(false).ok_or(NoLease)
    }

    /// Like a failure of [`Self::check`], but a node that is catching up gets no extra time, and one that
    /// is cut off gets its grace period.
    pub(super) fn is_overdue(&mut self) -> bool {
        !self.is_held
            && self.has_waited(1)
            && (self.cluster.standing.is_catching_up()
                || self
                    .waiting_since
                    .is_some_and(|since| since.elapsed() >= self.cluster.settings().grace_period))
    }

    fn has_waited(&mut self, factor: u32) -> bool {
        let since = self.waiting_since.get_or_insert_with(Instant::now);
        since.elapsed() / factor >= self.cluster.settings().unroutable_wait
    }
}
