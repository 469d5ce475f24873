//! Counts the messages in shards that have no leader, from the replicas that are still reachable.
//!
//! Only a leader knows which messages are ready or unacked, but every replica knows how many it
//! stores. During an outage, this count shows operators that the messages are not lost.

use crate::admin::Admin;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::rpc::AdminRequest;
use warren_node_shards::worker::WorkerMessage;

/// Number of queues looked up per acquisition of the routing table lock.
const CHUNK: usize = 512;

/// The messages in one replica of a shard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoredMessages {
    /// The index of the last log entry that the replica has applied.
    applied: u64,
    /// The number of messages in each virtual host that has any.
    pub vhosts: BTreeMap<String, u64>,
}

/// Message counts by shard number.
type ByShard = BTreeMap<u16, StoredMessages>;

impl Admin {
    /// Returns the messages in the most recent replica of each shard, by shard number. A shard is
    /// omitted if no node with a replica responds within `timeout`.
    ///
    /// The nodes in `unresponsive` are not asked, because the caller has already waited for them.
    pub async fn stored_messages(
        &self,
        shards: BTreeSet<u16>,
        unresponsive: &BTreeSet<NodeId>,
        timeout: Duration,
    ) -> ByShard {
        let until = Instant::now() + timeout;
        let request = &AdminRequest::StoredMessages { shards };
        let request = |node| async move {
            if unresponsive.contains(&node) {
                return None;
            }
            self.cluster
                .admin_request::<ByShard>(node, request, until)
                .await
        };
        let responses = self.cluster.request_all(request).await.responses;
        let mut replicas: Vec<_> = responses.into_iter().flat_map(|(_, all)| all).collect();
        // The last entry for a shard replaces the earlier ones.
        replicas.sort_by_key(|(_, stored)| stored.applied);
        replicas.into_iter().collect()
    }

    pub(crate) async fn local_stored_messages(&self, shards: &BTreeSet<u16>) -> ByShard {
        let mut all = ByShard::new();
        for shard in shards.iter().copied().map(ShardId) {
            let (sender, receiver) = oneshot::channel();
            let request = WorkerMessage::StoredCounts(shard, sender);
            // A failure drops the sender, which the receiver reports.
            let _ = self
                .workers
                .send(self.workers.index_of_shard(shard), request);
            let Ok(counts) = receiver.await else { continue };
            let stored = all.entry(shard.0).or_default();
            stored.applied = counts.applied;
            for chunk in counts.queues.chunks(CHUNK) {
                let table = self.cluster.metadata().table().read();
                for (id, messages) in chunk {
                    if let Some(queue) = table.queue_by_id(*id).filter(|_| !table.is_history(*id)) {
                        *stored.vhosts.entry(queue.vhost.to_owned()).or_default() += messages;
                    }
                }
            }
        }
        all
    }
}
