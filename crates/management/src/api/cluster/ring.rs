//! Handlers that show the placement ring, which assigns each shard (a Raft group that stores many
//! durable queues) its replicas and preferred leader.

use crate::NodeState;
use crate::api::cluster::availability::{Availability, ShardAvailability, ShardState};
use crate::api::cluster::replicas;
use crate::server::extract::QueryParams;
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use warren_model::{NodeId, ShardId};
use warren_routing::Table;

/// Returns the ring's members and each shard's state, replicas and leader. Each shard's number of
/// queues is added on request.
pub(crate) async fn ring(State(node): NodeState, parameters: QueryParams) -> Json<Value> {
    let cluster = Availability::observe(&node).await;
    let name = |id: NodeId| cluster.name(id);
    let table = node.metadata().table().read();
    let shards = cluster.shards.iter().map(|shard| {
        let mut row = shard_json(&cluster, &table, shard);
        if parameters.is_true("queues") {
            row["queues"] = json!(table.queues_in(shard.id));
        }
        row
    });
    let leaders = cluster.shards.iter().map(|s| s.leader.and_then(name));
    let members = table.nodes().map(|member| {
        let profile = table.node_profile(member.id).cloned().unwrap_or_default();
        json!({
            "node": member.id.to_string(),
            "name": member.name,
            "address": member.address,
            "up": cluster.is_up(member.id),
            "incarnation": member.incarnation.0,
            "zone": profile.zone,
            "weight": profile.weight,
            "shards_owned": cluster.shards_led(member.id),
            "shards_placed": table.placed_on(member.id).count(),
        })
    });
    let overrides = replicas::leadership_overrides(&table)
        .filter(|(.., to)| cluster.is_up(*to))
        .map(|(shard, from, to)| move_json(&cluster, shard, "leadership", Some(from), Some(to)));
    Json(json!({
        "epoch": node.queue_leaders(&table).epoch(),
        "shards": cluster.shards.len(),
        "default_replicas": table.default_replicas(),
        "shards_per_node": table.ring_settings().map_or(0, |settings| settings.shards_per_node),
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

fn shard_json(cluster: &Availability, table: &Table, shard: &ShardAvailability) -> Value {
    let name = |id: NodeId| cluster.name(id);
    let replicas: Vec<_> = shard.replicas.iter().map(|id| name(*id)).collect();
    json!({
        "shard": shard.id.0,
        "state": shard.state.name(),
        "leader": shard.leader.and_then(name),
        "preferred_leader": shard.preferred.and_then(name),
        "replicas": (!replicas.is_empty()).then_some(replicas),
        "pinned_to": table.pinned_leader(shard.id).map(|node| &node.name),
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
