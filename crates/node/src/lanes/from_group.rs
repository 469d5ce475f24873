//! The way from a shard's Raft group to its lane: committed entries, leadership, checkpoints.

use super::{Hosted, ShardMessage, state_keys};
use crate::node::Node;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::sync::{Arc, Weak};
use tokio::sync::oneshot;
use warren_consensus::{Committed, Leadership, Replica, ShardOpenError};
use warren_model::{NodeId, ShardId};
use warren_storage::{Scan, StorageError};

/// Gives a shard's stored state to its lane, and runs its group. `found`: its first members.
pub(crate) async fn open_replica(
    node: &Arc<Node>,
    shard: ShardId,
    found: Option<Vec<NodeId>>,
) -> Result<(), ShardOpenError> {
    let of_storage = |source| ShardOpenError::Storage { shard, source };
    let store = node.storage().state();
    let stored = state_keys::load(&*store, shard).map_err(of_storage)?;
    let (hosted, position) = match stored {
        Some((hosted, position)) => (hosted, Some(position)),
        None => (Hosted::default(), None),
    };
    // Deletes the parts of a view that an earlier process received and did not install.
    store
        .write_spaces(state_keys::delete_generation(shard, hosted.generation + 1))
        .map_err(of_storage)?;
    node.to_shard(shard, ShardMessage::Opened(Box::new(hosted)));
    let replica = Arc::new(LaneReplica {
        node: Arc::downgrade(node),
        shard,
        position,
    });
    node.shards().open(shard, replica, found).await
}

/// The state of a shard, as its group sees it: a way to the shard's lane.
struct LaneReplica {
    node: Weak<Node>,
    shard: ShardId,
    position: Option<Bytes>,
}

impl LaneReplica {
    fn tell(&self, message: ShardMessage) {
        if let Some(node) = self.node.upgrade() {
            node.to_shard(self.shard, message);
        }
    }

    fn ask<T: Send + 'static>(
        &self,
        question: impl FnOnce(oneshot::Sender<Result<T, StorageError>>) -> ShardMessage,
    ) -> BoxFuture<'static, Result<T, StorageError>> {
        let (sender, receiver) = oneshot::channel();
        self.tell(question(sender));
        receiver
            .map(|answer| answer.unwrap_or(Err(StorageError::Closed)))
            .boxed()
    }
}

impl Replica for LaneReplica {
    fn position(&self) -> Result<Option<Bytes>, StorageError> {
        Ok(self.position.clone())
    }

    fn apply(&self, entries: Vec<Committed>) {
        self.tell(ShardMessage::Apply(entries));
    }

    fn checkpoint(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.ask(|done| ShardMessage::Checkpoint(position, done))
    }

    fn view(&self) -> BoxFuture<'static, Result<Scan, StorageError>> {
        self.ask(ShardMessage::View)
    }

    fn stage(
        &self,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
    ) -> BoxFuture<'static, Result<(), StorageError>> {
        self.ask(|done| ShardMessage::Stage {
            records,
            first,
            done,
        })
    }

    fn install(&self, position: Bytes) -> BoxFuture<'static, Result<(), StorageError>> {
        self.ask(|done| ShardMessage::Install(position, done))
    }

    fn forget(&self) -> BoxFuture<'static, Result<(), StorageError>> {
        self.ask(ShardMessage::Forget)
    }

    fn leadership(&self, leadership: Leadership) {
        self.tell(ShardMessage::Leadership(leadership));
    }
}
