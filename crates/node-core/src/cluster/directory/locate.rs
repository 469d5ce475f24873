//! Looks up the node and worker that currently serve a queue or a shard.

use crate::cluster::Cluster;
use crate::cluster::directory::assignment::{
    RingAssignment, WorkerAddress, slot_of_queue, slot_of_shard,
};
use crate::cluster::directory::leader_directory::LeaderDirectory;
use std::sync::Arc;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{NodeId, QueueRef, ShardId};
use warren_routing::{Locality, NodeRecord, Route, Table};

impl Cluster {
    /// Returns the ring assignment for this version of `table`.
    pub fn assignment(&self, table: &Table) -> Arc<RingAssignment> {
        match self.assignment.get() {
            Some(cache) => cache.get(table),
            None => Arc::new(RingAssignment::from_table(table)),
        }
    }

    pub fn current_assignment(&self) -> Arc<RingAssignment> {
        self.assignment(&self.metadata().table().read())
    }

    /// Returns the worker that currently serves a queue, as far as this node knows.
    pub fn worker_for_queue(&self, queue: QueueRef) -> Option<WorkerAddress> {
        match queue.location {
            QueueLocation::Shard(shard) => self.worker_for_shard(shard),
            QueueLocation::Node(node, incarnation) => Some(WorkerAddress {
                node: self.current_assignment().node_if_alive(node, incarnation)?,
                worker: slot_of_queue(queue.id),
            }),
        }
    }

    /// Returns the worker that leads a shard.
    pub fn worker_for_shard(&self, shard: ShardId) -> Option<WorkerAddress> {
        self.worker_and_term(shard).map(|(address, _)| address)
    }

    /// Like [`Self::worker_for_shard`], together with that leader's term.
    pub(crate) fn worker_and_term(&self, shard: ShardId) -> Option<(WorkerAddress, u64)> {
        let leader = self.leaders.get(shard)?;
        let address = WorkerAddress {
            node: leader.node,
            worker: slot_of_shard(shard),
        };
        Some((address, leader.term))
    }

    /// Returns whether a shard has lost its leader and cannot elect another until a node returns,
    /// while the cluster itself still has a majority.
    ///
    /// A placement lists where replicas should be, not where they are. A shard with a reachable
    /// leader may have a quorum on other nodes, so it is never reported as unavailable.
    pub fn is_shard_unavailable(&self, shard: ShardId) -> bool {
        let linked = self.linked_peers();
        let is_reachable = |node: NodeId| node == self.id() || linked.contains(&node);
        if self
            .leaders
            .get(shard)
            .is_some_and(|leader| is_reachable(leader.node))
        {
            return false;
        }
        let table = self.metadata().table().read();
        let has_majority = |nodes: &[NodeId]| {
            let is_up = |node: NodeId| table.node(node).is_some_and(|record| record.up);
            let available = nodes.iter().filter(|n| is_up(**n) || is_reachable(**n));
            2 * available.count() > nodes.len()
        };
        let all: Vec<NodeId> = table.nodes().map(|record| record.id).collect();
        let placed = table.placement(shard);
        has_majority(&all) && placed.is_some_and(|placed| !has_majority(&placed.replicas))
    }

    /// Returns the leaders of queues and shards for `table`, which the caller has locked for
    /// reading.
    pub fn queue_leaders(&self, table: &Table) -> LeaderDirectory {
        let assignment = self.assignment(table);
        let leaders = (0..assignment.shards())
            .map(ShardId)
            .map(|shard| (!table.is_retired(shard)).then_some(self.leaders().get(shard)?.node))
            .collect();
        LeaderDirectory {
            assignment,
            leaders,
        }
    }

    /// Returns the location that a queue would get if declared on this node now, unless it is
    /// pinned to its connection's node. Returns `None` while no eligible node is up.
    pub fn locate_new_queue(&self, table: &Table, queue: &DeclareQueue) -> Option<QueueLocation> {
        let is_led = |shard| {
            let leader = self.leaders.get(shard).and_then(|l| table.node(l.node));
            leader.is_some_and(|leader| leader.up)
        };
        let accepts_queues = |node: &NodeRecord| match node.id == self.id() {
            true => node.incarnation == self.incarnation() && !self.local.has_announced_stop(),
            false => self.queue_hosts.accepts_queues(node.id, node.incarnation),
        };
        self.assignment(table)
            .locate_new_queue(table, self.id(), queue, is_led, accepts_queues)
            .filter(|location| !self.is_previous_incarnation(*location))
    }

    /// Returns whether `location` is in the memory of this node's previous incarnation, which the
    /// table shows as alive until the restart has been committed.
    fn is_previous_incarnation(&self, location: QueueLocation) -> bool {
        matches!(location, QueueLocation::Node(node, incarnation)
            if node == self.id() && incarnation != self.incarnation())
    }

    /// Returns the test for the queues that this node currently serves.
    pub fn locality(self: &Arc<Self>) -> Locality {
        let cluster = self.clone();
        Locality::new(move |location| match location {
            QueueLocation::Node(node, _) => node == cluster.id(),
            QueueLocation::Shard(shard) => cluster
                .leaders
                .get(shard)
                .is_some_and(|leader| leader.node == cluster.id()),
        })
    }

    /// Creates a route for messages published on this node. Each `stream` number gets its own sequence
    /// of random choices.
    pub fn new_route(self: &Arc<Self>, stream: u64) -> Route {
        let seed = self.id().0 ^ self.incarnation().0.rotate_left(48) ^ stream;
        Route::from_origin(self.locality(), seed)
    }

    /// Returns the node that currently serves the queues at `location`.
    pub fn leader_of(
        &self,
        assignment: &RingAssignment,
        location: QueueLocation,
    ) -> Option<NodeId> {
        match location {
            QueueLocation::Shard(shard) => self.leaders().get(shard).map(|leader| leader.node),
            QueueLocation::Node(node, incarnation) => assignment.node_if_alive(node, incarnation),
        }
    }
}
