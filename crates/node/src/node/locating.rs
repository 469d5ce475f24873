//! The address that a message for a queue or a shard goes to now.

use super::Node;
use crate::node::directory::owners::{Address, Owners, lane_of, lane_of_shard};
use crate::node::directory::ownership::Ownership;
use std::sync::Arc;
use warren_consensus::ShardStatus;
use warren_model::command::{DeclareQueue, Place};
use warren_model::{NodeId, QueueRef, ShardId};
use warren_routing::Table;

impl Node {
    /// Owners that belong to `table`.
    pub(crate) fn owners(&self, table: &Table) -> Arc<Owners> {
        match self.owners.get() {
            Some(owners) => owners.get(table),
            None => Arc::new(Owners::of(table)),
        }
    }

    pub(crate) fn current_owners(&self) -> Arc<Owners> {
        self.owners(&self.metadata().table().read())
    }

    /// The lane that serves a queue now, as far as is known here.
    pub(crate) fn owner_of(&self, queue: QueueRef) -> Option<Address> {
        match queue.place {
            Place::Shard(shard) => self.address_of_shard(shard),
            Place::Node(node, incarnation) => Some(Address {
                node: self.current_owners().of_incarnation(node, incarnation)?,
                lane: lane_of(queue.id),
            }),
        }
    }

    /// The lane that leads a shard.
    pub(crate) fn address_of_shard(&self, shard: ShardId) -> Option<Address> {
        Some(Address {
            node: self.leaders.get(shard)?.node,
            lane: lane_of_shard(shard),
        })
    }

    /// Whether a shard has lost its leader, and can have no other until a node is back, while the
    /// cluster goes on.
    ///
    /// A placement says where replicas are to be, not where they are. So nothing is said of a shard
    /// whose leader is in reach: it may have a majority elsewhere.
    pub(crate) fn is_stranded(&self, shard: ShardId) -> bool {
        let linked = self.linked();
        let is_in_reach = |node: NodeId| node == self.id() || linked.contains(&node);
        if (self.leaders.get(shard)).is_some_and(|leader| is_in_reach(leader.node)) {
            return false;
        }
        let table = self.metadata().table().read();
        let most_are_there = |nodes: &[NodeId]| {
            let is_up = |node: NodeId| table.node(node).is_some_and(|known| known.up);
            let there = nodes.iter().filter(|n| is_up(**n) || is_in_reach(**n));
            2 * there.count() > nodes.len()
        };
        let all: Vec<NodeId> = table.nodes().map(|known| known.id).collect();
        let placed = table.placement(shard);
        most_are_there(&all) && placed.is_some_and(|placed| !most_are_there(&placed.replicas))
    }

    /// The owners of queues and shards by `table`, which the caller has locked for reading.
    pub fn ownership(&self, table: &Table) -> Ownership {
        let owners = self.owners(table);
        let leaders = (0..owners.shards())
            .map(|shard| self.leaders().get(ShardId(shard)).map(|l| l.node))
            .collect();
        Ownership { owners, leaders }
    }

    /// Where a queue lives if it is declared here and now, unless its connection's node keeps it;
    /// none while no node is up that could take it.
    pub fn place_of_new(&self, table: &Table, queue: &DeclareQueue) -> Option<Place> {
        self.owners(table).place_of_new(table, self.id(), queue)
    }

    /// The node that serves a place now.
    pub(crate) fn serving(&self, owners: &Owners, place: Place) -> Option<NodeId> {
        match place {
            Place::Shard(shard) => self.leaders().get(shard).map(|leader| leader.node),
            Place::Node(node, incarnation) => owners.of_incarnation(node, incarnation),
        }
    }

    /// The group of a shard as this node sees it; none if it has no replica.
    pub fn shard_status(&self, shard: ShardId) -> Option<ShardStatus> {
        self.shards().status(shard)
    }
}
