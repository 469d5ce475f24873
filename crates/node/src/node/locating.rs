//! The address that a message for a queue or a shard goes to now.

use super::Node;
use crate::node::directory::owners::{
    RingAssignment, WorkerAddress, worker_index_of_queue, worker_index_of_shard,
};
use crate::node::directory::ownership::LeaderDirectory;
use std::sync::Arc;
use warren_consensus::ShardStatus;
use warren_model::command::{DeclareQueue, QueueLocation};
use warren_model::{NodeId, QueueRef, ShardId};
use warren_routing::Table;

impl Node {
    /// Owners that belong to `table`.
    pub(crate) fn assignment(&self, table: &Table) -> Arc<RingAssignment> {
        match self.assignment.get() {
            Some(cache) => cache.get(table),
            None => Arc::new(RingAssignment::from_table(table)),
        }
    }

    pub(crate) fn current_assignment(&self) -> Arc<RingAssignment> {
        self.assignment(&self.metadata().table().read())
    }

    /// The lane that serves a queue now, as far as is known here.
    pub(crate) fn worker_for_queue(&self, queue: QueueRef) -> Option<WorkerAddress> {
        match queue.location {
            QueueLocation::Shard(shard) => self.worker_for_shard(shard),
            QueueLocation::Node(node, incarnation) => Some(WorkerAddress {
                node: self.current_assignment().node_if_up(node, incarnation)?,
                worker: worker_index_of_queue(queue.id),
            }),
        }
    }

    /// The lane that leads a shard.
    pub(crate) fn worker_for_shard(&self, shard: ShardId) -> Option<WorkerAddress> {
        Some(WorkerAddress {
            node: self.leaders.get(shard)?.node,
            worker: worker_index_of_shard(shard),
        })
    }

    /// Whether a shard has lost its leader, and can have no other until a node is back, while the
    /// cluster goes on.
    ///
    /// A placement says where replicas are to be, not where they are. So nothing is said of a shard
    /// whose leader is in reach: it may have a majority elsewhere.
    pub(crate) fn is_shard_unavailable(&self, shard: ShardId) -> bool {
        let linked = self.linked_peers();
        let is_reachable = |node: NodeId| node == self.id() || linked.contains(&node);
        if (self.leaders.get(shard)).is_some_and(|leader| is_reachable(leader.node)) {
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

    /// The owners of queues and shards by `table`, which the caller has locked for reading.
    pub fn queue_leaders(&self, table: &Table) -> LeaderDirectory {
        let assignment = self.assignment(table);
        let leaders = (0..assignment.shards())
            .map(|shard| self.leaders().get(ShardId(shard)).map(|l| l.node))
            .collect();
        LeaderDirectory {
            assignment,
            leaders,
        }
    }

    /// Where a queue lives if it is declared here and now, unless its connection's node keeps it;
    /// none while no node is up that could take it.
    pub fn locate_new_queue(&self, table: &Table, queue: &DeclareQueue) -> Option<QueueLocation> {
        self.assignment(table)
            .locate_new_queue(table, self.id(), queue)
    }

    /// The node that serves a place now.
    pub(crate) fn leader_of(
        &self,
        assignment: &RingAssignment,
        location: QueueLocation,
    ) -> Option<NodeId> {
        match location {
            QueueLocation::Shard(shard) => self.leaders().get(shard).map(|leader| leader.node),
            QueueLocation::Node(node, incarnation) => assignment.node_if_up(node, incarnation),
        }
    }

    /// The group of a shard as this node sees it; none if it has no replica.
    pub fn shard_status(&self, shard: ShardId) -> Option<ShardStatus> {
        self.shards().status(shard)
    }
}
