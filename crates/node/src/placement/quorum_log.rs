//! Logs when the cluster or its shards lose and regain their quorum, as seen from this node.
//!
//! Raft reports nothing while it waits for a majority, so this task compares the voters with the
//! peer links. It logs a state once it has seen it in two checks in a row, which hides elections
//! and reconnects.
//!
//! Cost: one check per second. Shards are examined only while a node is unreachable, and queues are
//! counted only when a line is logged.

use crate::placement::PlacementView;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time that a starting node has to link to its peers.
const STARTUP_GRACE: Duration = Duration::from_secs(3);
/// Number of queues read per acquisition of the routing table lock.
const CHUNK: usize = 512;
/// Maximum number of shards that a line lists.
const LISTED_SHARDS_MAX: usize = 32;

/// The part of the cluster that this node cannot reach. The default is a healthy cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Outage {
    nodes_down: BTreeSet<String>,
    /// Whether the metadata group lacks a majority, which stops all routing on this node.
    is_total: bool,
    /// The shards that lack a majority. Empty if the outage is total.
    shards: BTreeSet<ShardId>,
}

impl Outage {
    fn lacks_quorum(&self) -> bool {
        self.is_total || !self.shards.is_empty()
    }
}

/// Logs changes of the quorum until the node stops.
pub(crate) async fn log_quorum_changes(placement: Arc<PlacementView>) {
    tokio::time::sleep(STARTUP_GRACE).await;
    let (mut logged, mut previous) = (Outage::default(), Outage::default());
    let mut lost_at = Instant::now();
    while !placement.cluster.local.is_stopping() {
        let current = placement.outage();
        if current == previous && current != logged {
            if !logged.lacks_quorum() {
                lost_at = Instant::now() - CHECK_INTERVAL;
            }
            log_change(&placement, &logged, &current, lost_at.elapsed()).await;
            logged = current.clone();
        }
        previous = current;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn log_change(placement: &PlacementView, before: &Outage, now: &Outage, lasted: Duration) {
    let nodes_down = join(now.nodes_down.iter().cloned());
    let nodes_back = join(before.nodes_down.difference(&now.nodes_down).cloned());
    let outage_s = lasted.as_secs();
    let all_queues = placement.cluster.metadata().table().read().queue_count();
    if now.is_total {
        return tracing::warn!(
            nodes_down,
            queues = all_queues,
            "cluster lost quorum: this node cannot reach a majority, so all queues are unavailable through it; start the nodes that are down, or repair the network to them"
        );
    }
    let recovered = &before.shards - &now.shards;
    if before.is_total {
        let queues = all_queues.saturating_sub(placement.count_queues(&now.shards).await);
        tracing::info!(
            nodes_back,
            nodes_down,
            queues,
            outage_s,
            "cluster regained quorum"
        );
    } else if !recovered.is_empty() {
        let (shards, queues) = (list(&recovered), placement.count_queues(&recovered).await);
        tracing::info!(
            nodes_back,
            nodes_down,
            shards,
            queues,
            outage_s,
            "shards regained quorum"
        );
    }
    if !now.shards.is_empty() {
        let (shards, queues) = (list(&now.shards), placement.count_queues(&now.shards).await);
        tracing::warn!(
            nodes_down,
            shards,
            queues,
            "shards lost quorum: their queues are unavailable; start the nodes that are down, or repair the network to them"
        );
    } else if now.nodes_down.is_empty() {
        tracing::info!(nodes_back, "all nodes are reachable");
    } else {
        tracing::warn!(
            nodes_down,
            "nodes are unreachable, but the cluster has a quorum; start them before stopping another node"
        );
    }
}

fn join(names: impl Iterator<Item = String>) -> String {
    names.collect::<Vec<_>>().join(",")
}

fn list(shards: &BTreeSet<ShardId>) -> String {
    let numbers = shards.iter().map(|shard| shard.0.to_string());
    let listed = join(numbers.take(LISTED_SHARDS_MAX));
    match shards.len().saturating_sub(LISTED_SHARDS_MAX) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

impl PlacementView {
    fn outage(&self) -> Outage {
        let members = self.cluster.metadata().status().members;
        let down = members.iter().filter(|member| !member.linked);
        let mut outage = Outage {
            nodes_down: down.map(|member| member.name.clone()).collect(),
            ..Outage::default()
        };
        if outage.nodes_down.is_empty() {
            return outage;
        }
        let is_linked = |node: &&NodeId| members.iter().any(|m| m.node == **node && m.linked);
        let lacks_majority = |voters: &[NodeId]| {
            !voters.is_empty() && 2 * voters.iter().filter(is_linked).count() <= voters.len()
        };
        let voters = members.iter().filter(|member| member.voter);
        outage.is_total = lacks_majority(&voters.map(|member| member.node).collect::<Vec<_>>());
        if !outage.is_total {
            let cluster = self.cluster.metadata().table().read().cluster();
            let shards = (0..cluster.map_or(0, |(_, shards)| shards)).map(ShardId);
            outage.shards = shards
                .filter(|shard| lacks_majority(&self.voters_of(*shard)))
                .collect();
        }
        outage
    }

    /// Returns a shard's voters. Without a local replica, only its target placement is known.
    fn voters_of(&self, shard: ShardId) -> Vec<NodeId> {
        let local = self.shards.status(shard).map(|status| status.voters);
        local
            .filter(|voters| !voters.is_empty())
            .unwrap_or_else(|| {
                let table = self.cluster.metadata().table().read();
                let placed = table.placement(shard);
                placed.map_or_else(Vec::new, |placed| placed.replicas.clone())
            })
    }

    async fn count_queues(&self, shards: &BTreeSet<ShardId>) -> usize {
        if shards.is_empty() {
            return 0;
        }
        let table = self.cluster.metadata().table();
        let vhosts: Vec<String> = table.read().vhosts().map(str::to_owned).collect();
        let mut count = 0;
        for vhost in vhosts {
            let mut next = Some(String::new());
            while let Some(after) = next.take() {
                tokio::task::yield_now().await;
                let table = table.read();
                let chunk: Vec<_> = table.queues_after(&vhost, &after).take(CHUNK).collect();
                let is_affected =
                    |place| matches!(place, QueueLocation::Shard(shard) if shards.contains(&shard));
                count += chunk
                    .iter()
                    .filter(|queue| is_affected(queue.place))
                    .count();
                next = chunk.last().map(|queue| queue.name.to_owned());
            }
        }
        count
    }
}
