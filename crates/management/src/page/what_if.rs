//! `GET /api/ring/what-if/{node}`: the leaders that shards would settle on after the loss of a node
//! that is up, or the return of one that is down. Replicas stay where they are in both cases.

use crate::error::Error;
use crate::extract::Names;
use crate::{PEERS_DEADLINE, Shared, nodes};
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use warren_model::{NodeId, ShardId};
use warren_node::leader_among;

pub(crate) async fn get(
    State(node): Shared,
    Names(name): Names<String>,
) -> Result<Json<Value>, Error> {
    let observed = node.operators().processes(PEERS_DEADLINE).await;
    let members = node.metadata().status().members;
    let voters: Vec<NodeId> = members.iter().filter(|m| m.voter).map(|m| m.node).collect();
    let table = node.metadata().table().read();
    let turned = nodes::named(&table, &name)?.id;
    let is_up = |id: NodeId| table.node(id).is_some_and(|n| n.up) && observed.has_answered(id);
    let would_be_up = |id: NodeId| is_up(id) != (id == turned);
    let has_majority =
        |of: &[NodeId]| of.iter().filter(|id| would_be_up(**id)).count() * 2 > of.len();
    let leaders = (0..node.ownership(&table).shards())
        .map(ShardId)
        .map(|shard| {
            table
                .placement(shard)
                .filter(|placed| has_majority(&placed.replicas))?;
            Some(&table.node(leader_among(&table, shard, would_be_up)?)?.name)
        });
    let (exclusive, non_durable) = table.queues_ending_with(turned);
    Ok(Json(json!({
        "node": name,
        "event": if is_up(turned) { "loss" } else { "return" },
        "leaders": leaders.collect::<Vec<_>>(),
        "cluster_has_majority": has_majority(&voters),
        "queues_lost": if is_up(turned) { exclusive + non_durable } else { 0 },
        "connections_lost": observed.of(turned).map_or(0, |process| process.connections),
    })))
}
