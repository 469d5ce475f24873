//! Where a queue's replicas are, who leads them, and giving the leadership to another one.
//!
//! A durable queue lives in a shard, together with others; it is the shard that has replicas and a
//! leader, so that what is said and done here holds for all queues of the shard. Only the leader
//! tells each replica's index; other nodes ask it for their lags.

use crate::access::Access;
use crate::error::Error;
use crate::extract::{Body, Names};
use crate::{PEERS_DEADLINE, Shared, change, membership};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::command::Place;
use warren_model::{Command, NodeId, Outcome, ShardId};
use warren_node::Node;
use warren_routing::Table;

/// Within this a node has to lead what it was given, or the answer is that it does not yet. Shorter than a request may take.
const TAKE_OVER_DEADLINE: Duration = Duration::from_secs(12);

/// The shard of a queue that has replicas.
fn shard_of(table: &Table, vhost: &str, name: &str) -> Result<ShardId, Error> {
    let queue = table
        .queue(vhost, name)
        .ok_or_else(|| Error::not_found(format!("no queue '{name}' in vhost '{vhost}'")))?;
    match queue.place {
        Place::Shard(shard) => Ok(shard),
        Place::Node(..) => Err(Error::bad_request(format!(
            "queue '{name}' in vhost '{vhost}' is not durable or exclusive: it lives in the memory of one node and has no replicas"
        ))),
    }
}

/// The known state of a queue's replicas.
pub(crate) async fn status(
    State(node): Shared,
    Names((vhost, name)): Names<(String, String)>,
) -> Result<Json<Value>, Error> {
    let shard = shard_of(&node.metadata().table().read(), &vhost, &name)?;
    let lags = node.placement().lags(shard, PEERS_DEADLINE).await;
    let table = node.metadata().table().read();
    let mut answer = json!({"vhost": vhost, "name": name, "shard": shard.0, "asked": node.name()});
    answer["lags"] = json!(lags.unwrap_or_default());
    if let (Some(answer), Value::Object(more)) =
        (answer.as_object_mut(), of_shard(&node, &table, shard))
    {
        answer.extend(more);
    }
    Ok(Json(answer))
}

fn of_shard(node: &Node, table: &Table, shard: ShardId) -> Value {
    let ownership = node.ownership(table);
    let number = usize::from(shard.0);
    let leader = ownership.of_shards().nth(number).flatten();
    let preferred = ownership.preferred().nth(number).flatten();
    let named = |id: NodeId| table.node(id).map(|known| known.name.as_str());
    let own = node.shard_status(shard);
    let matched = |id: NodeId| {
        let replicas = own.iter().flat_map(|status| &status.replicas);
        let found = replicas.into_iter().find(|replica| replica.node == id);
        found.and_then(|replica| replica.matched)
    };
    let placed = table.placement(shard).map(|placed| &placed.replicas[..]);
    let replicas = placed.unwrap_or_default().iter().map(|id| {
        let known = table.node(*id);
        let is_up = known.is_some_and(|known| known.up);
        let state = match (leader == Some(*id), is_up) {
            (_, false) => "down",
            (true, true) => "leader",
            (false, true) => "follower",
        };
        json!({
            "node": named(*id),
            "state": state,
            "draining": table.is_draining(*id),
            "last_index": matched(*id),
        })
    });
    json!({
        "leader": leader.and_then(named),
        "preferred_leader": preferred.and_then(named),
        "replicas": replicas.collect::<Vec<_>>(),
        "term": own.as_ref().map(|own| own.term),
        "commit_index": own.as_ref().and_then(|own| own.committed),
        "changing": own.as_ref().map(|own| own.changing),
    })
}

