//! Logs when the cluster or its shards lose and regain their quorum, as seen from this node.
//!
//! Raft reports nothing while it waits for a majority, so this task watches the peer links and
//! consults the [status model](super::status). It logs a state once it has seen it in two checks in
//! a row, which hides elections and reconnects.
//!
//! Cost: one local check per second. Peers are asked only while that check finds a symptom or a
//! shard lacks its quorum, and queues are counted only when a line is logged.

use crate::placement::PlacementView;
use crate::placement::status::shard::{ShardHealth, ShardState};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::RollbackStatus;
use warren_model::ShardId;
use warren_model::command::QueueLocation;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// While the symptoms stay the same, peers are asked in this many checks in a row, and from then on
/// in one of this many.
const SURVEY_PERIOD: u64 = 5;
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
    /// Those of them whose voters are gone for good.
    lost: BTreeSet<ShardId>,
}

/// The signs of an outage that this node sees without asking its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Symptoms {
    nodes_down: BTreeSet<String>,
    is_total: bool,
    /// The shards whose announced leader is unlinked, or is this node without a lease.
    suspects: BTreeSet<ShardId>,
}

impl Outage {
    fn lacks_quorum(&self) -> bool {
        self.is_total || !self.shards.is_empty()
    }
}

/// Logs changes of the quorum until the node stops.
pub async fn log_quorum_changes(placement: Arc<PlacementView>) {
    tokio::time::sleep(STARTUP_GRACE).await;
    let (mut logged, mut previous) = (Outage::default(), Outage::default());
    let mut lost_at = Instant::now();
    let (mut symptoms, mut unchanged_checks) = (Symptoms::default(), 0_u64);
    while !placement.cluster.local.is_stopping() {
        let before = std::mem::replace(&mut symptoms, placement.symptoms());
        unchanged_checks = match before == symptoms && previous == logged {
            true => unchanged_checks + 1,
            false => 0,
        };
        let is_due = unchanged_checks < SURVEY_PERIOD || unchanged_checks % SURVEY_PERIOD == 0;
        let current = match is_due {
            true => placement.outage(&symptoms, &logged).await,
            false => previous.clone(),
        };
        if current == previous && current != logged {
            if !logged.lacks_quorum() {
                lost_at = Instant::now() - CHECK_INTERVAL;
            }
            log_change(&placement, &logged, &current, lost_at.elapsed()).await;
            logged = current.clone();
        }
        previous = current;
        let schedule = &placement.cluster.local.schedule;
        schedule.sleep_aligned(CHECK_INTERVAL).await;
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
    let mut recovered = &before.shards - &now.shards;
    recovered.retain(|shard| {
        !placement
            .cluster
            .metadata()
            .table()
            .read()
            .is_retired(*shard)
    });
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
    if !now.lost.is_empty() {
        let (shards, queues) = (list(&now.lost), placement.count_queues(&now.lost).await);
        tracing::error!(
            shards,
            queues,
            "shards lost a majority of their replicas for good: their queues stay unavailable; run `warrenctl doctor` for the remedy"
        );
    }
    if !now.shards.is_empty() {
        let waiting = &now.shards - &now.lost;
        if !waiting.is_empty() {
            let (shards, queues) = (list(&waiting), placement.count_queues(&waiting).await);
            tracing::warn!(
                nodes_down,
                shards,
                queues,
                "shards lost quorum: their queues are unavailable; start the nodes that are down, or run `warrenctl doctor` for the cause"
            );
        }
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
    fn symptoms(&self) -> Symptoms {
        let members = self.cluster.metadata().status().members;
        let down = members.iter().filter(|member| !member.linked);
        let voters = members.iter().filter(|member| member.voter);
        let linked_voters = voters.clone().filter(|voter| voter.linked).count();
        let (me, linked) = (self.cluster.id(), self.cluster.linked_peers());
        let is_suspect = |shard: &ShardId| match self.cluster.leaders().get(*shard) {
            Some(leader) if leader.node == me => !self.shards.is_sole_leader(*shard),
            Some(leader) => !linked.contains(&leader.node),
            None => true,
        };
        let shards: Vec<ShardId> = self
            .cluster
            .metadata()
            .table()
            .read()
            .active_shards()
            .collect();
        // Even a sole voter may need one peer to pass its rollback check.
        let awaits_peer = self.cluster.metadata().rollback_status() == RollbackStatus::Pending
            && linked.is_empty()
            && down.clone().next().is_some();
        let lacks_majority = voters.clone().next().is_some() && 2 * linked_voters <= voters.count();
        Symptoms {
            nodes_down: down.map(|member| member.name.clone()).collect(),
            is_total: lacks_majority || awaits_peer,
            suspects: shards.into_iter().filter(is_suspect).collect(),
        }
    }

    async fn outage(&self, symptoms: &Symptoms, logged: &Outage) -> Outage {
        let mut outage = Outage {
            nodes_down: symptoms.nodes_down.clone(),
            is_total: symptoms.is_total,
            ..Outage::default()
        };
        if outage.is_total || (*symptoms == Symptoms::default() && logged.shards.is_empty()) {
            return outage;
        }
        // Only a leader proves that a shard has regained its quorum.
        let lacks_quorum = |shard: &&ShardHealth| match shard.state {
            ShardState::NoQuorum => true,
            ShardState::NoLeader => logged.shards.contains(&shard.id),
            ShardState::Running | ShardState::Degraded | ShardState::Unreachable => false,
        };
        for shard in self.survey().await.shards.iter().filter(lacks_quorum) {
            outage.shards.insert(shard.id);
            let is_recovering =
                shard.state == ShardState::NoLeader && logged.lost.contains(&shard.id);
            if shard.loss.is_ok() || is_recovering {
                outage.lost.insert(shard.id);
            }
        }
        outage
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
