//! The interface between a leader and the queue worker that drives it: the context passed to each
//! call, and the output that the worker must process afterwards.

use super::{
    DeletionWaiter, LostDeadLetters, Outbox, QueueDeletion, RecordSource, ServedQueue,
    UnexpectedDiscards,
};
use crate::queue::{DeadLetter, FinishedSpans};
use crate::replica::shard::ShardState;
use crate::stream_read::{RecentEntries, StreamRead};
use crate::types::discard::RemovalCounts;
use crate::types::wait_times::WaitTimes;
use std::sync::Arc;
use std::time::Duration;
use warren_model::mqtt::Store;
use warren_model::{FeatureLevel, NodeId, QueueId, QueueSettings};

/// The inputs and output buffer for one call into a leader.
pub struct StepContext<'a> {
    /// The current time and cluster state.
    pub now: StepTime,
    /// The shard's replicated state; empty for unreplicated queues.
    pub state: &'a ShardState,
    /// Access to the routing table and to recent log entries.
    pub env: &'a dyn LeaderEnv,
    /// Receives the output of the call.
    pub out: &'a mut LeaderOutput,
}

/// The current time, and the cluster state at that time.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepTime {
    /// Monotonic time since an arbitrary start, used for the leader's own timeouts.
    pub monotonic: Duration,
    /// The queue time: the cluster's Unix time in milliseconds, without the steps of its clocks. It is
    /// used for times that are logged and read by other leaders.
    pub wall_ms: u64,
    /// The cluster's feature level, which determines the operations that entries may contain.
    pub level: FeatureLevel,
    /// Whether this node's routing table is known to be up to date, and its clock has been compared
    /// with those of its peers. No message is dropped otherwise.
    pub table_is_current: bool,
    /// The index of the last metadata entry that this node's routing table has applied.
    pub table_index: u64,
}

impl StepTime {
    /// Whether the routing table has applied the queue's declaration. Only then does the queue's
    /// absence from the table mean that it was deleted.
    pub fn has_applied_declaration(&self, queue: QueueId) -> bool {
        queue.created_at() <= self.table_index
    }

    /// Whether the routing table has every change that was made below the oldest served level. A
    /// leader can be elected before that, on the data of an old release.
    pub(super) fn has_applied_upgrade(&self) -> bool {
        self.level >= FeatureLevel::OLDEST_SERVED
    }
}

/// In-memory lookups that the queue worker provides to a leader. They must not block.
pub trait LeaderEnv: RecentEntries {
    /// Returns the definition of one of this leader's queues from the routing table.
    fn definition(&self, queue: QueueId) -> Option<QueueDefinition>;
    /// Returns for how long nothing has arrived from `node`, or `None` if it is neither
    /// linked nor this node.
    fn silent_for(&self, node: NodeId) -> Option<Duration>;

    /// Whether the sessions of an unreachable node may continue, because it has a grace period and is
    /// not marked down.
    fn may_return(&self, node: NodeId) -> bool;

    /// Returns the size of the largest body that is delivered without a reservation of memory.
    fn unreserved_bytes_max(&self) -> u32;

    /// Whether a routing table that a majority has confirmed lacks this queue, of any leader.
    fn is_missing(&self, queue: QueueId) -> bool;

    /// Whether all nodes have enough free disk space for streams to grow.
    fn streams_may_grow(&self) -> bool {
        true
    }

    /// Whether this node's memory budget has room for more keys of a queue, which include a stream's stored offsets.
    fn keys_may_grow(&self, _queue: QueueId) -> bool {
        true
    }

    /// Claims disk space for `bytes` of messages that are about to be logged. Returns false if there
    /// is none. The worker learns from [`super::QueueLeader::unapplied_bytes`] when a claim has ended.
    fn claim_log_space(&self, _bytes: u64) -> bool {
        true
    }

    /// Lets the simulator see the queue, position and record of a delivery that precedes its commit.
    fn trace_early_delivery(&self, _term: u64, _place: (QueueId, u64), _record: &[u8]) {}
}

/// A queue's definition in the routing table.
#[derive(Clone, Debug)]
pub struct QueueDefinition {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// The queue's name.
    pub name: Arc<str>,
    /// Whether the queue is deleted when its last consumer is removed.
    pub auto_delete: bool,
    /// Whether the queue is a store or the history of an exchange, in which case statistics omit it.
    pub is_history: bool,
    /// The effective settings, merged from arguments and policies.
    pub settings: Arc<QueueSettings>,
}

impl QueueDefinition {
    /// Returns the part of the queue's `bytes` that counts towards the `max-bytes` of its virtual host.
    /// MQTT's packet identifiers do not, because consumers need them in order to drain the queues.
    pub(super) fn limited_bytes(&self, bytes: u64) -> u64 {
        match self.settings.store.is_some() && *self.name == *Store::PacketIds.name() {
            true => 0,
            false => bytes.saturating_sub(self.settings.exempt_bytes),
        }
    }
}

/// Work that leaders produce for the queue worker.
#[derive(Debug, Default)]
pub struct LeaderOutput {
    /// Events to send to sessions.
    pub outbox: Outbox,
    /// Messages to publish to dead-letter exchanges; see
    /// [`super::QueueLeader::complete_dead_letters`].
    pub dead_letters: Vec<DeadLetterBatch>,
    /// Deletions to propose, each until it is applied.
    pub deletions: Vec<QueueDeletion>,
    /// The waits for deletions of auto-delete queues. Each queue appears in `deletions` now or once
    /// it is sealed, unless the term ends first.
    pub deletion_waiters: Vec<(QueueId, DeletionWaiter)>,
    /// The number of [flushes](super::QueueLeader::flush) that have completed. They do so in order.
    pub completed_flushes: usize,
    /// Bytes of log entries that were read for only a small part of their messages. If this grows,
    /// the messages should be moved to the state store.
    pub wasted_bytes: u64,
    /// Sources of live messages that could not be read from disk.
    pub unreadable: Vec<RecordSource>,
    /// Dead letters that deleted queues have given up.
    pub lost_dead_letters: Vec<LostDeadLetters>,
    /// The messages that queues have discarded or dead-lettered.
    pub removals: Option<RemovalCounts>,
    /// Those of them that an operator must learn of.
    pub unexpected_discards: Vec<UnexpectedDiscards>,
    /// The last queue with a message whose headers had no room for its annotations.
    pub omitted_annotations: Option<QueueId>,
    /// For how long the messages that were delivered for the first time had waited.
    pub waits: Option<WaitTimes>,
    /// The spans of marked messages, each with its queue.
    pub spans: Vec<(QueueDefinition, FinishedSpans)>,
    /// Reads of streams to perform and respond to.
    pub stream_reads: Vec<StreamRead>,
}

impl LeaderOutput {
    /// Takes a queue's new spans. A history holds only copies, so it has none.
    #[inline]
    pub(super) fn collect_spans(&mut self, served: &mut ServedQueue) {
        if let Some(spans) = served.queue.take_spans()
            && !served.definition.is_history
        {
            self.spans.push((served.definition.clone(), spans));
        }
    }
}

/// Dead letters of one queue, in order.
#[derive(Debug)]
pub struct DeadLetterBatch {
    /// The source queue.
    pub queue: QueueId,
    /// The queue's name and settings, which determine the dead-letter target.
    pub definition: QueueDefinition,
    /// The messages.
    pub letters: Vec<DeadLetter>,
}
