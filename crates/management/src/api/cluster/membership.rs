//! Handlers that take nodes out of service, temporarily or permanently: drain, revive and forget.
//!
//! A drained node stays up and keeps its client connections, but receives no new placements. Its
//! shard replicas and leaderships move to the other nodes as fast as those can take them. Queues
//! that live in the node's memory cannot move and are lost when it stops; the responses count them.
//!
//! A node can be forgotten only while it is down, because a running node would rejoin immediately.

use crate::api::cluster::nodes::find_node;
use crate::api::propose_change;
use crate::error::Error;
use crate::server::extract::{JsonBody, PathParams, QueryParams};
use crate::{CHANGE_TIMEOUT, NodeState, PEER_TIMEOUT};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{Command, NodeId, ShardId};
use warren_node::Node;
use warren_routing::Table;

/// Interval for polling the routing table while waiting for a node to be marked down or to become
/// leader.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long to wait for a forgotten node to lose its vote before responding with an error. Shorter
/// than the request timeout.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(12);

/// The shards and queues assigned to a node, which show the progress of a drain.
pub(crate) struct NodeShare {
    /// Number of shards that are assigned a replica on the node.
    placed: usize,
    /// Number of shards that the node leads.
    led: usize,
    /// Number of replicas that the node reports having, or `None` if it did not report.
    replicas: Option<u64>,
    exclusive_queues: usize,
    memory_queues: usize,
}

impl NodeShare {
    fn for_node(node: &Node, table: &Table, id: NodeId, replicas: Option<u64>) -> Self {
        let ownership = node.queue_leaders(table);
        let led = ownership
            .shard_leaders()
            .filter(|leader| *leader == Some(id));
        let (exclusive_queues, memory_queues) = table.count_node_local_queues(id);
        Self {
            placed: table.placed_on(id).count(),
            led: led.count(),
            replicas,
            exclusive_queues,
            memory_queues,
        }
    }

    fn is_empty(&self) -> bool {
        self.placed == 0 && self.led == 0 && self.replicas == Some(0)
    }

    /// Returns the JSON fields that describe this share in a member's entry.
    fn to_json(&self, draining: bool) -> Value {
        json!({
            "draining": draining,
            "drained": draining && self.is_empty(),
            "shards_placed": self.placed,
            "shards_led": self.led,
            "shards_held": self.replicas,
            "queues_in_memory": self.memory_queues,
            "exclusive_queues": self.exclusive_queues,
        })
    }
}

/// Adds a node's share to its JSON entry. `replicas` is the replica count that the node reported.
pub(crate) fn add_share_fields(
    entry: &mut Value,
    node: &Node,
    table: &Table,
    id: NodeId,
    replicas: Option<u64>,
) {
    let share = NodeShare::for_node(node, table, id, replicas).to_json(table.is_draining(id));
    if let (Some(entry), Value::Object(fields)) = (entry.as_object_mut(), share) {
        entry.extend(fields);
    }
}

/// The replica counts of durable queues that do not request a specific count, before and after a
/// drain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ReplicaCounts {
    before: usize,
    /// The count once the node is drained.
    after: usize,
    /// The count if no node were drained.
    at_most: usize,
}

impl ReplicaCounts {
    fn for_drain(table: &Table, id: NodeId) -> Self {
        let accepts_replicas = |node: NodeId| !table.is_draining(node);
        let capped = |nodes: usize| nodes.min(table.default_replicas().into());
        Self {
            before: capped(table.nodes().filter(|n| accepts_replicas(n.id)).count()),
            after: capped(
                table
                    .nodes()
                    .filter(|n| n.id != id && accepts_replicas(n.id))
                    .count(),
            ),
            at_most: capped(table.nodes().count()),
        }
    }

    /// Returns whether the drain leaves a single replica where there were more, so that one disk
    /// failure would lose messages. Draining the last node is refused elsewhere.
    fn loses_redundancy(self) -> bool {
        self.before > 1 && self.after == 1
    }
}

/// Returns whether a node can be drained only with `force=true`.
pub(crate) fn drain_needs_force(table: &Table, id: NodeId) -> bool {
    ReplicaCounts::for_drain(table, id).loses_redundancy()
}

/// Starts moving all replicas and leaderships off a node. Responds immediately; `GET /api/cluster`
/// shows the progress.
pub(crate) async fn drain(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    drain_node(&node, &name, parameters.is_true("force")).await
}

/// Makes a drained node eligible for replicas and leaderships again.
pub(crate) async fn revive(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    Ok(Json(set_draining(&node, &name, false).await?))
}

