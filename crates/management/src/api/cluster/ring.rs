//! Handlers that show the placement ring, which assigns each shard (a Raft group that stores many
//! durable queues) its replicas and preferred leader.

use crate::NodeState;
use crate::api::cluster::availability::{Availability, ShardAvailability, ShardState};
use crate::api::cluster::replicas;
use crate::api::topology::queues;
use crate::server::extract::QueryParams;
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};
use warren_node::Node;

/// Returns the ring's members and each shard's state, replicas and leader. Counting each shard's
/// queues visits all queues, so it is done only on request.
pub(crate) async fn ring(State(node): NodeState, parameters: QueryParams) -> Json<Value> {
    let queue_counts = match parameters.is_true("queues") {
        true => Some(count_queues(&node).await),
        false => None,
    };
    let cluster = Availability::observe(&node).await;
    let name = |id: NodeId| cluster.name(id);
    let shards = cluster.shards.iter().map(|shard| {
        let mut row = shard_json(&cluster, shard);
        if let Some(counts) = &queue_counts {
            row["queues"] = json!(counts.get(&shard.id).unwrap_or(&0));
        }
        row
    });
    let leaders = cluster.shards.iter().map(|s| s.leader.and_then(name));
    let table = node.metadata().table().read();
    let members = table.nodes().map(|member| {
        json!({
            "node": member.id.to_string(),
            "name": member.name,
            "address": member.address,
            "up": cluster.is_up(member.id),
            "incarnation": member.incarnation.0,
            "shards_owned": cluster.shards_led(member.id),
        })
    });
    let overrides = replicas::leadership_overrides(&table)
        .filter(|(.., to)| cluster.is_up(*to))
        .map(|(shard, from, to)| move_json(&cluster, shard, "leadership", Some(from), Some(to)));
    Json(json!({
        "epoch": node.queue_leaders(&table).epoch(),
        "shards": cluster.shards.len(),
        "members": members.collect::<Vec<_>>(),
        "owners": leaders.collect::<Vec<_>>(),
        "placements": shards.collect::<Vec<_>>(),
        "moves": pending_moves(&cluster),
        "given": overrides.collect::<Vec<_>>(),
    }))
}

/// Returns the pending replica and leadership moves.
pub(crate) async fn plan(State(node): NodeState) -> Json<Value> {
    let cluster = Availability::observe(&node).await;
    let epoch = node.queue_leaders(&node.metadata().table().read()).epoch();
    Json(json!({"epoch": epoch, "moves": pending_moves(&cluster)}))
}

/// Counts the queues of each shard that has any.
async fn count_queues(node: &Node) -> BTreeMap<ShardId, u64> {
    let vhosts: Vec<String> = {
        let table = node.metadata().table().read();
        table.vhosts().map(str::to_owned).collect()
    };
    let mut counts = BTreeMap::new();
    for vhost in vhosts {
        queues::for_each(node, &vhost, |queue| {
            if let QueueLocation::Shard(shard) = queue.place {
                *counts.entry(shard).or_default() += 1;
            }
        })
        .await;
    }
    counts
}

fn shard_json(cluster: &Availability, shard: &ShardAvailability) -> Value {
    let name = |id: NodeId| cluster.name(id);
    let replicas: Vec<_> = shard.replicas.iter().map(|id| name(*id)).collect();
    json!({
        "shard": shard.id.0,
        "state": shard.state.name(),
        "leader": shard.leader.and_then(name),
        "preferred_leader": shard.preferred.and_then(name),
        "replicas": (!replicas.is_empty()).then_some(replicas),
        "lag": lag(cluster, shard),
    })
}

/// Returns the number of log entries that the slowest running replica lacks, or `None` if no leader
/// reports it.
fn lag(cluster: &Availability, shard: &ShardAvailability) -> Option<u64> {
    let lags = cluster.reports.get(shard.leader?)?.replica_lags.as_ref()?;
    let lags = lags.iter();
    let lags = lags.filter(|lag| lag.shard == shard.id.0 && cluster.is_up(NodeId(lag.node)));
    Some(lags.map(|lag| lag.entries).max().unwrap_or(0))
}

/// Lists the replica moves in progress, as reported by the shard leaders, and the leaderships that
/// will move to their preferred node once it has caught up. Nothing moves to a node that is down,
/// and no leadership moves in a shard without a quorum.
fn pending_moves(cluster: &Availability) -> Vec<Value> {
    let reports = cluster.reports.responses.iter();
    let replicas = reports.flat_map(|(_, report)| &report.replica_moves);
    let replicas = replicas.filter_map(|replica| {
        let node = NodeId(replica.node);
        let (from, to) = match replica.is_incoming {
            true if !cluster.is_up(node) => return None,
            true => (None, Some(node)),
            false => (Some(node), None),
        };
        let shard = ShardId(replica.shard);
        Some(move_json(cluster, shard, "replica", from, to))
    });
    let shards = cluster.shards.iter();
    let leaderships = shards
        .filter(|shard| shard.state != ShardState::NoQuorum)
        .filter(|shard| shard.preferred.is_some() && shard.leader != shard.preferred)
        .map(|shard| {
            move_json(
                cluster,
                shard.id,
                "leadership",
                shard.leader,
                shard.preferred,
            )
        });
    replicas.chain(leaderships).collect()
}

fn move_json(
    cluster: &Availability,
    shard: ShardId,
    kind: &str,
    from: Option<NodeId>,
    to: Option<NodeId>,
) -> Value {
    // A forgotten node has no name, so show its id.
    let name = |id: NodeId| {
        cluster
            .name(id)
            .map_or_else(|| id.to_string(), str::to_owned)
    };
    json!({"shard": shard.0, "what": kind, "from": from.map(name), "to": to.map(name)})
}
