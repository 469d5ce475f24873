//! The lag of a shard's replicas, which only its leader knows.

use crate::inquiry::Inquiry;
use crate::node::Node;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{Level, ShardId};

/// Entries of the leader's log that each replica lacks, by the name of its node.
type Lags = BTreeMap<String, u64>;

impl Node {
    /// Asks a shard's leader for the entries that each replica lacks, by the name of its node.
    /// None if no leader answers.
    pub async fn lags(self: &Arc<Self>, shard: ShardId, deadline: Duration) -> Option<Lags> {
        let leader = self.leaders().get(shard)?.node;
        if leader != self.id() && self.metadata().table().read().level() < Level::HISTORY {
            return None;
        }
        let question = Inquiry::Lags { shard: shard.0 };
        self.ask(leader, &question, Instant::now() + deadline).await
    }

    pub(crate) fn own_lags(&self, shard: ShardId) -> Lags {
        let Some(status) = self.shard_status(shard) else {
            return Lags::new();
        };
        let table = self.metadata().table().read();
        let lags = status.replicas.iter().filter_map(|replica| {
            let lag = status.last_log?.saturating_sub(replica.matched?);
            Some((table.node(replica.node)?.name.clone(), lag))
        });
        lags.collect()
    }
}
