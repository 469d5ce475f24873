//! The HTTP API's questions to a node beyond its table: who owns what.

use crate::node::directory::owners::Owners;
use std::sync::Arc;
use warren_model::command::Place;
use warren_model::{NodeId, ShardId};

/// The owners of queues and shards in one epoch of the ring.
#[derive(Clone, Debug)]
pub struct Ownership {
    pub(crate) owners: Arc<Owners>,
    /// Leaders of the shards, by number.
    pub(crate) leaders: Vec<Option<NodeId>>,
}

impl Ownership {
    /// The epoch of the ring.
    pub fn epoch(&self) -> u64 {
        self.owners.epoch
    }

    /// The cluster's number of shards; 0 while it is not founded.
    pub fn shards(&self) -> u16 {
        self.owners.shards()
    }

    /// The leader of each shard, by number, as far as is known.
    pub fn of_shards(&self) -> impl Iterator<Item = Option<NodeId>> + '_ {
        self.leaders.iter().copied()
    }

    /// The node that should lead each shard, by number; none while no node that could is up.
    pub fn preferred(&self) -> impl Iterator<Item = Option<NodeId>> + '_ {
        (0..self.owners.shards()).map(|shard| self.owners.of_shard(ShardId(shard)))
    }

    /// The node that serves a place now, if one that is up does.
    pub fn of_place(&self, place: Place) -> Option<NodeId> {
        match place {
            Place::Shard(shard) => self.leaders.get(usize::from(shard.0)).copied().flatten(),
            Place::Node(node, incarnation) => self.owners.of_incarnation(node, incarnation),
        }
    }
}