/// Gives the leadership of a queue's shard to one of its replicas. Answers when that replica leads; if it does not in time, that is no success.
pub(crate) async fn transfer_leader(
    State(node): Shared,
    Names((vhost, name)): Names<(String, String)>,
    body: Body,
) -> Result<Json<Value>, Error> {
    let until = Instant::now() + TAKE_OVER_DEADLINE;
    let to = body.text("node")?;
    // One that has just died is up by the table for a while, and would be given what it cannot take.
    let is_named = |id| {
        let table = node.metadata().table().read();
        table.node(id).is_some_and(|known| known.name == to)
    };
    let answers = membership::await_word_of(&node, is_named).await;
    let (shard, id) = {
        let table = node.metadata().table().read();
        let shard = shard_of(&table, &vhost, &name)?;
        let replicas = table.placement(shard).map(|placed| &placed.replicas[..]);
        let named = |id: &&NodeId| table.node(**id).is_some_and(|known| known.name == to);
        let id = replicas.unwrap_or_default().iter().find(named);
        let id = *id.ok_or_else(|| {
            Error::bad_request(format!(
                "node '{to}' has no replica of queue '{name}' in vhost '{vhost}'"
            ))
        })?;
        if !table.node(id).is_some_and(|known| known.up) {
            return Err(Error::bad_request(format!("node '{to}' is down")));
        }
        if table.is_draining(id) {
            return Err(Error::bad_request(format!(
                "node '{to}' is drained and takes no leadership: revive it first"
            )));
        }
        (shard, id)
    };
    if !answers {
        return Err(Error::unavailable(format!(
            "node '{to}' does not answer: it is given nothing to lead"
        )));
    }
    if let Outcome::Retry = change(&node, Command::MoveShard { shard, to: id }).await? {
        return Err(Error::unavailable(format!(
            "node '{to}' has just gone down: it is given nothing to lead"
        )));
    }
    taken_over(&node, shard, id, until)
        .await
        .map_err(|why| Error::unavailable(format!("node '{to}' {why}")))?;
    let table = node.metadata().table().read();
    Ok(Json(of_shard(&node, &table, shard)))
}

/// Waits until a node leads a shard that it was given. The error says what has become of that instead.
async fn taken_over(
    node: &Node,
    shard: ShardId,
    to: NodeId,
    until: Instant,
) -> Result<(), &'static str> {
    loop {
        {
            let table = node.metadata().table().read();
            let ownership = node.ownership(&table);
            let number = usize::from(shard.0);
            if ownership.of_shards().nth(number) == Some(Some(to)) {
                return Ok(());
            }
            if !table.node(to).is_some_and(|known| known.up) {
                return Err("has gone down before it could lead the queue");
            }
            if ownership.preferred().nth(number) != Some(Some(to)) {
                return Err(
                    "is not to lead the queue any more: another decision was made meanwhile",
                );
            }
        }
        if Instant::now() >= until {
            return Err(
                "is to lead the queue and does not do so yet: it takes over once it has caught up, which the queue's status shows",
            );
        }
        tokio::time::sleep(membership::LOOK_AFTER).await;
    }
}

/// Shards that were given to another node than the ring puts first: to whom, and who would lead them at home, if that one could.
pub(crate) fn given(table: &Table) -> impl Iterator<Item = (ShardId, NodeId, NodeId)> + '_ {
    table.shard_overrides().filter_map(|(shard, to)| {
        let home = *table.placement(shard)?.replicas.first()?;
        let could = table.node(home).is_some_and(|known| known.up) && !table.is_draining(home);
        (home != to && could).then_some((shard, to, home))
    })
}

/// Lets the ring decide again who leads each shard: leaderships that were given to other nodes go home, if that node answers. Answers when that is decided, as RabbitMQ
/// does; each moves when its node has caught up.
pub(crate) async fn rebalance(
    State(node): Shared,
    Extension(access): Extension<Access>,
) -> Result<StatusCode, Error> {
    // One that has just died is up by the table for a while, and would be given what it cannot take.
    let observed = node.operators().processes(PEERS_DEADLINE).await;
    let home: Vec<(ShardId, NodeId)> = {
        let table = node.metadata().table().read();
        given(&table)
            .filter(|(_, _, home)| observed.has_answered(*home))
            .map(|(shard, _, home)| (shard, home))
            .collect()
    };
    tracing::info!(
        user = access.name,
        shards = home.len(),
        "leaderships are rebalanced"
    );
    for (shard, to) in home {
        // One whose node has just gone down stays where it is.
        change(&node, Command::MoveShard { shard, to }).await?;
    }
    Ok(StatusCode::NO_CONTENT)
}
