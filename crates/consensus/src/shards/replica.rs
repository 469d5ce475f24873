//! The interface between a shard's Raft group and the owner of the shard's state. The node
//! implements [`Replica`], and the group calls it.

use bytes::Bytes;
use futures::future::BoxFuture;
use warren_model::NodeId;
use warren_storage::StorageError;

use crate::raft::snapshot_sender::ShardSnapshot;

/// Owns one shard's state on this node.
///
/// Calls must return immediately, typically by sending a message to the task that owns the state.
/// All calls for one shard are made in order, including those that return futures. A call takes
/// effect at its position in that order, not when its future is polled.
pub trait Replica: Send + Sync + 'static {
    /// Returns the position of the durable state, as passed to the last [`Self::checkpoint`] or
    /// [`Self::install`], or `None` if there is no state. Called by the task that opens the group.
    fn position(&self) -> Result<Option<Bytes>, StorageError>;

    /// Applies committed entries. Each is delivered once and in order, continuing from the previous
    /// call or from the position at which the group was opened.
    fn apply(&self, entries: Vec<Committed>);

    /// Persists the state as of all entries applied so far, together with `position`. Resolves when
    /// both are durable.
    fn checkpoint(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Returns a consistent snapshot of the state as of all entries applied so far, as keys and
    /// values to send to another node.
    ///
    /// The scan is read on a blocking thread, and dropped when the transfer ends. Records are not
    /// split, so their size bounds the memory that a transfer uses.
    fn snapshot(&self) -> BoxFuture<'static, Result<ShardSnapshot, StorageError>>;

    /// Describes the data that this replica has, for the sender of a
    /// [`ShardSnapshot::Incremental`]. Consensus interprets neither the description nor the sender's
    /// [offer](crate::IncrementalSnapshot::offer). The call ends any transfer in progress.
    fn snapshot_base(
        &self,
        _offer: Option<Bytes>,
    ) -> BoxFuture<'static, Result<Bytes, StorageError>> {
        Box::pin(std::future::ready(Ok(Bytes::new())))
    }

    /// Reports that no transfer will continue, so anything that is still staged can be freed.
    fn abandon_snapshot(&self) {}

    /// Reports that a follower has no disk space for the entries from `index` on. It gets a snapshot
    /// instead once that entry is [released](crate::Shards::release). The report is repeated until then.
    fn follower_lacks_space(&self, _index: u64) {}

    /// Stages records of a snapshot from another node. If `first` is true, they start a new
    /// snapshot. An error refuses the transfer, which its sender then starts again.
    ///
    /// The records are written as they arrive, but need not be durable before [`Self::install`].
    /// Until then the current state is unaffected, and may still receive entries that precede the
    /// snapshot.
    fn stage(
        &self,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
    ) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Atomically and durably replaces the state with the staged snapshot at `position`. Subsequent
    /// entries follow the snapshot.
    fn install(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Deletes the state, because this node is no longer a replica. Any later calls are for a new
    /// replica.
    ///
    /// Resolves when the deletion is durable. Only then is the log removed: a node that restarted
    /// with state but without the entries after it would join elections with an incomplete log.
    fn delete_state(&self) -> BoxFuture<'static, Result<(), StorageError>>;

    /// Reports a change of the shard's leadership, in order with [`Self::apply`].
    fn leadership(&self, leadership: Leadership);
}

/// A committed entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    /// The entry's index in the group's log. Indexes are consecutive.
    pub index: u64,
    /// The term of the leader that wrote it.
    pub term: u64,
    /// The proposed bytes, which share memory with the log's cache. Empty for Raft's own blank and
    /// membership entries.
    pub payload: Bytes,
}

/// A shard's leadership, as seen by this node.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub enum Leadership {
    /// This node is the leader and has applied all entries of earlier terms. It may propose, and no
    /// other node has proposed since.
    Leading {
        /// The term to propose in.
        term: u64,
    },
    /// Another node is the leader, or none is known. Entries proposed here and not yet applied may
    /// still be applied or may be lost.
    Following {
        /// The newest term that this node knows of.
        term: u64,
        /// The leader of that term, if known.
        leader: Option<NodeId>,
    },
}
