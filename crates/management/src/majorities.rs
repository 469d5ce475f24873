//! Health checks of majorities: whether the cluster and its queues have them, and would have them without this node.
//!
//! Only nodes that answer now count: the table takes a node that has just died for up for a while.

use crate::access::Access;
use crate::checks::{failed, ok};
use crate::error::Error;
use crate::extract::Names;
use crate::{CHUNK, PEERS_DEADLINE, Shared, membership};
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::command::Place;
use warren_model::{NodeId, ShardId};
use warren_node::{InNeed, Node, NodeInfo, Observed};
use warren_routing::{Pattern, QueueView};

/// So many queues are named by a check that fails because of them.
const NAMED_MAX: usize = 100;

/// Whether the cluster, or any queue, would lose its majority if this node were stopped. A cluster of one node cannot lose what it does not have.
pub(crate) async fn critical(
    State(node): Shared,
    Extension(access): Extension<Access>,
) -> Result<Response, Error> {
    // Both at once: each may wait for a node that hangs.
    let (observed, in_need) = tokio::join!(
        node.operators().processes(PEERS_DEADLINE),
        node.placement().shards_in_need_of(node.id())
    );
    let Loss {
        is_needed,
        at_risk,
        voters_up,
    } = Loss::of(&node, node.id(), &observed, in_need);
    let vhosts = access.vhosts(&node.metadata().table().read(), None);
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
    let asked = ids.map(|id| async move { (id, node.placement().shards_in_need_of(id).await) });
    let (observed, in_need) = tokio::join!(
        node.operators().processes(PEERS_DEADLINE),
        futures::future::join_all(asked)
    );
    let critical = in_need.into_iter().filter_map(|(id, in_need)| {
        let loss = Loss::of(node, id, &observed, in_need);
        (loss.is_needed || !loss.at_risk.is_empty()).then_some(id)
    });
    critical.collect()
}

/// The majorities that would go with a node.
#[derive(Default)]
struct Loss {
    /// That of the metadata group would.
    is_needed: bool,
    at_risk: BTreeSet<ShardId>,
    voters_up: Vec<String>,
}

impl Loss {
    /// The table says where replicas are to be, and `in_need`, the leaders' word, which are there.
    fn of(node: &Node, gone: NodeId, observed: &Observed<NodeInfo>, in_need: InNeed) -> Self {
        let status = node.metadata().status();
        if status.members.len() <= 1 {
            return Self::default();
        }
        let answers = |id| observed.has_answered(id);
        let voters: Vec<_> = status.members.iter().filter(|m| m.voter).collect();
        let up: Vec<_> = voters.iter().filter(|m| m.up && answers(m.node)).collect();
        let others_up = up.iter().filter(|m| m.node != gone).count();
        let votes = voters.iter().any(|m| m.node == gone);
        let table = node.metadata().table().read();
        let placed = membership::without_majority(&table, gone, answers);
        let is_there = |shard: &ShardId| table.placed_on(gone).any(|(s, _)| s == *shard);
        let stuck = in_need.without_leader.into_iter().filter(is_there);
        Self {
            is_needed: votes && others_up < voters.len() / 2 + 1,
            at_risk: placed.chain(stuck).chain(in_need.needing).collect(),
            voters_up: up.iter().map(|m| m.name.clone()).collect(),
        }
    }
}

/// Whether the quorum queues have leaders that answer: those of a virtual host or of all, all of
/// them or those whose names fit a regular expression. Any caller learns how it is, as in RabbitMQ,
/// and the names only of queues in virtual hosts that it may enter.
pub(crate) async fn leaders(
    State(node): Shared,
    Extension(access): Extension<Access>,
    Names(names): Names<BTreeMap<String, String>>,
) -> Result<Response, Error> {
    let pattern = names.get("pattern").map_or("", String::as_str);
    let pattern = Pattern::new(pattern).map_err(|error| {
        Error::bad_request(format!("pattern is no regular expression: {error}"))
    })?;
    let observed = node.operators().processes(PEERS_DEADLINE).await;
    let (without, vhosts, known): (BTreeSet<ShardId>, _, _) = {
        let table = node.metadata().table().read();
        let vhosts = match names.get("vhost") {
            Some(vhost) => vec![vhost.clone()],
            None => table.vhosts().map(str::to_owned).collect(),
        };
        let ownership = node.ownership(&table);
        let shards = ownership.of_shards().zip((0..).map(ShardId));
        let is_led = |leader: Option<NodeId>| leader.is_some_and(|id| observed.has_answered(id));
        let without = shards.filter(|(leader, _)| !is_led(*leader));
        let without = without.map(|(_, shard)| shard).collect();
        (without, vhosts, access.vhosts(&table, None))
    };
    let is_meant = |queue: &QueueView<'_>| queue.kind == "quorum" && pattern.is_match(queue.name);
    let mut queues = queues_in(&node, &vhosts, &without, is_meant).await;
    if queues.is_empty() {
        return Ok(ok());
    }
    queues.retain(|queue| known.iter().any(|vhost| queue["virtual_host"] == **vhost));
    let reason = "Detected quorum queues without an elected leader";
    Ok(failed(reason, json!({"queues": queues})))
}

/// Queues in some shards, by virtual host and name, as RabbitMQ's checks tell them: [`NAMED_MAX`] at most.
async fn queues_in(
    node: &Node,
    vhosts: &[String],
    shards: &BTreeSet<ShardId>,
    is_meant: impl Fn(&QueueView<'_>) -> bool,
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
                for (number, queue) in table.queues_after(vhost, &name).take(CHUNK).enumerate() {
                    let is_there = matches!(queue.place, Place::Shard(s) if shards.contains(&s));
                    if is_there && is_meant(&queue) {
                        found.push(json!({
                            "name": queue.name,
                            "virtual_host": vhost,
                            "type": queue.kind,
                            "readable_name": format!("queue '{}' in vhost '{vhost}'", queue.name),
                        }));
                    }
                    if found.len() == NAMED_MAX {
                        return found;
                    }
                    if number + 1 == CHUNK {
                        after = Some(queue.name.to_owned());
                    }
                }
            }
            tokio::task::yield_now().await;
        }
    }
    found
}
