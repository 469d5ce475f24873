//! A snapshot of which node leads each queue and shard, for the HTTP API.

use crate::cluster::directory::assignment::RingAssignment;
use std::sync::Arc;
use warren_model::command::QueueLocation;
use warren_model::{NodeId, ShardId};

/// The leaders of queues and shards in one ring epoch.
#[derive(Clone, Debug)]
pub struct LeaderDirectory {
    pub(crate) assignment: Arc<RingAssignment>,
    /// The current leader of each shard, indexed by shard.
    pub(crate) leaders: Vec<Option<NodeId>>,
}

impl LeaderDirectory {
    /// Returns the ring epoch.
    pub fn epoch(&self) -> u64 {
        self.assignment.epoch
    }

    /// Returns the number of shards, which is 0 before the cluster is bootstrapped.
    pub fn shards(&self) -> u16 {
        self.assignment.shards()
    }

    /// Returns each shard's leader, if known, in shard order.
    pub fn shard_leaders(&self) -> impl Iterator<Item = Option<NodeId>> + '_ {
        self.leaders.iter().copied()
    }

    /// Returns each shard's preferred leader in shard order, or `None` where no eligible node is
    /// up.
    pub fn preferred(&self) -> impl Iterator<Item = Option<NodeId>> + '_ {
        (0..self.assignment.shards()).map(|shard| self.assignment.preferred_leader(ShardId(shard)))
    }

    /// Returns the node that currently serves the queues at `location`, if there is one.
    pub fn leader_of(&self, location: QueueLocation) -> Option<NodeId> {
        match location {
            QueueLocation::Shard(shard) => {
                self.leaders.get(usize::from(shard.0)).copied().flatten()
            }
            QueueLocation::Node(node, incarnation) => {
                self.assignment.node_if_alive(node, incarnation)
            }
        }
    }
}
