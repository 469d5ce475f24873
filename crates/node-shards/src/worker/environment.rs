//! Gives a leader, which performs no I/O, read access to the routing table, the newest log entries
//! and peer liveness.

use super::QueueGroup;
use super::shards::log_space::LogSpace;
use crate::worker::WorkerHandles;
use bytes::Bytes;
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use warren_admission::{KeyRoom, Writer};
use warren_model::command::QueueLocation;
use warren_model::{NodeId, QueueId, QueueSettings};
use warren_queue::leader::{LeaderEnv, QueueDefinition};
use warren_queue::stream_read::RecentEntries;
use warren_shard_store::ShardReplica;

/// The default settings, shared because most queues use them.
static DEFAULT_SETTINGS: LazyLock<Arc<QueueSettings>> = LazyLock::new(Arc::default);

pub(super) struct WorkerEnvironment<'a> {
    pub(super) handles: &'a WorkerHandles,
    pub(super) group: QueueGroup,
    pub(super) replica: &'a ShardReplica,
    pub(super) log_space: &'a LogSpace,
}

impl RecentEntries for WorkerEnvironment<'_> {
    fn recent_entry(&self, index: u64) -> Option<&Bytes> {
        self.replica.recent.get(index)
    }
}

impl LeaderEnv for WorkerEnvironment<'_> {
    fn definition(&self, queue: QueueId) -> Option<QueueDefinition> {
        let table = self.handles.cluster.metadata().table().read();
        let view = table
            .queue_by_id(queue)
            .filter(|view| view.place == self.group.location(self.handles))?;
        let settings = self.handles.cluster.settings().of_queue(&table, &view);
        Some(QueueDefinition {
            vhost: view.vhost.into(),
            name: view.name.into(),
            auto_delete: view.auto_delete,
            is_history: table.is_history(queue),
            settings: if settings == **DEFAULT_SETTINGS {
                DEFAULT_SETTINGS.clone()
            } else {
                settings.into()
            },
        })
    }

    fn trace_early_delivery(&self, term: u64, place: (QueueId, u64), record: &[u8]) {
        super::position_trace::delivered_early(term, place, record);
    }

    fn is_missing(&self, queue: QueueId) -> bool {
        let metadata = self.handles.cluster.metadata();
        metadata.is_table_confirmed() && metadata.table().read().queue_by_id(queue).is_none()
    }

    fn may_return(&self, node: NodeId) -> bool {
        let table = self.handles.cluster.metadata().table().read();
        table.live_incarnation(node).is_some()
    }

    fn unreserved_bytes_max(&self) -> u32 {
        self.handles.cluster.settings().unreserved_bytes_max
    }

    fn keys_may_grow(&self, queue: QueueId) -> bool {
        match self.handles.key_room() {
            KeyRoom::Free => true,
            KeyRoom::Shared => {
                let table = self.handles.cluster.metadata().table().read();
                let keys = &self.handles.counters.keys;
                (table.queue_by_id(queue)).is_some_and(|queue| keys.is_spared(queue.vhost))
            }
            KeyRoom::Exhausted => false,
        }
    }

    fn streams_may_grow(&self) -> bool {
        let shard = || self.group.shard().map(QueueLocation::Shard);
        self.handles
            .alarms
            .decide(Writer::StreamGrowth, shard)
            .is_ok()
    }

    fn claim_log_space(&self, bytes: u64) -> bool {
        self.log_space.try_accept(self.handles, bytes)
    }

    fn silent_for(&self, node: NodeId) -> Option<Duration> {
        if node == self.handles.cluster.id() {
            return Some(Duration::ZERO);
        }
        self.handles.cluster.silent_for(node)
    }
}
