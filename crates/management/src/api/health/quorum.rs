//! Quorum health checks: whether the metadata group and the shards have a quorum, and whether they
//! would keep it without a given node. A shard is a Raft group that stores many durable queues.
//!
//! Only nodes that respond during the check count as up, because the routing table lists a failed
//! node as up until it is marked down.

use crate::api::cluster::availability::Availability;
use crate::api::health::checks::{failed, ok};
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::names::parse_pattern;
use crate::server::extract::{NodeState, PathParams};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};
use warren_node::Node;
use warren_routing::QueueView;

/// Maximum number of queues listed by a failed check.
const LISTED_QUEUES_MAX: usize = 100;

/// Fails if stopping this node would cost the metadata group or any shard its quorum. Always passes
/// in a single-node cluster, which has no redundancy to lose. Nodes and replicas that lag or are
/// about to stop do not count.
pub(crate) async fn critical(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Result<Response, Error> {
    let (reports, survey) = tokio::join!(
        node.admin().processes(PEER_TIMEOUT),
        node.placement().survey_progress()
    );
    let cluster = Availability::new(&node, reports, survey.clone());
    let QuorumLoss {
        loses_metadata_quorum: is_needed,
        at_risk,
        voters_up,
    } = QuorumLoss::without_node(&node, node.id(), &cluster, |voter| {
        survey.is_dependable(voter)
    });
    let vhosts = access.listed_vhosts(&node.metadata().table().read(), None);
    if !is_needed && at_risk.is_empty() {
        return Ok(ok());
    }
    let reason = if is_needed {
        "The cluster would lose its quorum if the target node is shut down: declarations and routing would stop on all nodes"
    } else {
        "Queues would lose their quorum if the target node is shut down: too few other replicas of their shards are up and current; this affects existing and new queues"
    };
    let queues = queues_in(&node, &vhosts, &at_risk, |_| true).await;
    Ok(failed(
        reason,
        json!({"queues": queues, "shards": at_risk.len(), "voters_up": voters_up}),
    ))
}

/// Returns the nodes that a quorum depends on. Unlike the check, it does not watch replicas progress.
pub(crate) fn critical_nodes(node: &Node, cluster: &Availability) -> BTreeSet<NodeId> {
    let is_critical = |id: &NodeId| {
        let loss = QuorumLoss::without_node(node, *id, cluster, |_| true);
        loss.loses_metadata_quorum || !loss.at_risk.is_empty()
    };
    let running = cluster.running().map(|(member, _)| member.id);
    running.filter(is_critical).collect()
}

/// The quorums that would be lost if a node stopped.
#[derive(Default)]
struct QuorumLoss {
    /// Whether the metadata group would lose its quorum.
    loses_metadata_quorum: bool,
    at_risk: BTreeSet<ShardId>,
    voters_up: Vec<String>,
}

impl QuorumLoss {
    fn without_node(
        node: &Node,
        stopped: NodeId,
        cluster: &Availability,
        is_dependable: impl Fn(NodeId) -> bool,
    ) -> Self {
        let status = node.metadata().status();
        if status.members.len() <= 1 {
            return Self::default();
        }
        let voters: Vec<_> = status.members.iter().filter(|m| m.voter).collect();
        let up: Vec<_> = voters
            .iter()
            .filter(|m| m.up && cluster.reports.has_responded(m.node))
            .collect();
        let others_up = up
            .iter()
            .filter(|m| m.node != stopped && is_dependable(m.node))
            .count();
        let is_voter = voters.iter().any(|m| m.node == stopped);
        let at_risk = cluster
            .shards
            .iter()
            .filter(|shard| shard.depends_on(stopped));
        Self {
            loses_metadata_quorum: is_voter && others_up < voters.len() / 2 + 1,
            at_risk: at_risk.map(|shard| shard.id).collect(),
            voters_up: up.iter().map(|m| m.name.clone()).collect(),
        }
    }
}

/// Fails if a quorum queue has no leader that can commit. The path may restrict the check to one virtual
/// host and to names that match a regular expression.
///
/// As in RabbitMQ, every caller gets the result, but the response lists only queues in virtual
/// hosts that the caller may access. A pattern matches only queues that the caller may know of,
/// because the result would otherwise reveal their names.
pub(crate) async fn leaders(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(names): PathParams<BTreeMap<String, String>>,
) -> Result<Response, Error> {
    let pattern = names.get("pattern").map_or("", String::as_str);
    let pattern = parse_pattern("pattern", pattern)?;
    let survey = node.placement().survey().await;
    let leaderless = survey.shards.iter().filter(|shard| shard.leader.is_none());
    let leaderless: BTreeSet<ShardId> = leaderless.map(|shard| shard.id).collect();
    let (vhosts, accessible) = {
        let table = node.metadata().table().read();
        let vhosts = match names.get("vhost") {
            Some(vhost) => vec![vhost.clone()],
            None if names.contains_key("pattern") => access.visible_vhosts(&table),
            None => table.vhosts().map(str::to_owned).collect(),
        };
        (vhosts, access.listed_vhosts(&table, None))
    };
    let is_selected =
        |queue: &QueueView<'_>| queue.kind == "quorum" && pattern.is_match(queue.name);
    let mut queues = queues_in(&node, &vhosts, &leaderless, is_selected).await;
    if queues.is_empty() {
        return Ok(ok());
    }
    queues.retain(|queue| {
        accessible
            .iter()
            .any(|vhost| queue["virtual_host"] == **vhost)
    });
    let reason = "Detected quorum queues without an elected leader";
    Ok(failed(reason, json!({"queues": queues})))
}

/// Returns up to `LISTED_QUEUES_MAX` selected queues in `shards`, ordered by virtual host and name,
/// in the format of RabbitMQ's health checks.
async fn queues_in(
    node: &Node,
    vhosts: &[String],
    shards: &BTreeSet<ShardId>,
    is_selected: impl Fn(&QueueView<'_>) -> bool,
) -> Vec<Value> {
    let mut found = Vec::new();
    if shards.is_empty() {
        return found;
    }
    for vhost in vhosts {
        let mut after = Some(String::new());
        while let Some(name) = after.take() {
            {
                let table = node.metadata().table().read();
                for (number, queue) in table
                    .queues_after(vhost, &name)
                    .take(CHUNK_SIZE)
                    .enumerate()
                {
                    let is_in_shards =
                        matches!(queue.place, QueueLocation::Shard(s) if shards.contains(&s));
                    if is_in_shards && is_selected(&queue) {
                        found.push(json!({
                            "name": queue.name,
                            "virtual_host": vhost,
                            "type": queue.kind,
                            "readable_name": format!("queue '{}' in vhost '{vhost}'", queue.name),
                        }));
                    }
                    if found.len() == LISTED_QUEUES_MAX {
                        return found;
                    }
                    if number + 1 == CHUNK_SIZE {
                        after = Some(queue.name.to_owned());
                    }
                }
            }
            tokio::task::yield_now().await;
        }
    }
    found
}
