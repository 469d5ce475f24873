//! Health checks of majorities: whether the cluster and its queues have them, and would have them without this node.
//!
//! Only nodes that answer now count: the table takes a node that has just died for up for a while.

use crate::access::Access;
use crate::checks::{failed, ok};
use crate::error::Error;
use crate::extract::PathParams;
use crate::{CHUNK_SIZE, NodeState, PEER_TIMEOUT, membership};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};
use warren_node::{CriticalShards, Node, NodeInfo, NodeResponses};
use warren_routing::{Pattern, QueueView};

/// So many queues are named by a check that fails because of them.
const LISTED_QUEUES_MAX: usize = 100;

/// Whether the cluster, or any queue, would lose its majority if this node were stopped. A cluster of one node cannot lose what it does not have.
pub(crate) async fn critical(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Result<Response, Error> {
    // Both at once: each may wait for a node that hangs.
    let (reports, dependent_shards) = tokio::join!(
        node.admin().processes(PEER_TIMEOUT),
        node.placement().shards_depending_on(node.id())
    );
    let QuorumLoss {
        loses_metadata_quorum: is_needed,
        at_risk,
        voters_up,
    } = QuorumLoss::without_node(&node, node.id(), &reports, dependent_shards);
    let vhosts = access.listed_vhosts(&node.metadata().table().read(), None);
    if !is_needed && at_risk.is_empty() {
        return Ok(ok());
    }
    let reason = if is_needed {
        "The cluster would lose its quorum if the target node is shut down: nothing could be declared, and no node would route"
    } else {
        "Queues would lose their quorum if the target node is shut down, those that are there and new ones: too few other replicas of their shards are up"
    };
    let queues = queues_in(&node, &vhosts, &at_risk, |_| true).await;
    Ok(failed(
        reason,
        json!({"queues": queues, "shards": at_risk.len(), "voters_up": voters_up}),
    ))
}

/// The nodes that would fail that check.
pub(crate) async fn critical_nodes(node: &Arc<Node>) -> BTreeSet<NodeId> {
    let members = node.metadata().status().members;
    let ids = members.iter().filter(|m| m.up).map(|m| m.node);
    let requests =
        ids.map(|id| async move { (id, node.placement().shards_depending_on(id).await) });
    let (reports, dependent_shards) = tokio::join!(
        node.admin().processes(PEER_TIMEOUT),
        futures::future::join_all(requests)
    );
    let critical = dependent_shards
        .into_iter()
        .filter_map(|(id, dependent_shards)| {
            let loss = QuorumLoss::without_node(node, id, &reports, dependent_shards);
            (loss.loses_metadata_quorum || !loss.at_risk.is_empty()).then_some(id)
        });
    critical.collect()
}

/// The majorities that would go with a node.
#[derive(Default)]
struct QuorumLoss {
    /// That of the metadata group would.
    loses_metadata_quorum: bool,
    at_risk: BTreeSet<ShardId>,
    voters_up: Vec<String>,
}

impl QuorumLoss {
    /// The table says where replicas are to be, and `in_need`, the leaders' word, which are there.
    fn without_node(
        node: &Node,
        stopped: NodeId,
        reports: &NodeResponses<NodeInfo>,
        dependent_shards: CriticalShards,
    ) -> Self {
        let status = node.metadata().status();
        if status.members.len() <= 1 {
            return Self::default();
        }
        let is_responsive = |id| reports.has_responded(id);
        let voters: Vec<_> = status.members.iter().filter(|m| m.voter).collect();
        let up: Vec<_> = voters
            .iter()
            .filter(|m| m.up && is_responsive(m.node))
            .collect();
        let others_up = up.iter().filter(|m| m.node != stopped).count();
        let is_voter = voters.iter().any(|m| m.node == stopped);
        let table = node.metadata().table().read();
        let placed = membership::shards_without_quorum(&table, stopped, is_responsive);
        let has_replica = |shard: &ShardId| table.placed_on(stopped).any(|(s, _)| s == *shard);
        let stuck = dependent_shards
            .without_leader
            .into_iter()
            .filter(has_replica);
        Self {
            loses_metadata_quorum: is_voter && others_up < voters.len() / 2 + 1,
            at_risk: placed
                .chain(stuck)
                .chain(dependent_shards.losing_quorum)
                .collect(),
            voters_up: up.iter().map(|m| m.name.clone()).collect(),
        }
    }
}

/// Whether the quorum queues have leaders that answer: those of a virtual host or of all, all of
/// them or those whose names fit a regular expression. Any caller learns how it is, as in RabbitMQ,
/// and the names only of queues in virtual hosts that it may enter.
pub(crate) async fn leaders(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(names): PathParams<BTreeMap<String, String>>,
) -> Result<Response, Error> {
    let pattern = names.get("pattern").map_or("", String::as_str);
    let pattern = Pattern::new(pattern).map_err(|error| {
        Error::bad_request(format!("pattern is no regular expression: {error}"))
    })?;
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let (leaderless, vhosts, accessible): (BTreeSet<ShardId>, _, _) = {
        let table = node.metadata().table().read();
        let vhosts = match names.get("vhost") {
            Some(vhost) => vec![vhost.clone()],
            None => table.vhosts().map(str::to_owned).collect(),
        };
        let ownership = node.queue_leaders(&table);
        let shards = ownership.shard_leaders().zip((0..).map(ShardId));
        let has_responsive_leader =
            |leader: Option<NodeId>| leader.is_some_and(|id| reports.has_responded(id));
        let leaderless = shards.filter(|(leader, _)| !has_responsive_leader(*leader));
        let leaderless = leaderless.map(|(_, shard)| shard).collect();
        (leaderless, vhosts, access.listed_vhosts(&table, None))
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

/// Queues in some shards, by virtual host and name, as RabbitMQ's checks tell them: [`LISTED_QUEUES_MAX`] at most.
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
