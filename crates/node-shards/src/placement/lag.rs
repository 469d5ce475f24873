//! Reports the replication lag of a shard's replicas, which only the shard leader knows.

use crate::placement::PlacementView;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::ShardId;
use warren_node_core::cluster::rpc::AdminRequest;

/// The number of log entries that each replica is missing, keyed by node name.
type Lags = BTreeMap<String, u64>;

/// A replica that lacks entries of its leader's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaLag {
    /// The shard number.
    pub shard: u16,
    /// The replica's node.
    pub node: u64,
    /// Number of log entries that the replica is not known to have.
    pub entries: u64,
    /// Whether the replica is a voter that lacks more than the entries in flight.
    pub is_behind: bool,
}

impl PlacementView {
    /// Returns the replicas that lack entries, in the shards that this node leads.
    pub fn replica_lags(&self) -> Vec<ReplicaLag> {
        let me = self.cluster.id();
        let mut lags = Vec::new();
        for (shard, _) in self.cluster.leaders().led_by(me) {
            let Some(status) = self.shards.status(shard) else {
                continue;
            };
            for replica in status.replicas.iter().filter(|replica| replica.node != me) {
                let last_log = status.last_log.unwrap_or(0);
                let entries = last_log.saturating_sub(replica.matched.unwrap_or(0));
                lags.extend((entries > 0).then(|| ReplicaLag {
                    shard: shard.0,
                    node: replica.node.0,
                    entries,
                    is_behind: status.voters.contains(&replica.node)
                        && !status.has_caught_up(replica.node),
                }));
            }
        }
        lags
    }

    /// Queries a shard's leader for the number of entries that each replica is missing, keyed by
    /// node name. Returns `None` if no leader responds.
    pub async fn lags(&self, shard: ShardId, timeout: Duration) -> Option<Lags> {
        let leader = self.cluster.leaders().get(shard)?.node;
        let request = AdminRequest::Lags { shard: shard.0 };
        self.cluster
            .admin_request(leader, &request, Instant::now() + timeout)
            .await
    }

    pub fn local_lags(&self, shard: ShardId) -> Lags {
        let Some(status) = self.shards.status(shard) else {
            return Lags::new();
        };
        let table = self.cluster.metadata().table().read();
        let lags = status.replicas.iter().filter_map(|replica| {
            let lag = status.last_log?.saturating_sub(replica.matched?);
            Some((table.node(replica.node)?.name.clone(), lag))
        });
        lags.collect()
    }
}
