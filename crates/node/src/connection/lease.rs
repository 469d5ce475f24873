//! Tracks for how long a connection has been waiting for its node's lease.

use crate::cluster::Cluster;
use std::sync::Arc;
use tokio::time::Instant;
use warren_host::NoLease;

/// A connection's view of its node's lease.
pub(super) struct LeaseWatch {
    cluster: Arc<Cluster>,
    is_held: bool,
    waiting_since: Option<Instant>,
}

impl LeaseWatch {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            is_held: false,
            waiting_since: None,
        }
    }

    /// Reads the lease, once per iteration.
    pub(super) fn refresh(&mut self) {
        self.is_held = self.cluster.metadata().may_route();
        if self.is_held {
            self.waiting_since = None;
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
        let since = self.waiting_since.get_or_insert_with(Instant::now);
        let may_wait = since.elapsed() < self.cluster.settings().unroutable_wait;
        may_wait.then_some(false).ok_or(NoLease)
    }
}
