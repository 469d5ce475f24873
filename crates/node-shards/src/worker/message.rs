//! The messages that a queue worker receives from sessions, Raft groups and the rest of the node.

use super::dispatch::SharedMessage;
use super::repair::{RepairMessage, ReplayRequest};
use super::statistics::ReportRequest;
use super::{QueueChange, QueueGroup};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use warren_consensus::{Committed, Leadership, ShardSnapshot, StateSample};
use warren_model::{Incarnation, NodeId, QueueId, ShardId};
use warren_node_core::cluster::wire::ToQueueLeader;
use warren_node_core::stats::queue_rows::{QueueStatsReport, ReplicaCounts};
use warren_queue::DeadLetterOutcome;
use warren_queue::leader::DiskReadResult;
use warren_shard_store::{JobResult, ShardReplica, StoreId};
use warren_storage::StorageError;

pub enum WorkerMessage {
    /// A message from a session.
    Session(ToQueueLeader),
    /// A message from a session that other workers receive too.
    Shared(Arc<SharedMessage>),
    /// A message about one of this worker's shards.
    Shard(ShardId, ShardMessage),
    /// These queues were added to the routing table, changed in it, or removed from it.
    QueuesChanged(QueueChange, Arc<[QueueId]>),
    /// The results of forwarding a leader's dead letters, by queue position.
    Forwarded {
        group: QueueGroup,
        term: u64,
        queue: QueueId,
        results: Vec<(u64, DeadLetterOutcome)>,
    },
    /// The results of routing a store's ordered publishes.
    Routed {
        group: QueueGroup,
        term: u64,
        store: QueueId,
        results: Vec<warren_queue::RoutedPublish>,
        sent_end: u64,
    },
    /// The link to a node was lost (`None`), or its incarnations up to the given one have ended.
    PeerGone(NodeId, Option<Incarnation>),
    /// A node without a link is marked silent.
    PeerSilent(NodeId),
    /// A node has attached its consumers to non-replicated queues again, over a new link.
    PeerResubscribed(NodeId),
    /// The routing table was replaced by a snapshot or confirmed by the peers, or the feature
    /// level has risen.
    Reconcile,
    /// The routing table has caught up with a deferred message, or that message has timed out.
    CaughtUp,
    /// This incarnation of the local node was marked down, which ends its sessions and in-memory
    /// queues.
    Reset(Incarnation),
    /// The node is near its memory watermark.
    ReclaimMemory,
    /// A write or a read of page files has completed.
    Paging(Box<super::paging::PagingMessage>),
    /// Requests the memory of the keys of each queue that has any.
    KeySizes(mpsc::UnboundedSender<warren_admission::KeySizes>),
    /// The keys of some virtual hosts' queues must shrink to these limits on this node.
    LimitKeys(std::sync::Arc<warren_admission::KeyLimits>),
    /// Requests statistics for the given queues.
    Counts(Vec<QueueId>, oneshot::Sender<QueueStatsReport>),
    /// Requests the number and the bytes of the values in the stores of one kind that the worker leads.
    StoreSize(warren_model::mqtt::Store, oneshot::Sender<(u64, u64)>),
    /// Requests statistics that cover all queues.
    Report(ReportRequest),
    /// Requests the message counts in the replica of a shard. The sender is dropped if the worker
    /// has no such replica.
    StoredCounts(ShardId, oneshot::Sender<ReplicaCounts>),
}

impl WorkerMessage {
    /// Returns whether the message may make a worker without queues open one.
    pub(super) fn may_open_queue(&self) -> bool {
        matches!(
            self,
            Self::Session(_)
                | Self::Shared(_)
                | Self::QueuesChanged(QueueChange::Created | QueueChange::Reconfigured, _)
                | Self::Shard(_, ShardMessage::Leadership(Leadership::Leading { .. }))
        )
    }
}

/// A message to a worker about one shard.
pub enum ShardMessage {
    /// Load the stored state, because the shard's Raft group is starting on this node. The response
    /// is the state's log position.
    Load(oneshot::Sender<Result<Option<Bytes>, StorageError>>),
    /// The stored state has been loaded.
    Opened(Box<ShardReplica>),
    Apply(Vec<Committed>),
    Leadership(Leadership),
    /// All sessions of a node have reattached their consumers.
    Reattached {
        node: NodeId,
        term: u64,
    },
    /// A read requested by the leader of this term has completed.
    ReadCompleted {
        term: u64,
        contents: DiskReadResult,
        charge: warren_memory::Charge,
    },
    /// A background job of this store has completed.
    JobCompleted(StoreId, Box<Result<JobResult, StorageError>>),
    Repair(RepairMessage),
    Backup(super::BackupQuery),
    /// Replay the log of a closed shard without its lost entries.
    Replay(Box<ReplayRequest>),
    /// Persist the state at this log position.
    Checkpoint(Bytes, oneshot::Sender<Result<(), StorageError>>),
    /// Report the replica's checksums. The sender is dropped if there is no intact replica.
    Checksums(oneshot::Sender<Vec<StateSample>>),
    /// Apply a payload that is not in the log, so that this replica differs from the others.
    #[cfg(feature = "testing")]
    Diverge(Bytes),
    /// Create a snapshot for another node.
    CreateSnapshot(oneshot::Sender<Result<ShardSnapshot, StorageError>>),
    /// Prepare for a snapshot from another node, given its offer, and describe what it may omit.
    SnapshotBase(Option<Bytes>, oneshot::Sender<Result<Bytes, StorageError>>),
    /// Delete a snapshot whose transfer will not continue.
    AbandonSnapshot,
    /// A follower has no disk space for the entries from this index on.
    FollowerLacksSpace(u64),
    /// Stage records of a snapshot from another node.
    StageSnapshot {
        records: Vec<(Bytes, Bytes)>,
        first: bool,
        done: oneshot::Sender<Result<(), StorageError>>,
    },
    /// Replace the state with the staged snapshot.
    InstallSnapshot(Bytes, oneshot::Sender<Result<(), StorageError>>),
    /// The staged snapshot is durable and has been loaded.
    Installed {
        replaces: StoreId,
        replica: Box<ShardReplica>,
        done: oneshot::Sender<Result<(), StorageError>>,
    },
    /// Delete the state, because this node's replica was removed.
    DeleteReplica(oneshot::Sender<Result<(), StorageError>>),
    /// The shard's Raft group has stopped on this node.
    Closed,
    /// The leader of this term begins no more dead letters, because a transfer follows.
    HoldDeadLetters {
        term: u64,
    },
    /// If the dead letters are held, respond once those in flight are removed from the log. Otherwise
    /// drop the sender.
    DrainDeadLetters(oneshot::Sender<()>),
    /// The forwarder has reported all results that this drain waits for.
    DeadLettersDrained(oneshot::Sender<()>),
    /// Leadership is about to be transferred. The leader logs exactly which messages it has
    /// delivered, and responds once that entry is proposed.
    HandingOver(oneshot::Sender<()>),
    /// The leadership transfer failed.
    HandOverFailed {
        term: u64,
    },
}
