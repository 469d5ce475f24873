//! The notes that wait for the placer: other nodes' words, and what it has found out itself.

use crate::shards::older_data::Remedy;
use crate::wire::LastLog;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};

/// Leadership goes to a node that has asked for it within this time.
const WANTED_WITHIN: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Desk {
    bell: Notify,
    /// The node that wants to lead a shard which this node leads, and when it said so last.
    wants: Mutex<BTreeMap<ShardId, (NodeId, Instant)>>,
    /// Shards whose leaders have said that this node's replica is no member any more, with what its
    /// log was then.
    released: Mutex<BTreeMap<ShardId, LastLog>>,
    /// Replicas in the storage that are not open yet; none until the placer has looked.
    pub(crate) unopened: Mutex<Option<usize>>,
    /// The remedy for data that is older than it was. A process has one.
    pub(crate) remedy: OnceLock<Remedy>,
}

impl Desk {
    /// Has the placer look around.
    pub(crate) fn wake(&self) {
        self.bell.notify_one();
    }

    pub(super) async fn woken(&self) {
        self.bell.notified().await;
    }

    pub(crate) fn note_want(&self, shard: ShardId, node: NodeId) {
        self.wants.lock().insert(shard, (node, Instant::now()));
        self.wake();
    }

    /// This node has just begun to lead a shard: earlier wants do not count.
    pub(crate) fn forget_wants(&self, shard: ShardId) {
        self.wants.lock().remove(&shard);
    }

    pub(super) fn is_wanted_by(&self, shard: ShardId, node: NodeId) -> bool {
        let want = self.wants.lock().get(&shard).copied();
        want.is_some_and(|(who, at)| who == node && at.elapsed() <= WANTED_WITHIN)
    }

    pub(crate) fn note_released(&self, shard: ShardId, last_log: LastLog) {
        self.released.lock().insert(shard, last_log);
        self.wake();
    }

    pub(super) fn take_released(&self) -> BTreeMap<ShardId, LastLog> {
        std::mem::take(&mut *self.released.lock())
    }
}
