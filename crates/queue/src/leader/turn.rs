//! Everything that a leader is given beside a call's own arguments, and what it gives back.

use super::{Outbox, QueueDeletion, RecordSource};
use crate::queue::DeadLetter;
use crate::shard::ShardState;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{FeatureLevel, NodeId, QueueId, QueueSettings};

/// One call's view of the world.
pub struct StepContext<'a> {
    /// The time.
    pub now: StepTime,
    /// The shard's replicated state; an empty one for queues that are not replicated.
    pub state: &'a ShardState,
    /// The routing table and the newest entries.
    pub env: &'a dyn LeaderEnv,
    /// Takes what comes of the call.
    pub out: &'a mut LeaderOutput,
}

/// The time, and how the cluster is at that time.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepTime {
    /// Since some start, never set back: for the leader's own waits.
    pub monotonic: Duration,
    /// Milliseconds since the Unix epoch: for the times that the log has, and other leaders read.
    pub wall_ms: u64,
    /// The cluster's level, which says what entries may have.
    pub level: FeatureLevel,
    /// This node's table is known to be the newest.
    pub table_is_current: bool,
}

impl StepTime {
    /// Whether queues have rules, and entries times and marks.
    pub(super) fn settings_enabled(&self) -> bool {
        self.level >= FeatureLevel::QUEUE_SETTINGS
    }
}

/// Answers a leader's questions at once, from memory.
pub trait LeaderEnv {
    /// A queue of this leader's, as the routing table has it.
    fn definition(&self, queue: QueueId) -> Option<QueueDefinition>;
    /// The payload of an applied entry of the shard's log, if it is one of the newest.
    fn recent_entry(&self, index: u64) -> Option<&Bytes>;
    /// A count that grows while a linked node lives. None if it is neither linked nor this one.
    fn peer_activity(&self, node: NodeId) -> Option<u64>;
}

/// A queue as the routing table has it.
#[derive(Clone, Debug)]
pub struct QueueDefinition {
    /// Its virtual host.
    pub vhost: Arc<str>,
    /// Its name.
    pub name: Arc<str>,
    /// It is deleted when its last consumer goes.
    pub auto_delete: bool,
    /// Its rules.
    pub settings: Arc<QueueSettings>,
}

/// The work that leaders ask of the caller.
#[derive(Debug, Default)]
pub struct LeaderOutput {
    /// Events to send to sessions.
    pub outbox: Outbox,
    /// Messages to carry to dead-letter exchanges; see [`super::Leader::complete_dead_letters`].
    pub dead_letters: Vec<DeadLetterBatch>,
    /// Deletions to propose; see [`super::Leader::deletion_failed`].
    pub deletions: Vec<QueueDeletion>,
    /// The log has all that was to be said before a hand-over.
    pub may_hand_over: bool,
    /// Bytes of entries that were read for a small part of their messages. Where these add up, the
    /// messages had better lie in the store.
    pub wasted_bytes: u64,
    /// The disk did not have these, though messages lie there.
    pub unreadable: Vec<RecordSource>,
}

/// Dead letters of one queue, in order.
#[derive(Debug)]
pub struct DeadLetterBatch {
    /// The queue.
    pub queue: QueueId,
    /// Its name and its rules, which say where they go.
    pub definition: QueueDefinition,
    /// The messages.
    pub letters: Vec<DeadLetter>,
}
