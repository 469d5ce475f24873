//! Reports the replication lag of a shard's replicas, which only the shard leader knows.

use crate::cluster::rpc::AdminRequest;
use crate::placement::PlacementView;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{FeatureLevel, ShardId};

/// The number of log entries that each replica is missing, keyed by node name.
type Lags = BTreeMap<String, u64>;

impl PlacementView {
    /// Queries a shard's leader for the number of entries that each replica is missing, keyed by
    /// node name. Returns `None` if no leader responds.
    pub async fn lags(&self, shard: ShardId, timeout: Duration) -> Option<Lags> {
        let leader = self.cluster.leaders().get(shard)?.node;
        if leader != self.cluster.id()
            && self.cluster.metadata().table().level() < FeatureLevel::HISTORY
        {
            return None;
        }
        let request = AdminRequest::Lags { shard: shard.0 };
        self.cluster
            .admin_request(leader, &request, Instant::now() + timeout)
            .await
    }

    pub(crate) fn local_lags(&self, shard: ShardId) -> Lags {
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
