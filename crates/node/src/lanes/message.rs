//! Messages to a lane.

use super::{QueueGroup, ShardReplica};
use crate::node::counters::queue_rows::QueueStatsReport;
use crate::wire::ToQueueLeader;
use bytes::Bytes;
use tokio::sync::oneshot;
use warren_consensus::{Committed, Leadership};
use warren_model::{Incarnation, NodeId, QueueId, ShardId};
use warren_queue::DeadLetterOutcome;
use warren_queue::leader::DiskReadResult;
use warren_storage::{Scan, StorageError};

pub(crate) enum WorkerMessage {
    /// From a session.
    Session(ToQueueLeader),
    /// About a shard of this lane.
    Shard(ShardId, ShardMessage),
    /// Applied: this queue, which this lane serves, is new.
    Created(QueueId),
    /// Applied: these queues are deleted.
    Deleted(Vec<QueueId>),
    /// A deletion that a leader had asked for has come to nothing.
    DeletionFailed {
        group: QueueGroup,
        term: u64,
        queue: QueueId,
        try_again: bool,
    },
    /// The fates of a leader's dead letters, by position.
    Forwarded {
        group: QueueGroup,
        term: u64,
        queue: QueueId,
        results: Vec<(u64, DeadLetterOutcome)>,
    },
    /// The link to a node broke, or its incarnations up to this one have ended.
    PeerGone(NodeId, Option<Incarnation>),
    /// The table was replaced as a whole, or queues may have other rules.
    Reconcile,
    /// The table has what a message was put aside for, or that has waited for long enough.
    CaughtUp,
    /// This incarnation of this node was counted out: its sessions and its queues in memory are
    /// gone.
    Reset(Incarnation),
    /// Numbers of these queues; of all that are served here if none are named.
    Counts(Option<Vec<QueueId>>, oneshot::Sender<QueueStatsReport>),
}

/// A message to a lane about one shard.
pub(crate) enum ShardMessage {
    /// The group runs here: this is the state that was kept.
    Opened(Box<ShardReplica>),
    Apply(Vec<Committed>),
    Leadership(Leadership),
    /// All sessions of a node have attached their consumers.
    Reattached {
        node: NodeId,
        term: u64,
    },
    /// The read that the leader of this term has wanted is done.
    ReadCompleted {
        term: u64,
        contents: DiskReadResult,
    },
    /// Keep the state.
    Checkpoint(Bytes, oneshot::Sender<Result<(), StorageError>>),
    /// A view of the state, for another node.
    CreateSnapshot(oneshot::Sender<Result<Scan, StorageError>>),
    /// Records of another node's view.
    StageSnapshot {
        records: Vec<(Bytes, Bytes)>,
        first: bool,
        done: oneshot::Sender<Result<(), StorageError>>,
    },
    /// The staged view replaces the state.
    InstallSnapshot(Bytes, oneshot::Sender<Result<(), StorageError>>),
    /// This node is no replica any more: the state goes.
    DeleteReplica(oneshot::Sender<Result<(), StorageError>>),
    /// The group does not run here any more.
    Closed,
    /// Leadership is about to be handed over: says exactly what was delivered, and answers when that is proposed.
    HandingOver(oneshot::Sender<()>),
    /// It was not handed over.
    HandOverFailed {
        term: u64,
    },
}
