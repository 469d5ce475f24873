//! Derives the target placement of all shards from the routing table. Every node computes the same
//! plan from the same table, and the metadata leader records it.

use warren_model::{NodeId, ShardId, mutant};
use warren_placement::{Member, Ring, ShardDemand};
use warren_routing::Table;

/// The replicas of each shard in order of preference, indexed by shard.
pub(crate) type Plan = Vec<Vec<NodeId>>;

/// Builds the placement ring. Draining nodes are excluded, unless all nodes are draining.
pub(super) fn ring_of(table: &Table, is_draining: impl Fn(NodeId) -> bool) -> Ring {
    let is_eligible = |node: NodeId| !is_draining(node);
    let any = table.nodes().any(|n| is_eligible(n.id));
    let members = table.nodes().filter(|n| is_eligible(n.id) || !any);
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
    // During a rolling upgrade, old and new metadata leaders must agree on the placement.
    if table.ring_settings().is_none() || mutant!(LoadsUnbounded) {
        let unbounded = |shard| ring.first_members(shard, replicas(shard));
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
        let demands: Vec<ShardDemand<'_>> = shards.iter().map(demand).collect();
        for (shard, replicas) in shards.iter().zip(ring.plan(&demands)) {
            plan[usize::from(shard.0)] = replicas;
        }
    }
    plan
}
