//! The notes that wait for the placer: other nodes' words, and what it has found out itself.

use crate::shards::older_data::RecoveryAction;
use crate::wire::LastLogIndex;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};

/// Leadership goes to a node that has asked for it within this time.
const LEADERSHIP_REQUEST_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PlacerInbox {
    notify: Notify,
    /// The node that wants to lead a shard which this node leads, and when it said so last.
    leadership_requests: Mutex<BTreeMap<ShardId, (NodeId, Instant)>>,
    /// Shards whose leaders have said that this node's replica is no member any more, with what its
    /// log was then.
    removals: Mutex<BTreeMap<ShardId, LastLogIndex>>,
    /// Replicas in the storage that are not open yet; none until the placer has looked.
    pub(crate) unopened: Mutex<Option<usize>>,
    /// The remedy for data that is older than it was. A process has one.
    pub(crate) recovery_action: OnceLock<RecoveryAction>,
}

impl PlacerInbox {
    /// Has the placer look around.
    pub(crate) fn wake(&self) {
        self.notify.notify_one();
    }

    pub(super) async fn woken(&self) {
        self.notify.notified().await;
    }

    pub(crate) fn record_leadership_request(&self, shard: ShardId, node: NodeId) {
        self.leadership_requests
            .lock()
            .insert(shard, (node, Instant::now()));
        self.wake();
    }

    /// This node has just begun to lead a shard: earlier wants do not count.
    pub(crate) fn clear_leadership_request(&self, shard: ShardId) {
        self.leadership_requests.lock().remove(&shard);
    }

    pub(super) fn is_leadership_requested_by(&self, shard: ShardId, node: NodeId) -> bool {
        let request = self.leadership_requests.lock().get(&shard).copied();
        request.is_some_and(|(requester, at)| {
            requester == node && at.elapsed() <= LEADERSHIP_REQUEST_TTL
        })
    }

    pub(crate) fn record_removal(&self, shard: ShardId, last_log: LastLogIndex) {
        self.removals.lock().insert(shard, last_log);
        self.wake();
    }

    pub(super) fn take_removals(&self) -> BTreeMap<ShardId, LastLogIndex> {
        std::mem::take(&mut *self.removals.lock())
    }
}
