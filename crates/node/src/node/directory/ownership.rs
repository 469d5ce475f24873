//! The HTTP API's questions to a node beyond its table: who owns what.

use crate::node::directory::owners::RingAssignment;
use std::sync::Arc;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};

/// The owners of queues and shards in one epoch of the ring.
#[derive(Clone, Debug)]
pub struct LeaderDirectory {
    pub(crate) assignment: Arc<RingAssignment>,
    /// Leaders of the shards, by number.
    pub(crate) leaders: Vec<Option<NodeId>>,
}

impl LeaderDirectory {
    /// The epoch of the ring.
    pub fn epoch(&self) -> u64 {
        self.assignment.epoch
    }

    /// The cluster's number of shards; 0 while it is not founded.
    pub fn shards(&self) -> u16 {
        self.assignment.shards()
    }

    /// The leader of each shard, by number, as far as is known.
    pub fn shard_leaders(&self) -> impl Iterator<Item = Option<NodeId>> + '_ {
        self.leaders.iter().copied()
    }

    /// The node that should lead each shard, by number; none while no node that could is up.
    pub fn preferred(&self) -> impl Iterator<Item = Option<NodeId>> + '_ {
        (0..self.assignment.shards()).map(|shard| self.assignment.preferred_leader(ShardId(shard)))
    }

    /// The node that serves a place now, if one that is up does.
    pub fn leader_of(&self, location: QueueLocation) -> Option<NodeId> {
        match location {
            QueueLocation::Shard(shard) => {
                self.leaders.get(usize::from(shard.0)).copied().flatten()
            }
            QueueLocation::Node(node, incarnation) => self.assignment.node_if_up(node, incarnation),
        }
    }
}
