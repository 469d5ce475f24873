//! Sums the message counts of virtual hosts, and reports what the sums lack during an outage.

use crate::json::stats;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams};
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use warren_api_types::cluster::{Coverage, UnavailableShards};
use warren_model::{NodeId, ShardId};
use warren_node::{MessageStats, Node, QueueCounts};
use warren_routing::Table;

/// Returns a virtual host's totals. Unlike `GET /api/vhosts/{vhost}`, this works without a quorum.
pub(crate) async fn of_vhost(
    State(node): NodeState,
    PathParams(vhost): PathParams<String>,
) -> Json<Value> {
    let totals = QueueTotals::collect(&node, &[vhost]).await;
    let mut response = json!({
        "queue_totals": {
            "messages": totals.ready + totals.unacked,
            "messages_ready": totals.ready,
            "messages_unacknowledged": totals.unacked,
        },
        "message_stats": stats::channel_stats_json(&totals.stats),
    });
    totals.add_coverage(&mut response, &node.metadata().table().read());
    Json(response)
}

/// Sums over the queues whose leaders responded.
#[derive(Default)]
pub(crate) struct QueueTotals {
    pub(crate) ready: u64,
    pub(crate) unacked: u64,
    pub(crate) consumers: u64,
    pub(crate) stats: MessageStats,
    unresponsive: BTreeSet<NodeId>,
    /// Number of shards that have no working leader.
    leaderless_shards: usize,
    /// Number of those shards for which no replica responded either.
    uncounted_shards: usize,
    /// The messages that the reachable replicas of those shards store.
    stored_messages: u64,
}

impl QueueTotals {
    /// Sums the queues of `vhosts`.
    pub(crate) async fn collect(node: &Node, vhosts: &[String]) -> Self {
        let names = vhosts.iter().cloned().collect();
        let counts = node.admin().queue_totals(&names, PEER_TIMEOUT).await;
        let leaderless = leaderless_shards(node, &counts);
        let sum = counts.total(|shard| !leaderless.contains(&shard.0));
        let mut totals = Self {
            ready: sum.ready,
            unacked: sum.unacked,
            consumers: sum.consumers,
            stats: sum.stats,
            unresponsive: counts.unresponsive,
            ..Self::default()
        };
        totals.count_leaderless(node, leaderless, vhosts).await;
        totals
    }

    async fn count_leaderless(
        &mut self,
        node: &Node,
        leaderless: BTreeSet<u16>,
        vhosts: &[String],
    ) {
        if leaderless.is_empty() {
            return;
        }
        self.leaderless_shards = leaderless.len();
        let stored = node
            .admin()
            .stored_messages(leaderless, &self.unresponsive, PEER_TIMEOUT)
            .await;
        self.uncounted_shards = self.leaderless_shards.saturating_sub(stored.len());
        let by_vhost = stored.values().flat_map(|shard| &shard.vhosts);
        let visible = by_vhost.filter(|(vhost, _)| vhosts.contains(vhost));
        self.stored_messages = visible.map(|(_, messages)| messages).sum();
    }

    /// Adds the fields that describe what the totals lack.
    pub(crate) fn add_coverage(&self, response: &mut Value, table: &Table) {
        let unresponsive = self.unresponsive.iter().filter_map(|id| table.node(*id));
        let coverage = Coverage {
            silent_nodes: unresponsive.map(|member| member.name.clone()).collect(),
            partial: !self.unresponsive.is_empty() || self.leaderless_shards > 0,
            unavailable: UnavailableShards {
                shards: self.leaderless_shards,
                messages: self.stored_messages,
                uncounted_shards: self.uncounted_shards,
            },
        };
        if let (Value::Object(response), Value::Object(fields)) = (response, json!(coverage)) {
            response.extend(fields);
        }
    }
}

/// Returns the shards for which no leader responded, or too few replicas. A leader that has lost its
/// quorum keeps reporting its queues, but cannot deliver from them.
fn leaderless_shards(node: &Node, counts: &QueueCounts) -> BTreeSet<u16> {
    let table = node.metadata().table().read();
    let is_up = |id: &&NodeId| {
        table.node(**id).is_some_and(|member| member.up) && !counts.unresponsive.contains(*id)
    };
    let is_leaderless = |shard: ShardId| {
        table.placement(shard).is_some_and(|placed| {
            let up = placed.replicas.iter().filter(is_up).count();
            !counts.has_leader(shard) || 2 * up <= placed.replicas.len()
        })
    };
    let shards = 0..node.queue_leaders(&table).shards();
    shards.filter(|id| is_leaderless(ShardId(*id))).collect()
}
