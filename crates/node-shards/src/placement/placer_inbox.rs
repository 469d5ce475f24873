//! The placer's inbox: requests from peers, and findings that the placer shares with the rest of
//! the node.

use crate::placement::catch_up::CatchUp;
use crate::placement::health::OpenFailures;
use crate::placement::refills::Refill;
use crate::placement::status::report::ReplicaReport;
use crate::placement::stop_turn::StopTurn;
use crate::worker::LeadershipObserver;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_consensus::LogPosition;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::wire::LastLogIndex;
use warren_transport::Timing;

#[derive(Debug, Default)]
pub struct PlacerInbox {
    notify: Notify,
    /// For each shard that this node leads, the node that last requested its leadership, and when.
    leadership_requests: Mutex<BTreeMap<ShardId, (NodeId, Instant)>>,
    /// Shards whose leader confirmed the removal of this node's replica, with the replica's last
    /// log index at the time of the query.
    removals: Mutex<BTreeMap<ShardId, LastLogIndex>>,
    /// Number of stored replicas that are not open yet; `None` until the placer has scanned the
    /// storage.
    pub unopened: Mutex<Option<usize>>,
    pub(super) open_failures: OpenFailures,
    refills: Mutex<BTreeMap<ShardId, Refill>>,
    /// The replicas that a recovery has detached, each with the end of its log.
    pub(super) superseded: Mutex<BTreeMap<ShardId, Option<LogPosition>>>,
    /// The last reports of the replicas that may be closed to adopt a peer's entries. Without them,
    /// that peer could take its own log for the only one.
    pub(super) adopting: Mutex<BTreeMap<ShardId, ReplicaReport>>,
    pub(super) catch_up: CatchUp,
    pub(super) stop_turn: StopTurn,
}

impl PlacerInbox {
    /// Wakes the placer.
    pub fn wake(&self) {
        self.notify.notify_one();
    }

    pub(super) async fn woken(&self) {
        self.notify.notified().await;
    }

    pub fn record_leadership_request(&self, shard: ShardId, node: NodeId) {
        self.leadership_requests
            .lock()
            .insert(shard, (node, Instant::now()));
        self.wake();
    }

    pub(super) fn is_leadership_requested_by(&self, shard: ShardId, node: NodeId) -> bool {
        let request = self.leadership_requests.lock().get(&shard).copied();
        request.is_some_and(|(requester, at)| {
            requester == node && at.elapsed() <= Timing::LEADERSHIP_REQUEST_TTL
        })
    }

    pub fn record_removal(&self, shard: ShardId, last_log: LastLogIndex) {
        self.removals.lock().insert(shard, last_log);
        self.wake();
    }

    /// Asks the placer to discard damaged data of a replica. Repeat the request while it applies.
    pub fn request_refill(&self, shard: ShardId, refill: Refill) {
        let mut refills = self.refills.lock();
        // A peer's offer must not displace the remedy for this node's own damage.
        if !matches!(refill, Refill::EntriesOf(_)) || !refills.contains_key(&shard) {
            refills.insert(shard, refill);
        }
        drop(refills);
        self.wake();
    }

    pub(super) fn take_refills(&self) -> BTreeMap<ShardId, Refill> {
        std::mem::take(&mut *self.refills.lock())
    }

    pub(super) fn take_removals(&self) -> BTreeMap<ShardId, LastLogIndex> {
        std::mem::take(&mut *self.removals.lock())
    }
}

impl LeadershipObserver for PlacerInbox {
    /// Discards the leadership requests that were made to an earlier leader.
    fn elected(&self, shard: ShardId) {
        self.leadership_requests.lock().remove(&shard);
    }

    fn resigned(&self, _: ShardId) {
        self.wake();
    }

    fn table_lags(&self) {
        self.wake();
    }
}
