//! Connects a shard's Raft group to its queue worker. Committed entries, leadership changes, and
//! checkpoint and snapshot requests are forwarded as worker messages.

use crate::worker::{ShardMessage, WorkerInboxes};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::sync::oneshot;
use warren_consensus::Shards;
use warren_consensus::{Committed, Leadership, Replica, ShardOpenError, ShardSnapshot};
use warren_model::{NodeId, ShardId};
use warren_storage::StorageError;

/// Loads a shard's stored state into its worker and starts its Raft group. `bootstrap` lists the
/// initial members if this node is one of them.
pub(crate) async fn open_replica(
    shards: &Shards,
    workers: &WorkerInboxes,
    shard: ShardId,
    bootstrap: Option<Vec<NodeId>>,
) -> Result<(), ShardOpenError> {
    let loaded = load_replica(workers, shard).await;
    let position = loaded.map_err(|source| ShardOpenError::Storage { shard, source })?;
    let replica = Arc::new(WorkerReplicaHandle {
        workers: workers.clone(),
        shard,
        position,
    });
    shards.open(shard, replica, bootstrap).await
}

/// Loads a shard's stored state into its worker, and returns the log position of that state.
pub(crate) async fn load_replica(
    workers: &WorkerInboxes,
    shard: ShardId,
) -> Result<Option<Bytes>, StorageError> {
    let (done, loaded) = oneshot::channel();
    workers.send_to_shard(shard, ShardMessage::Load(done));
    loaded.await.unwrap_or(Err(StorageError::Closed))
}

/// The shard's state machine as seen by its Raft group. Each call becomes a message to the shard's
/// worker.
struct WorkerReplicaHandle {
    workers: WorkerInboxes,
    shard: ShardId,
    position: Option<Bytes>,
}

impl WorkerReplicaHandle {
    fn send(&self, message: ShardMessage) {
        self.workers.send_to_shard(self.shard, message);
    }

    fn request<T: Send + 'static>(
        &self,
        make_message: impl FnOnce(oneshot::Sender<Result<T, StorageError>>) -> ShardMessage,
    ) -> BoxFuture<'static, Result<T, StorageError>> {
        let (sender, receiver) = oneshot::channel();
        self.send(make_message(sender));
        receiver
            .map(|response| response.unwrap_or(Err(StorageError::Closed)))
            .boxed()
    }
}

impl Replica for WorkerReplicaHandle {
    fn position(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(self.position.clone())
    }

    fn apply(&self, entries: Vec<Committed>) {
        self.send(ShardMessage::Apply(entries));
    }

    fn checkpoint(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request(|done| ShardMessage::Checkpoint(position, done))
    }

    fn snapshot(&self) -> BoxFuture<'static, Result<ShardSnapshot, StorageError>> {
        self.request(ShardMessage::CreateSnapshot)
    }

    fn snapshot_base(
        &self,
        offer: Option<Bytes>,
    ) -> BoxFuture<'static, Result<Bytes, StorageError>> {
        self.request(|done| ShardMessage::SnapshotBase(offer, done))
    }

    fn abandon_snapshot(&self) {
        self.send(ShardMessage::AbandonSnapshot);
    }

    fn follower_lacks_space(&self, index: u64) {
        self.send(ShardMessage::FollowerLacksSpace(index));
    }

    fn stage(
        &self,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
    ) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request(|done| ShardMessage::StageSnapshot {
            records,
            first,
            done,
        })
    }

    fn install(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request(|done| ShardMessage::InstallSnapshot(position, done))
    }

    fn delete_state(&self) -> BoxFuture<'static, Result<(), StorageError>> {
        self.request(ShardMessage::DeleteReplica)
    }

    fn leadership(&self, leadership: Leadership) {
        self.send(ShardMessage::Leadership(leadership));
    }
}
