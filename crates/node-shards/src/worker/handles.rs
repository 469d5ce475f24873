//! The connections between the queue workers and the rest of the node, in both directions.

use super::shards::persistence::SerialQueue;
use super::{ShardMessage, WorkerMessage};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use warren_consensus::Shards;
use warren_consensus::StateSample;
use warren_model::ShardId;
use warren_node_core::alarms::Alarms;
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::directory::leaders::AnnouncedLeader;
use warren_node_core::cluster::messaging::{Messenger, Unreachable};
use warren_node_core::proposals::Proposer;
use warren_node_core::publish::PublishHandles;
use warren_node_core::stats::Counters;
use warren_node_core::streams::chunks::SharedChunks;
use warren_node_core::tasks::SpawnBoxed as _;
use warren_storage::Storage;

/// Learns when this node starts or stops leading a shard, and when it should stop.
pub trait LeadershipObserver: Send + Sync {
    fn elected(&self, shard: ShardId);
    fn resigned(&self, shard: ShardId);
    /// A message's wait for the routing table has timed out.
    fn table_lags(&self);
}

/// What queue workers use of the rest of the node.
pub struct WorkerHandles {
    pub cluster: Arc<Cluster>,
    pub messenger: Arc<Messenger>,
    pub counters: Arc<Counters>,
    pub alarms: Arc<Alarms>,
    pub proposer: Proposer,
    pub publish: Arc<PublishHandles>,
    pub stream_chunks: Arc<SharedChunks>,
    /// The disk reads for which the caches have no room.
    pub serial_reads: SerialQueue,
    pub storage: Arc<dyn Storage>,
    pub shards: Arc<Shards>,
    pub workers: WorkerInboxes,
    pub leadership: Arc<dyn LeadershipObserver>,
}

impl WorkerHandles {
    /// Called when this node stops leading a shard.
    pub(super) fn on_resigned(&self, shard: ShardId, term: u64) {
        let node = self.cluster.id();
        self.cluster
            .leaders()
            .clear(shard, AnnouncedLeader { term, node });
        self.leadership.resigned(shard);
    }

    /// Stops a failed shard replica until the process restarts. Its log and votes are kept, because
    /// the other replicas rely on what it has acknowledged.
    pub(crate) fn stop_shard(&self, shard: ShardId) {
        let shards = self.shards.clone();
        let runtime = &self.cluster.local.runtime;
        runtime.spawn_boxed(async move { shards.halt(shard).await });
    }
}

/// The senders of this node's queue workers, by worker index.
#[derive(Clone)]
pub struct WorkerInboxes(Arc<[mpsc::UnboundedSender<WorkerMessage>]>);

impl WorkerInboxes {
    /// Creates a channel for each of `count` workers, and also returns the receivers.
    pub fn new(count: usize) -> (Self, Vec<mpsc::UnboundedReceiver<WorkerMessage>>) {
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..count).map(|_| mpsc::unbounded_channel()).unzip();
        (Self(senders.into()), receivers)
    }

    /// Returns the number of workers, which is at most `ShardThreads::MAX`.
    pub(super) fn count(&self) -> u8 {
        self.0.len() as u8
    }

    /// Sends a message to the local worker of a shard.
    pub fn send_to_shard(&self, shard: ShardId, message: ShardMessage) {
        // Workers live as long as the node.
        let _ = self.send(
            self.index_of_shard(shard),
            WorkerMessage::Shard(shard, message),
        );
    }

    pub fn send(&self, worker: u8, message: WorkerMessage) -> Result<(), Unreachable> {
        self.0
            .get(usize::from(worker))
            .ok_or(Unreachable)?
            .send(message)
            .map_err(|_| Unreachable)
    }

    /// Sends a message to every local worker.
    pub fn broadcast(&self, mut message: impl FnMut() -> WorkerMessage) {
        for worker in self.0.iter() {
            let _ = worker.send(message());
        }
    }

    /// Requests the checksums of the local replica of a shard. The result is empty if there is
    /// none.
    pub fn checksums(&self, shard: ShardId) -> impl Future<Output = Vec<StateSample>> + use<> {
        let (sender, receiver) = oneshot::channel();
        self.send_to_shard(shard, ShardMessage::Checksums(sender));
        async { receiver.await.unwrap_or_default() }
    }
}