/// RabbitMQ's route for removing a node's quorum queue replicas. Drains the node, so that it is not
/// assigned other replicas instead.
pub(crate) async fn shrink(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<StatusCode, Error> {
    let moved = drain_node(&node, &name, parameters.is_true("force")).await;
    moved.map(|_| StatusCode::NO_CONTENT)
}

/// RabbitMQ's route for adding quorum queue replicas to a node. Revives the node. The placement
/// ring selects the queues, so the request must match all of them.
pub(crate) async fn grow(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    for (key, all) in [
        ("vhost_pattern", ".*"),
        ("queue_pattern", ".*"),
        ("strategy", "all"),
    ] {
        let value = body.required_str(key)?;
        if value != all {
            return Err(Error::bad_request(format!(
                "{key} must be '{all}', not '{value}': the placement ring decides which queues have replicas on the node"
            )));
        }
    }
    let moved = set_draining(&node, &name, false).await;
    moved.map(|_| StatusCode::NO_CONTENT)
}

/// Waits until the routing table has marked recently failed nodes down. Other routes already show
/// them as down.
pub(crate) async fn wait_for_failure_detection(node: &Arc<Node>) {
    wait_for_failure_detection_of(node, |_| true).await;
}

/// Waits until every node selected by `filter` either responds or is marked down. Returns false on
/// timeout, when one of them is still listed as up but is unresponsive.
pub(crate) async fn wait_for_failure_detection_of(
    node: &Arc<Node>,
    filter: impl Fn(NodeId) -> bool,
) -> bool {
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    while Instant::now() < deadline {
        let reports = node.admin().processes(PEER_TIMEOUT).await;
        let is_settled = {
            let table = node.metadata().table().read();
            table
                .nodes()
                .filter(|member| filter(member.id))
                .all(|member| !member.up || reports.has_responded(member.id))
        };
        if is_settled {
            return true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    false
}

/// Drains a node. Without `force`, refuses if durable queues would be left with a single replica.
async fn drain_node(node: &Arc<Node>, name: &str, force: bool) -> Result<Json<Value>, Error> {
    wait_for_failure_detection(node).await;
    let replica_counts = {
        let table = node.metadata().table().read();
        let id = find_node(&table, name)?.id;
        let replica_counts = ReplicaCounts::for_drain(&table, id);
        if replica_counts.loses_redundancy() && !force {
            return Err(Error::bad_request(format!(
                "cannot drain node '{name}': durable queues would have one replica instead of {}, on {}, and would be lost if that node's disk failed; add or revive another node first, or, if '{name}' is leaving the cluster, force the drain (force=true)",
                replica_counts.before,
                takeover_nodes(&table, id).join(", "),
            )));
        }
        replica_counts
    };
    let mut response = set_draining(node, name, true).await?;
    let table = node.metadata().table().read();
    let id = find_node(&table, name)?.id;
    response["takes_over"] = json!(takeover_nodes(&table, id));
    response["copies"] = json!(replica_counts.after);
    response["copies_before"] = json!(replica_counts.before);
    response["copies_at_most"] = json!(replica_counts.at_most);
    response["kept"] = json!("durable queues and their messages, which move to the other nodes");
    response["lost_when_it_stops"] = json!(describe_lost_queues(&NodeShare::for_node(
        node, &table, id, None
    )));
    Ok(Json(response))
}

/// Returns the sorted names of the other nodes that can take over replicas.
fn takeover_nodes(table: &Table, id: NodeId) -> Vec<&str> {
    let others = table
        .nodes()
        .filter(|member| member.id != id && !table.is_draining(member.id));
    let mut names: Vec<&str> = others.map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    names
}

async fn set_draining(node: &Node, name: &str, draining: bool) -> Result<Value, Error> {
    let id = find_node(&node.metadata().table().read(), name)?.id;
    propose_change(node, Command::DrainNode { node: id, draining }).await?;
    let table = node.metadata().table().read();
    let mut response = json!({"name": name, "node": id.to_string()});
    add_share_fields(&mut response, node, &table, id, None);
    Ok(response)
}

/// Describes the queues that are lost when the node stops.
fn describe_lost_queues(share: &NodeShare) -> String {
    format!(
        "{} non-durable and {} exclusive queues and their messages, which are held in its memory; new non-durable queues are placed on other nodes, and exclusive queues on their connection's node",
        share.memory_queues, share.exclusive_queues
    )
}

/// Permanently removes a node that is down from the cluster.
pub(crate) async fn forget(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let deadline = Instant::now() + REMOVAL_TIMEOUT;
    wait_for_failure_detection(&node).await;
    let id = {
        let table = node.metadata().table().read();
        let member = find_node(&table, &name)?;
        if member.up {
            return Err(Error::bad_request(format!(
                "node '{name}' is up and would rejoin immediately; drain it, wait for the drain to finish, and stop its process first"
            )));
        }
        member.id
    };
    // A shard without a leader may still need this node, even if it has since been placed
    // elsewhere.
    let mut at_risk = node
        .placement()
        .shards_depending_on(id)
        .await
        .without_leader;
    at_risk.extend(shards_without_quorum(
        &node.metadata().table().read(),
        id,
        |_| true,
    ));
    let at_risk = at_risk.len();
    if at_risk > 0 && !parameters.is_true("force") {
        return Err(Error::bad_request(format!(
            "{at_risk} shards have no quorum without node '{name}', and their messages would be lost; restart this node or other nodes that are down first, or force the removal (force=true)"
        )));
    }
    propose_change(&node, Command::NodeForgotten { node: id }).await?;
    // The node counts towards the quorum until it loses its vote. An operator who assumed that it
    // was gone could stop one node too many.
    let has_vote = || {
        let members = node.metadata().status().members;
        members.iter().any(|member| member.node == id)
    };
    while has_vote() {
        if Instant::now() >= deadline {
            return Err(Error::unavailable(format!(
                "node '{name}' is forgotten but still counts towards the quorum, because the membership change is not committed yet; keep the other nodes running and keep its data until it is no longer a member"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Json(
        json!({"name": name, "node": id.to_string(), "forgotten": true, "shards_without_majority": at_risk}),
    ))
}

/// Returns the shards with a replica on node `id` whose other running replicas do not form a
/// majority.
///
/// The routing table lists a failed node as up until it is marked down, so `is_responsive` can
/// exclude such nodes.
pub(crate) fn shards_without_quorum(
    table: &Table,
    id: NodeId,
    is_responsive: impl Fn(NodeId) -> bool,
) -> impl Iterator<Item = ShardId> {
    let is_up = move |node: NodeId| table.node(node).is_some_and(|n| n.up) && is_responsive(node);
    let at_risk = move |replicas: &[NodeId]| {
        let others = replicas.iter().filter(|node| **node != id && is_up(**node));
        others.count() * 2 <= replicas.len()
    };
    let placed = table.placed_on(id);
    placed
        .filter(move |(_, placed)| at_risk(&placed.replicas))
        .map(|(shard, _)| shard)
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::Incarnation;
    use warren_model::command::{NodeUp, Placement};
    use warren_routing::ApplyOutput;

    /// Builds the routing table of a cluster with `nodes` nodes and the given replicas for each
    /// shard.
    fn table_with_placements<const N: usize>(nodes: u64, shards: [&[u64]; N]) -> Table {
        let up = |node| {
            Command::NodeUp(NodeUp {
                node: NodeId(node),
                name: node.to_string(),
                address: String::new(),
                amqp: String::new(),
                http: String::new(),
                incarnation: Incarnation(1),
            })
        };
        let placement = |(shard, replicas): (u16, &[u64])| Placement {
            shard: ShardId(shard),
            replicas: replicas.iter().copied().map(NodeId).collect(),
        };
        let mut commands = vec![Command::BootstrapCluster {
            cluster: 1,
            shards: u16::try_from(N).unwrap(),
        }];
        commands.extend((1..=nodes).map(up));
        commands.push(Command::PlaceShards {
            placements: (0..).zip(shards).map(placement).collect(),
        });
        let mut table = Table::new();
        table.apply(1, &commands, &mut ApplyOutput::default());
        table
    }

    #[test]
    fn drain_to_single_replica_loses_redundancy() {
        let drained = |nodes: u64, drained: &[u64]| {
            let mut table = table_with_placements(nodes, [&[1]]);
            let drain = |node: &u64| Command::DrainNode {
                node: NodeId(*node),
                draining: true,
            };
            let commands: Vec<Command> = drained.iter().map(drain).collect();
            table.apply(2, &commands, &mut ApplyOutput::default());
            let replica_counts = ReplicaCounts::for_drain(&table, NodeId(1));
            let counts = (
                replica_counts.before,
                replica_counts.after,
                replica_counts.at_most,
            );
            (counts, replica_counts.loses_redundancy())
        };
        assert_eq!(drained(5, &[]), ((3, 3, 3), false));
        assert_eq!(drained(3, &[]), ((3, 2, 3), false));
        assert_eq!(drained(3, &[2]), ((2, 1, 3), true));
        assert_eq!(drained(2, &[]), ((2, 1, 2), true));
        assert_eq!(
            drained(2, &[1]),
            ((1, 1, 2), false),
            "the node is already drained"
        );
        assert_eq!(
            drained(2, &[2]),
            ((1, 0, 2), false),
            "draining the last node is refused elsewhere"
        );
    }

    #[test]
    fn shards_losing_quorum_without_node_are_listed() {
        let at_risk = |table: &Table, id, dead| {
            let shards = shards_without_quorum(table, NodeId(id), |node| node != NodeId(dead));
            shards.map(|shard| shard.0).collect::<Vec<_>>()
        };
        // Node 3 is drained, so each shard has two replicas and needs both.
        let drained = table_with_placements(3, [&[1, 2], &[2, 1]]);
        assert_eq!(at_risk(&drained, 1, 0), [0, 1]);
        assert!(at_risk(&drained, 3, 0).is_empty());
        let five = table_with_placements(5, [&[1, 2, 3], &[2, 3, 4], &[3, 4, 5]]);
        assert!(at_risk(&five, 2, 0).is_empty());
        assert_eq!(at_risk(&five, 2, 4), [1], "node 4 has just failed");
        assert!(at_risk(&five, 1, 4).is_empty());
    }
}
