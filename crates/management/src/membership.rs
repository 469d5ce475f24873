//! Nodes that leave, for a while or for good: drain, revive, forget.
//!
//! A drained node stays up and serves its connections, but nothing is placed on it, and the
//! replicas and leaderships that it has go to the other nodes, at the pace at which those take
//! them. Queues that cannot move, because they live in the node's memory, are counted in the
//! answers: they go when the node stops. A node is forgotten when it is down, so that it cannot
//! come back by itself in the same moment.

use crate::error::Error;
use crate::extract::{Body, Names, Parameters};
use crate::nodes::named;
use crate::{CHANGE_DEADLINE, PEERS_DEADLINE, Shared, change};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{Command, NodeId, ShardId};
use warren_node::{Node, REPLICAS};
use warren_routing::Table;

/// How often the table is looked at for nodes that have died, or lead by now.
pub(crate) const LOOK_AFTER: Duration = Duration::from_millis(50);

/// Within this a forgotten node has lost its vote, or the answer is that it has it still. Shorter than a request may take.
const REMOVAL_DEADLINE: Duration = Duration::from_secs(12);

/// A node's share of the cluster: to move, moved, or immovable.
pub(crate) struct NodeShare {
    /// Shards that are to have a replica on it.
    placed: usize,
    /// Shards that it leads.
    led: usize,
    /// Shards of which it has a replica now, by its own word; none if it did not say.
    replicas: Option<u64>,
    exclusive_queues: usize,
    memory_queues: usize,
}

