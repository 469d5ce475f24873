//! Tracks for how long a connection has been waiting for its node's lease, and wakes it when the lease
//! returns or the routing table changes.

use crate::identity::ClientIdentity;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use warren_node_core::alarms::RECHECK_INTERVAL;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::inbox::InboxMessage;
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
    /// The table's version at the start of this iteration, so that a wait misses no later change.
    table_version: u64,
    /// Whether a task is about to wake the connection. There is at most one.
    has_waker: Arc<AtomicBool>,
}

impl LeaseWatch {
    pub(super) fn new(cluster: Arc<Cluster>) -> Self {
        Self {
            cluster,
            is_held: false,
            waiting_since: None,
            is_catching_up: false,
            table_version: 0,
            has_waker: Arc::default(),
        }
    }

    /// Reads the lease, once per iteration.
    pub(super) fn refresh(&mut self, identity: &ClientIdentity) {
        self.table_version = self.cluster.metadata().table().version();
        self.is_held = self.cluster.metadata().may_route();
        if self.is_held {
            (self.waiting_since, self.is_catching_up) = (None, false);
        } else {
            let cluster = self.cluster.clone();
            self.wake_after(identity, async move {
                cluster.metadata().wait_routable(Duration::MAX).await
            });
        }
    }

    /// Wakes the connection once the table is newer than at the start of this iteration.
    pub(super) fn wake_at_next_version(&self, identity: &ClientIdentity) {
        let (cluster, next) = (self.cluster.clone(), self.table_version + 1);
        self.wake_after(identity, async move {
            cluster
                .metadata()
                .wait_applied(next, RECHECK_INTERVAL)
                .await
        });
    }

    #[cold]
    fn wake_after(&self, identity: &ClientIdentity, event: impl Future + Send + 'static) {
        if !self.has_waker.swap(true, Ordering::AcqRel) {
            let has_waker = self.has_waker.clone();
            identity.spawn_for_inbox(async move {
                event.await;
                has_waker.store(false, Ordering::Release);
                InboxMessage::RoutingChanged
            });
        }
    }

    /// Returns when the wait for the lease times out, unless the node is catching up.
    pub(super) fn deadline(&self) -> Option<Instant> {
        let deadline = self
            .waiting_since?
            .checked_add(self.cluster.settings().unroutable_wait)?;
        (deadline > Instant::now()).then_some(deadline)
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
