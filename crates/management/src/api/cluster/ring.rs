//! Handlers that show the placement ring, which assigns each shard (a Raft group that stores many
//! durable queues) its replicas and preferred leader.

use crate::api::cluster::availability::Availability;
use crate::api::cluster::replicas;
use crate::server::extract::{NodeState, QueryParams};
use axum::Json;
use axum::extract::State;
use warren_api_types::ring::{
    self, Move, MoveKind, Placement, Plan, Ring, RingMember, ShardMember,
};
use warren_model::{NodeId, ShardId};
use warren_node::{LeaderDirectory, ShardHealth, ShardState, preferred_leader_among};
use warren_routing::Table;

/// Returns the ring's members and each shard's state, replicas and leader. Each shard's number of
/// queues is added on request.
pub(crate) async fn ring(State(node): NodeState, parameters: QueryParams) -> Json<Ring> {
    let cluster = Availability::observe(&node).await;
    let table = node.metadata().table().read();
    let directory = node.queue_leaders(&table);
    let preferred = preferred_leaders(&cluster, &table, &directory);
    let with_queues = parameters.is_true("queues");
    let shards = cluster.shards.iter().zip(&preferred);
    let placements: Vec<Placement> = shards
        .map(|(shard, preferred)| placement(&cluster, &table, shard, *preferred, with_queues))
        .collect();
    let members = table.nodes().map(|member| {
        let profile = table.node_profile(member.id).cloned().unwrap_or_default();
        RingMember {
            node: member.id.to_string(),
            name: member.name.clone(),
            address: member.address.clone(),
            up: cluster.is_up(member.id),
            incarnation: member.incarnation.0,
            zone: profile.zone,
            weight: profile.weight,
            shards_owned: cluster.shards_led(member.id),
            shards_placed: table.placed_on(member.id).count(),
        }
    });
    let overrides = replicas::leadership_overrides(&table)
        .filter(|(.., to)| cluster.is_up(*to))
        .map(|(shard, from, to)| {
            named_move(&cluster, shard, MoveKind::Leadership, Some(from), Some(to))
        });
    Json(Ring {
        epoch: directory.epoch(),
        shards: cluster.shards.len(),
        default_replicas: table.default_replicas(),
        shards_per_node: table
            .ring_settings()
            .map_or(0, |settings| settings.shards_per_node),
        members: members.collect(),
        owners: placements
            .iter()
            .map(|shard| shard.leader.clone())
            .collect(),
        placements,
        moves: pending_moves(&cluster, &preferred),
        given: overrides.collect(),
    })
}

/// Returns the pending replica and leadership moves.
pub(crate) async fn plan(State(node): NodeState) -> Json<Plan> {
    let cluster = Availability::observe(&node).await;
    let table = node.metadata().table().read();
    let directory = node.queue_leaders(&table);
    let moves = pending_moves(&cluster, &preferred_leaders(&cluster, &table, &directory));
    Json(Plan {
        epoch: directory.epoch(),
        moves,
    })
}

/// Returns the node that should lead each of the cluster's shards, if it is up. A node with a full
/// disk hands its shards over, and they stay with their next leaders until it has room.
fn preferred_leaders(
    cluster: &Availability,
    table: &Table,
    directory: &LeaderDirectory,
) -> Vec<Option<NodeId>> {
    let all: Vec<Option<NodeId>> = directory.preferred().collect();
    let may_lead = |node| cluster.is_up(node) && !cluster.is_passive(node);
    let of = |shard: &ShardHealth| {
        let placed = all.get(usize::from(shard.id.0)).copied().flatten()?;
        if !cluster.is_passive(placed) {
            return cluster.is_up(placed).then_some(placed);
        }
        let leader = shard.leader.filter(|leader| may_lead(*leader));
        let successor = || preferred_leader_among(table, shard.id, may_lead);
        leader.or_else(successor).or(shard.leader)
    };
    cluster.shards.iter().map(of).collect()
}

fn placement(
    cluster: &Availability,
    table: &Table,
    shard: &ShardHealth,
    preferred: Option<NodeId>,
    with_queues: bool,
) -> Placement {
    let name = |id: NodeId| cluster.name(id).map(str::to_owned);
    let placed: Vec<_> = shard.placed.iter().map(|id| name(*id)).collect();
    let members = shard.replicas.iter().map(|replica| ShardMember {
        node: cluster.name_or_id(replica.node),
        voter: replica.is_voter,
        state: replica.state.name().to_owned(),
    });
    Placement {
        shard: shard.id.0,
        state: match shard.state {
            ShardState::Running => ring::ShardState::Running,
            ShardState::Degraded => ring::ShardState::Degraded,
            ShardState::Unreachable => ring::ShardState::Unreachable,
            ShardState::NoLeader => ring::ShardState::NoLeader,
            ShardState::NoQuorum => ring::ShardState::NoQuorum,
        },
        lost: shard.loss.is_ok(),
        leader: shard.leader.and_then(name),
        preferred_leader: preferred.and_then(name),
        replicas: (!placed.is_empty()).then_some(placed),
        members: members.collect(),
        pinned_to: table.pinned_leader(shard.id).map(|node| node.name.clone()),
        lag: lag(cluster, shard),
        queues: with_queues.then(|| table.queues_in(shard.id)),
    }
}

/// Returns the number of log entries that the slowest running replica lacks, or `None` if no leader
/// reports it.
fn lag(cluster: &Availability, shard: &ShardHealth) -> Option<u64> {
    let lags = cluster.reports.get(shard.leader?)?.replica_lags.iter();
    let lags = lags.filter(|lag| lag.shard == shard.id.0 && cluster.is_up(NodeId(lag.node)));
    Some(lags.map(|lag| lag.entries).max().unwrap_or(0))
}

/// Lists the replica moves in progress, as reported by the shard leaders, and the leaderships that
/// will move to their preferred node once it has caught up. Nothing moves to a node that is down,
/// and no leadership moves in a shard without a quorum.
fn pending_moves(cluster: &Availability, preferred: &[Option<NodeId>]) -> Vec<Move> {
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
        Some(named_move(cluster, shard, MoveKind::Replica, from, to))
    });
    let shards = cluster.shards.iter().zip(preferred);
    let leaderships = shards
        .filter(|(shard, _)| !matches!(shard.state, ShardState::NoQuorum | ShardState::Unreachable))
        .filter(|(shard, preferred)| preferred.is_some() && shard.leader != **preferred)
        .map(|(shard, to)| named_move(cluster, shard.id, MoveKind::Leadership, shard.leader, *to));
    replicas.chain(leaderships).collect()
}

fn named_move(
    cluster: &Availability,
    shard: ShardId,
    what: MoveKind,
    from: Option<NodeId>,
    to: Option<NodeId>,
) -> Move {
    let name = |id: NodeId| cluster.name_or_id(id);
    Move {
        shard: shard.0,
        what,
        from: from.map(name),
        to: to.map(name),
    }
}
