//! `GET /api/ring/what-if/{node}`: predicts the shard leaders after a running node fails, or after
//! a node that is down returns. Replica placement is assumed not to change.

use crate::api::cluster::nodes;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams};
use axum::Json;
use axum::extract::State;
use warren_api_types::ring::{NodeEvent, WhatIf};
use warren_model::{NodeId, ShardId};
use warren_node::preferred_leader_among;

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<WhatIf>, Error> {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let members = node.metadata().status().members;
    let voters: Vec<NodeId> = members.iter().filter(|m| m.voter).map(|m| m.node).collect();
    let table = node.metadata().table().read();
    let toggled = nodes::find_node(&table, &name)?.id;
    let is_up = |id: NodeId| reports.has_responded(id);
    let would_be_up = |id: NodeId| is_up(id) != (id == toggled);
    let has_majority =
        |group: &[NodeId]| group.iter().filter(|id| would_be_up(**id)).count() * 2 > group.len();
    let leaders = (0..node.queue_leaders(&table).shards())
        .map(ShardId)
        .map(|shard| {
            table
                .placement(shard)
                .filter(|placed| has_majority(&placed.replicas))?;
            let leader = preferred_leader_among(&table, shard, would_be_up)?;
            Some(table.node(leader)?.name.clone())
        });
    let (exclusive, non_durable) = table.count_node_local_queues(toggled);
    let (event, queues_lost) = match is_up(toggled) {
        true => (NodeEvent::Loss, exclusive + non_durable),
        false => (NodeEvent::Return, 0),
    };
    Ok(Json(WhatIf {
        node: name,
        event,
        leaders: leaders.collect(),
        cluster_has_majority: has_majority(&voters),
        queues_lost,
        connections_lost: reports
            .get(toggled)
            .map_or(0, |process| process.connections),
    }))
}
