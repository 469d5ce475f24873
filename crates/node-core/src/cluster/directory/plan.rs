//! Derives the target placement of all shards from the routing table. Every node computes the same
//! plan from the same table, and the metadata leader records it.

use warren_model::{NodeId, ShardId, mutant};
use warren_placement::{Member, Ring, ShardDemand};
use warren_routing::Table;

/// The replicas of each shard in order of preference, indexed by shard.
pub(crate) type Plan = Vec<Vec<NodeId>>;

/// Builds the placement ring. Draining and absent nodes are excluded, unless that leaves none.
pub(super) fn ring_of(table: &Table, is_draining: impl Fn(NodeId) -> bool) -> Ring {
    let rank = |node: NodeId| (is_draining(node), table.is_absent(node));
    let best = table.nodes().map(|n| rank(n.id)).min();
    let members = table.nodes().filter(|n| Some(rank(n.id)) == best);
    Ring::new(members.map(|n| {
        let profile = table.node_profile(n.id);
        Member {
            node: n.id,
            name: &n.name,
            up: n.up,
            zone: profile.and_then(|profile| profile.zone.as_deref()),
            weight: profile.map_or(1, |profile| profile.weight),
        }
    }))
}

/// Plans the placement of all shards on `ring`.
pub(super) fn plan_on(table: &Table, ring: &Ring) -> Plan {
    let replicas = |shard| usize::try_from(table.replica_count(shard)).unwrap_or(usize::MAX);
    let all = (0..table.shard_count()).map(ShardId);
    let unbounded = |shard| ring.first_members(shard, replicas(shard));
    if mutant!(LoadsUnbounded) {
        return all.map(unbounded).collect();
    }
    // During a rolling upgrade, old and new metadata leaders must agree on the placement.
    if table.ring_settings().is_none() {
        return all.map(unbounded).collect();
    }
    let demand = |shard: &ShardId| ShardDemand {
        shard: *shard,
        replicas: replicas(*shard),
        current: table
            .placement(*shard)
            .map_or(&[], |placed| &placed.replicas),
        pinned: table.pinned_leader(*shard).map(|node| node.id),
    };
    let mut plan = vec![Vec::new(); all.len()];
    for shards in table.pools().values() {
        let (waiting, movable): (Vec<_>, Vec<_>) = shards
            .iter()
            .map(demand)
            .partition(|demand| needs_absent_node(table, demand.current));
        for demand in waiting {
            plan[usize::from(demand.shard.0)] = demand.current.to_vec();
        }
        for (demand, mut replicas) in movable.iter().zip(ring.plan(&movable)) {
            // An absent node keeps the replicas that no other node can take.
            for node in demand.current {
                let is_kept = table.is_absent(*node) && !table.is_draining(*node);
                if is_kept && replicas.len() < demand.replicas && !replicas.contains(node) {
                    replicas.push(*node);
                }
            }
            plan[usize::from(demand.shard.0)] = replicas;
        }
    }
    plan
}

/// Returns whether a shard has a replica on an absent node and cannot move, because it has no
/// quorum. Its placement must keep showing where its data is.
fn needs_absent_node(table: &Table, replicas: &[NodeId]) -> bool {
    replicas.iter().any(|node| table.is_absent(*node)) && !has_majority_up(table, replicas)
}

/// Returns whether the table lists a majority of `replicas` as up.
pub fn has_majority_up(table: &Table, replicas: &[NodeId]) -> bool {
    let is_up = |node: &&NodeId| table.node(**node).is_some_and(|record| record.up);
    replicas.iter().filter(is_up).count() * 2 > replicas.len()
}