impl NodeShare {
    fn of(node: &Node, table: &Table, id: NodeId, replicas: Option<u64>) -> Self {
        let ownership = node.ownership(table);
        let led = ownership.of_shards().filter(|leader| *leader == Some(id));
        let (exclusive_queues, memory_queues) = table.queues_ending_with(id);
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

    /// The share as fields of the member's entry.
    fn described(&self, draining: bool) -> Value {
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

/// Adds its share to a member's entry. It has so many `replicas` by its own word.
pub(crate) fn add(
    entry: &mut Value,
    node: &Node,
    table: &Table,
    id: NodeId,
    replicas: Option<u64>,
) {
    let share = NodeShare::of(node, table, id, replicas).described(table.is_draining(id));
    if let (Some(entry), Value::Object(more)) = (entry.as_object_mut(), share) {
        entry.extend(more);
    }
}

/// How many copies durable queues have that ask for no number of their own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Copies {
    before: usize,
    /// Once the node is drained.
    after: usize,
    /// If no node were drained.
    at_most: usize,
}

impl Copies {
    fn without(table: &Table, id: NodeId) -> Self {
        let takes = |node: NodeId| !table.is_draining(node);
        let of = |nodes: usize| nodes.min(REPLICAS);
        Self {
            before: of(table.nodes().filter(|n| takes(n.id)).count()),
            after: of(table.nodes().filter(|n| n.id != id && takes(n.id)).count()),
            at_most: of(table.nodes().count()),
        }
    }

    /// Whether the next disk that fails would take messages along, and would not have before. That no other node is left at all is refused anyway.
    fn are_too_few(self) -> bool {
        self.before > 1 && self.after == 1
    }
}

/// Empties a node of replicas and leaderships. Answers at once; `GET /api/cluster` shows how far it is.
pub(crate) async fn drain(
    State(node): Shared,
    Names(name): Names<String>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    emptied(&node, &name, parameters.is_true("force")).await
}

/// Gives a drained node its share again.
pub(crate) async fn revive(
    State(node): Shared,
    Names(name): Names<String>,
) -> Result<Json<Value>, Error> {
    Ok(Json(set_draining(&node, &name, false).await?))
}

/// RabbitMQ's way to let a node have no replicas of quorum queues any more: it is drained, so that it does not get other ones instead.
pub(crate) async fn shrink(
    State(node): Shared,
    Names(name): Names<String>,
    parameters: Parameters,
) -> Result<StatusCode, Error> {
    let moved = emptied(&node, &name, parameters.is_true("force")).await;
    moved.map(|_| StatusCode::NO_CONTENT)
}

/// RabbitMQ's way to let a node have replicas of quorum queues: a drained one gets its share again. Which queues these are is the ring's to say, and not the request's.
pub(crate) async fn grow(
    State(node): Shared,
    Names(name): Names<String>,
    body: Body,
) -> Result<StatusCode, Error> {
    for (key, all) in [
        ("vhost_pattern", ".*"),
        ("queue_pattern", ".*"),
        ("strategy", "all"),
    ] {
        let given = body.text(key)?;
        if given != all {
            return Err(Error::bad_request(format!(
                "{key} must be '{all}', not '{given}': the ring decides which queues have replicas on the node"
            )));
        }
    }
    let moved = set_draining(&node, &name, false).await;
    moved.map(|_| StatusCode::NO_CONTENT)
}

/// Waits until the table says of nodes that have just died that they are down, as everybody else shows them already.
pub(crate) async fn await_word(node: &Arc<Node>) {
    await_word_of(node, |_| true).await;
}

/// The same of some nodes. False if it takes too long: one of them is up by the table, and does not answer.
pub(crate) async fn await_word_of(node: &Arc<Node>, concerned: impl Fn(NodeId) -> bool) -> bool {
    let until = Instant::now() + CHANGE_DEADLINE;
    while Instant::now() < until {
        let observed = node.operators().processes(PEERS_DEADLINE).await;
        let is_final = {
            let table = node.metadata().table().read();
            table
                .nodes()
                .filter(|member| concerned(member.id))
                .all(|member| !member.up || observed.has_answered(member.id))
        };
        if is_final {
            return true;
        }
        tokio::time::sleep(LOOK_AFTER).await;
    }
    false
}

/// Drains a node. Unless `force` is given, not if durable queues would be left with one copy.
async fn emptied(node: &Arc<Node>, name: &str, force: bool) -> Result<Json<Value>, Error> {
    await_word(node).await;
    let copies = {
        let table = node.metadata().table().read();
        let id = named(&table, name)?.id;
        let copies = Copies::without(&table, id);
        if copies.are_too_few() && !force {
            return Err(Error::bad_request(format!(
                "node '{name}' is not drained: durable queues would have one copy left instead of {}, on {}, and be lost with that node's disk; add or revive another node first, or, if '{name}' is to leave the cluster, drain it by force (force=true)",
                copies.before,
                takers(&table, id).join(", "),
            )));
        }
        copies
    };
    let mut answer = set_draining(node, name, true).await?;
    let table = node.metadata().table().read();
    let id = named(&table, name)?.id;
    answer["takes_over"] = json!(takers(&table, id));
    answer["copies"] = json!(copies.after);
    answer["copies_before"] = json!(copies.before);
    answer["copies_at_most"] = json!(copies.at_most);
    answer["kept"] =
        json!("durable queues, with all that is in them: they move to the other nodes");
    answer["lost_when_it_stops"] = json!(lost(&NodeShare::of(node, &table, id, None)));
    Ok(Json(answer))
}

/// The other nodes that take their share, by name.
fn takers(table: &Table, id: NodeId) -> Vec<&str> {
    let others = table
        .nodes()
        .filter(|member| member.id != id && !table.is_draining(member.id));
    let mut names: Vec<&str> = others.map(|member| member.name.as_str()).collect();
    names.sort_unstable();
    names
}

async fn set_draining(node: &Node, name: &str, draining: bool) -> Result<Value, Error> {
    let id = named(&node.metadata().table().read(), name)?.id;
    change(node, Command::DrainNode { node: id, draining }).await?;
    let table = node.metadata().table().read();
    let mut answer = json!({"name": name, "node": id.to_string()});
    add(&mut answer, node, &table, id, None);
    Ok(answer)
}

/// The queues that are lost when the node stops.
fn lost(share: &NodeShare) -> String {
    format!(
        "{} non-durable and {} exclusive queues, with all that is in them, which live in its memory; new ones are declared on the other nodes, exclusive ones with their connection",
        share.memory_queues, share.exclusive_queues
    )
}

/// Takes a node that is down out of the cluster for good.
pub(crate) async fn forget(
    State(node): Shared,
    Names(name): Names<String>,
    parameters: Parameters,
) -> Result<Json<Value>, Error> {
    let until = Instant::now() + REMOVAL_DEADLINE;
    await_word(&node).await;
    let id = {
        let table = node.metadata().table().read();
        let known = named(&table, &name)?;
        if known.up {
            return Err(Error::bad_request(format!(
                "node '{name}' is up and would join again at once: drain it, wait until it is drained, and stop its process first"
            )));
        }
        known.id
    };
    // One that nobody leads may need it although it is placed elsewhere by now.
    let mut at_risk = node.placement().shards_in_need_of(id).await.without_leader;
    at_risk.extend(without_majority(
        &node.metadata().table().read(),
        id,
        |_| true,
    ));
    let at_risk = at_risk.len();
    if at_risk > 0 && !parameters.is_true("force") {
        return Err(Error::bad_request(format!(
            "{at_risk} shards have no majority up without node '{name}': what is in them is lost without the node; bring it, or other nodes that are down, back first, or forget it by force (force=true)"
        )));
    }
    change(&node, Command::NodeForgotten { node: id }).await?;
    // Until it has lost its vote, it counts for the majority: who believed that it is gone could stop one node too many.
    let has_vote = || {
        let members = node.metadata().status().members;
        members.iter().any(|member| member.node == id)
    };
    while has_vote() {
        if Instant::now() >= until {
            return Err(Error::unavailable(format!(
                "node '{name}' is forgotten, and still counts for the majority, since the other nodes have not agreed yet; stop none of them and keep its data until it is no member any more"
            )));
        }
        tokio::time::sleep(LOOK_AFTER).await;
    }
    Ok(Json(
        json!({"name": name, "node": id.to_string(), "forgotten": true, "shards_without_majority": at_risk}),
    ))
}

/// Shards with a replica on the node of which the other replicas that are up are no majority. Of one that has just died the table says for a while that it is up;
/// `answers` may know better.
pub(crate) fn without_majority(
    table: &Table,
    id: NodeId,
    answers: impl Fn(NodeId) -> bool,
) -> impl Iterator<Item = ShardId> {
    let is_up = move |node: NodeId| table.node(node).is_some_and(|n| n.up) && answers(node);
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
    use warren_routing::Applied;

    /// A cluster of so many nodes, its shards on these.
    fn placed<const N: usize>(nodes: u64, shards: [&[u64]; N]) -> Table {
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
        let mut commands = vec![Command::FoundCluster {
            cluster: 1,
            shards: u16::try_from(N).unwrap(),
        }];
        commands.extend((1..=nodes).map(up));
        commands.push(Command::PlaceShards {
            placements: (0..).zip(shards).map(placement).collect(),
        });
        let mut table = Table::new();
        table.apply(1, &commands, &mut Applied::default());
        table
    }

    #[test]
    fn queues_keep_two_copies_where_they_had_them() {
        let drained = |nodes: u64, drained: &[u64]| {
            let mut table = placed(nodes, [&[1]]);
            let drain = |node: &u64| Command::DrainNode {
                node: NodeId(*node),
                draining: true,
            };
            let commands: Vec<Command> = drained.iter().map(drain).collect();
            table.apply(2, &commands, &mut Applied::default());
            let copies = Copies::without(&table, NodeId(1));
            let counts = (copies.before, copies.after, copies.at_most);
            (counts, copies.are_too_few())
        };
        assert_eq!(drained(5, &[]), ((3, 3, 3), false));
        assert_eq!(drained(3, &[]), ((3, 2, 3), false));
        assert_eq!(drained(3, &[2]), ((2, 1, 3), true));
        assert_eq!(drained(2, &[]), ((2, 1, 2), true));
        assert_eq!(
            drained(2, &[1]),
            ((1, 1, 2), false),
            "it is drained already"
        );
        assert_eq!(
            drained(2, &[2]),
            ((1, 0, 2), false),
            "refused for another reason"
        );
    }

    #[test]
    fn shards_that_need_a_node_are_found() {
        let at_risk = |table: &Table, id, dead| {
            let shards = without_majority(table, NodeId(id), |node| node != NodeId(dead));
            shards.map(|shard| shard.0).collect::<Vec<_>>()
        };
        // Node 3 is drained: the others have two replicas of each shard, and none to spare.
        let drained = placed(3, [&[1, 2], &[2, 1]]);
        assert_eq!(at_risk(&drained, 1, 0), [0, 1]);
        assert!(at_risk(&drained, 3, 0).is_empty());
        let five = placed(5, [&[1, 2, 3], &[2, 3, 4], &[3, 4, 5]]);
        assert!(at_risk(&five, 2, 0).is_empty());
        assert_eq!(at_risk(&five, 2, 4), [1], "4 has just died");
        assert!(at_risk(&five, 1, 4).is_empty());
    }
}
