//! `GET /api/ring/preview/…`: predicts the moves that a drain, a revive or a rebalance would cause.
//! Nothing is changed.

use crate::api::cluster::{nodes, replicas};
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams};
use axum::Json;
use axum::extract::State;
use warren_api_types::ring::{DrainPreview, Move, MoveKind, MovePreview, ShareChange};
use warren_model::{NodeId, ShardId};
use warren_node::{Node, PlannedShard, ReplicaCounts, plan_drain};
use warren_routing::Table;

/// Previews a drain.
pub(crate) async fn drain(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<DrainPreview>, Error> {
    // Other routes already show a node as down before the routing table has marked it.
    node.admin().wait_for_failure_detection(|_| true).await;
    let table = node.metadata().table().read();
    let member = nodes::find_node(&table, &name)?;
    let before = current_placement(&node, &table);
    let refusal = table
        .check_drain(member)
        .err()
        .filter(|_| !table.is_draining(member.id));
    let after = match refusal {
        Some(_) => before.clone(),
        None => plan_drain(&table, member.id, true),
    };
    let (exclusive, non_durable) = table.count_node_local_queues(member.id);
    Ok(Json(DrainPreview {
        preview: preview(&table, &before, &after),
        refusal: refusal.map(|refusal| refusal.text),
        needs_force: ReplicaCounts::for_drain(&table, member.id).loses_redundancy(),
        queues_in_memory: exclusive + non_durable,
    }))
}

pub(crate) async fn revive(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<MovePreview>, Error> {
    let table = node.metadata().table().read();
    let after = plan_drain(&table, nodes::find_node(&table, &name)?.id, false);
    let before = current_placement(&node, &table);
    Ok(Json(preview(&table, &before, &after)))
}

pub(crate) async fn rebalance(State(node): NodeState) -> Json<MovePreview> {
    let moves = replicas::rebalance_moves(&node).await;
    let table = node.metadata().table().read();
    let before = current_placement(&node, &table);
    let mut after = before.clone();
    for (shard, to) in moves {
        if let Some(planned) = after.get_mut(usize::from(shard.0)) {
            planned.leader = Some(to);
        }
    }
    Json(preview(&table, &before, &after))
}

/// Returns the placement that the cluster is converging to, so that moves which are already in
/// progress are not attributed to the previewed action.
fn current_placement(node: &Node, table: &Table) -> Vec<PlannedShard> {
    let leaders = node.queue_leaders(table);
    let shards = leaders.preferred().zip((0..).map(ShardId));
    let current = shards.map(|(leader, shard)| PlannedShard {
        replicas: table
            .placement(shard)
            .map(|placed| placed.replicas.clone())
            .unwrap_or_default(),
        leader,
    });
    current.collect()
}

/// Lists the moves in the format of `GET /api/ring`, and each node's share before and after them.
fn preview(table: &Table, before: &[PlannedShard], after: &[PlannedShard]) -> MovePreview {
    let name = |id: Option<NodeId>| {
        id.and_then(|id| table.node(id))
            .map(|node| node.name.clone())
    };
    let mut moves = Vec::new();
    for ((old, new), shard) in before.iter().zip(after).zip(0..) {
        let mut add = |what, from, to| {
            moves.push(Move {
                shard,
                what,
                from: name(from),
                to: name(to),
            });
        };
        if old.leader != new.leader {
            add(MoveKind::Leadership, old.leader, new.leader);
        }
        for added in new.replicas.iter().filter(|id| !old.replicas.contains(id)) {
            add(MoveKind::Replica, None, Some(*added));
        }
        for removed in old.replicas.iter().filter(|id| !new.replicas.contains(id)) {
            add(MoveKind::Replica, Some(*removed), None);
        }
    }
    let mut members: Vec<_> = table.nodes().collect();
    members.sort_by_key(|member| &member.name);
    let shares = members.into_iter().map(|member| {
        let count = |is_counted: &dyn Fn(&&PlannedShard) -> bool| {
            [before, after].map(|shards| shards.iter().filter(is_counted).count())
        };
        ShareChange {
            name: member.name.clone(),
            leaders: count(&|shard| shard.leader == Some(member.id)),
            replicas: count(&|shard| shard.replicas.contains(&member.id)),
        }
    });
    let replica_counts = after.iter().map(|shard| shard.replicas.len());
    MovePreview {
        moves,
        nodes: shares.collect(),
        fewest_replicas: replica_counts.filter(|count| *count > 0).min(),
    }
}
