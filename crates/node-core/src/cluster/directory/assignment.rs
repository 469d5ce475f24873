//! Assignments derived from the placement ring: the preferred leaders of shards, and the worker for
//! each queue. The actual shard leaders are tracked in [`crate::cluster::directory::leaders`].

use crate::cluster::directory::plan::{Plan, plan_on, ring_of};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::ring::Pool;
use warren_model::{Incarnation, NodeId, QueueId, ShardId, mutant};
use warren_placement::Ring;
use warren_routing::Table;

/// Number of worker slots. Sessions address a node's queue workers by slot, because they do not know
/// how many workers it has. It must be equal on all nodes.
pub const SLOT_COUNT: u8 = 4;

/// Identifies a worker slot in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct WorkerAddress {
    pub node: NodeId,
    pub worker: u8,
}

/// Returns the worker slot of a shard's queues.
pub fn slot_of_shard(shard: ShardId) -> u8 {
    (shard.0 % u16::from(SLOT_COUNT)) as u8
}

/// Returns the worker slot of a non-replicated queue.
pub fn slot_of_queue(queue: QueueId) -> u8 {
    // Mix all bits: ids from one log entry differ in the low bits, and ids from different entries
    // in the high bits.
    (queue.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) as u8 % SLOT_COUNT
}

/// The ring, each shard's preferred leader, and the nodes that are alive, for one ring epoch.
#[derive(Debug)]
pub struct RingAssignment {
    pub(crate) epoch: u64,
    ring: Ring,
    /// The last plan, with the replica counts that it was made for. They are the only input of a
    /// plan that can change within an epoch.
    plan: Mutex<Option<(Vec<u32>, Arc<Plan>)>>,
    /// The shards of each pool that accept new queues.
    pub(super) pools: BTreeMap<Pool, Vec<ShardId>>,
    pub(super) preferred_leaders: Vec<Option<NodeId>>,
    alive: Vec<(NodeId, Incarnation)>,
}

impl RingAssignment {
    pub fn from_table(table: &Table) -> Self {
        let ring = ring_of(table, |node| table.is_draining(node));
        let shards = table.cluster().map_or(0, |(_, shards)| shards);
        let alive: Vec<_> = table
            .nodes()
            .filter(|n| n.is_alive())
            .map(|n| (n.id, n.incarnation))
            .collect();
        let preferred_leaders = (0..shards)
            .map(ShardId)
            .map(|shard| preferred_leader(table, shard))
            .collect();
        // A shard that was just added takes queues only once it has a placement.
        let mut pools = table.pools();
        let is_placed = |shard: &ShardId| table.placement(*shard).is_some();
        for shards in pools.values_mut().filter(|all| all.iter().any(is_placed)) {
            shards.retain(is_placed);
        }
        Self {
            epoch: table.epoch(),
            ring,
            plan: Mutex::default(),
            pools,
            preferred_leaders,
            alive,
        }
    }

    /// Returns the placement that the ring requires for `table`, which must be of this epoch. The
    /// recorded placement follows later.
    pub fn plan(&self, table: &Table) -> Arc<Plan> {
        let shards = (0..self.shards()).map(ShardId);
        let counts: Vec<u32> = shards.map(|shard| table.replica_count(shard)).collect();
        let mut cached = self.plan.lock();
        cached.take_if(|(planned_for, _)| *planned_for != counts);
        let (_, plan) = cached.get_or_insert_with(|| (counts, plan_on(table, &self.ring).into()));
        plan.clone()
    }

    pub fn shards(&self) -> u16 {
        self.preferred_leaders.len() as u16
    }

    /// Returns a shard's preferred leader.
    pub(crate) fn preferred_leader(&self, shard: ShardId) -> Option<NodeId> {
        self.preferred_leaders
            .get(usize::from(shard.0))
            .copied()
            .flatten()
    }

    pub(crate) fn incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.alive.iter().find(|(n, _)| *n == node).map(|(_, i)| *i)
    }

    /// Returns `node` if it is up or silent with this incarnation.
    pub fn node_if_alive(&self, node: NodeId, incarnation: Incarnation) -> Option<NodeId> {
        (self.incarnation(node) == Some(incarnation)).then_some(node)
    }
}

/// The placement of a shard once all moves have finished.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PlannedShard {
    /// The nodes that hold replicas.
    pub replicas: Vec<NodeId>,
    /// The preferred leader, if a replica is up.
    pub leader: Option<NodeId>,
}

/// Predicts the placement of each shard after `node` is drained, or revived if `draining` is false.
pub fn plan_drain(table: &Table, node: NodeId, draining: bool) -> Vec<PlannedShard> {
    let is_draining = |id| {
        if id == node {
            draining
        } else {
            table.is_draining(id)
        }
    };
    let is_up = |id| table.node(id).is_some_and(|record| record.up);
    let planned = |(replicas, shard): (Vec<NodeId>, u16)| {
        let leader = choose_leader(table, ShardId(shard), &replicas, is_up, is_draining);
        PlannedShard { replicas, leader }
    };
    let plan = plan_on(table, &ring_of(table, is_draining));
    plan.into_iter().zip(0..).map(planned).collect()
}

/// Returns the preferred leader of a placed shard.
///
/// Among the replicas that are up and not draining, this is the one that an operator pinned or
/// transferred the shard to, or else the first. If all are draining, it is the first replica that is
/// up. A node without a replica is never chosen, even if an operator selected it.
pub fn preferred_leader(table: &Table, shard: ShardId) -> Option<NodeId> {
    let is_up = |node| table.node(node).is_some_and(|record| record.up);
    preferred_leader_among(table, shard, is_up)
}

/// Returns a shard's preferred leader, using `up` instead of the routing table to decide which
/// nodes are up.
pub fn preferred_leader_among(
    table: &Table,
    shard: ShardId,
    up: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let replicas = &table.placement(shard)?.replicas;
    choose_leader(table, shard, replicas, up, |node| table.is_draining(node))
}

fn choose_leader(
    table: &Table,
    shard: ShardId,
    replicas: &[NodeId],
    up: impl Fn(NodeId) -> bool,
    is_draining: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let is_up = |node: &NodeId| up(*node);
    let is_eligible = |node: &NodeId| is_up(node) && !is_draining(*node);
    let mut pinned = table.pinned_leader(shard);
    if mutant!(PinsIgnored) {
        pinned = None;
    }
    pinned
        .map(|node| node.id)
        .or_else(|| table.shard_override(shard))
        .filter(|node| replicas.contains(node) && is_eligible(node))
        .or_else(|| replicas.iter().copied().find(is_eligible))
        .or_else(|| replicas.iter().copied().find(is_up))
}

/// Caches the assignment of the most recently requested ring epoch.
#[derive(Debug)]
pub struct AssignmentCache(parking_lot::RwLock<Arc<RingAssignment>>);

impl AssignmentCache {
    pub fn new(table: &Table) -> Self {
        Self(parking_lot::RwLock::new(Arc::new(
            RingAssignment::from_table(table),
        )))
    }

    /// Returns the assignment for `table`, which the caller has locked for reading.
    pub(crate) fn get(&self, table: &Table) -> Arc<RingAssignment> {
        let current = self.0.read();
        if current.epoch == table.epoch() && (current.shards() > 0 || table.cluster().is_none()) {
            return current.clone();
        }
        drop(current);
        let fresh = Arc::new(RingAssignment::from_table(table));
        *self.0.write() = fresh.clone();
        fresh
    }
}
