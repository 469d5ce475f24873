//! Decides which shards a set of full disks blocks.
//!
//! A full disk is no worse than a dead node: a shard takes messages while a majority of its replicas is
//! reachable and has room. The full node is then *passive*. It hands its leaderships over, and refuses
//! the entries that the others can commit without it.
//!
//! A replica also has no room if the backlog that it lacks does not fit, even without an alarm.
//!
//! Operators set a high disk limit at run time in order to stop all publishers, so such a limit blocks
//! every shard.

use crate::NodeResources;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::{NodeId, ShardId};

/// The shards that take no messages for lack of disk space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum BlockedShards {
    /// Every shard has a majority with room.
    #[default]
    None,
    /// These shards have none.
    Some(BTreeSet<ShardId>),
    /// No shard has one.
    All,
}

impl BlockedShards {
    pub(crate) fn contains(&self, shard: ShardId) -> bool {
        match self {
            Self::None => false,
            Self::Some(shards) => shards.contains(&shard),
            Self::All => true,
        }
    }
}

/// The replicas of the shards, and the nodes on which they can store entries.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Majorities {
    pub(crate) placements: BTreeMap<ShardId, Vec<NodeId>>,
    pub(crate) usable: BTreeSet<NodeId>,
}

impl Majorities {
    /// Returns the shards that have a replica without room, and no majority elsewhere. No replica on a
    /// node that `is_full` has room. While the placements are unknown, one such node blocks all shards.
    pub(crate) fn blocked_by(
        &self,
        nodes: &BTreeMap<NodeId, NodeResources>,
        is_full: impl Fn(&NodeResources) -> bool,
    ) -> BlockedShards {
        let blocks_all =
            |node: &NodeResources| node.room.is_overridden || self.placements.is_empty();
        if nodes.values().any(|node| is_full(node) && blocks_all(node)) {
            return BlockedShards::All;
        }
        let blocked = self.placements.iter().filter(|(shard, replicas)| {
            let lacks_room = |id: &NodeId| {
                let node = nodes.get(id);
                node.is_some_and(|node| {
                    is_full(node) || node.room.shards_without_room.contains(shard)
                })
            };
            let stores = |id: &&NodeId| self.usable.contains(id) && !lacks_room(id);
            replicas.iter().any(lacks_room)
                && replicas.iter().filter(stores).count() * 2 <= replicas.len()
        });
        let blocked: BTreeSet<ShardId> = blocked.map(|(shard, _)| *shard).collect();
        match blocked.len() {
            0 => BlockedShards::None,
            count if count == self.placements.len() => BlockedShards::All,
            _ => BlockedShards::Some(blocked),
        }
    }

    /// Returns whether `node` has a replica of a shard, or the placement is unknown.
    pub(crate) fn may_store_on(&self, shard: ShardId, node: NodeId) -> bool {
        let replicas = self.placements.get(&shard);
        replicas.is_none_or(|replicas| replicas.contains(&node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Disks(Majorities, BTreeMap<NodeId, NodeResources>);

    impl Disks {
        fn new(placements: &[&[u64]]) -> Self {
            let replicas = placements
                .iter()
                .map(|ids| ids.iter().copied().map(NodeId).collect());
            let majorities = Majorities {
                placements: (0..).map(ShardId).zip(replicas).collect(),
                usable: (1..=5).map(NodeId).collect(),
            };
            Self(majorities, BTreeMap::new())
        }

        fn blocked_by(&self, full: &[u64]) -> BlockedShards {
            let mut nodes = self.1.clone();
            for id in full {
                nodes.entry(NodeId(*id)).or_default().room.is_full = true;
            }
            self.0.blocked_by(&nodes, |node| node.room.is_full)
        }
    }

    #[test]
    fn only_shards_without_a_majority_with_room_are_blocked() {
        let cluster = Disks::new(&[&[1, 2, 3], &[2, 3, 4], &[3, 4, 5]]);
        assert_eq!(cluster.blocked_by(&[3]), BlockedShards::None);
        let first = BlockedShards::Some([ShardId(0)].into());
        assert_eq!(cluster.blocked_by(&[1, 2]), first);
        assert_eq!(cluster.blocked_by(&[2, 3, 4]), BlockedShards::All);
        assert_eq!(Disks::new(&[&[1], &[2]]).blocked_by(&[1]), first);
    }

    #[test]
    fn lost_node_blocks_a_shard_only_beside_a_full_one() {
        let mut cluster = Disks::new(&[&[1, 2, 3]]);
        cluster.0.usable.remove(&NodeId(2));
        assert_eq!(cluster.blocked_by(&[3]), BlockedShards::All);
        cluster.0.usable.remove(&NodeId(3));
        assert_eq!(cluster.blocked_by(&[4]), BlockedShards::None);
    }

    #[test]
    fn replica_without_room_blocks_only_its_shard_and_only_if_needed() {
        let mut cluster = Disks::new(&[&[1, 2, 3], &[1, 2, 3]]);
        cluster
            .1
            .entry(NodeId(3))
            .or_default()
            .room
            .shards_without_room = vec![ShardId(1)];
        assert_eq!(cluster.blocked_by(&[]), BlockedShards::None);
        cluster.0.usable.remove(&NodeId(1));
        assert_eq!(
            cluster.blocked_by(&[]),
            BlockedShards::Some([ShardId(1)].into())
        );
    }

    #[test]
    fn limit_set_at_run_time_or_unknown_placements_block_all_shards() {
        let mut cluster = Disks::new(&[&[1, 2, 3]]);
        cluster.1.entry(NodeId(3)).or_default().room.is_overridden = true;
        assert_eq!(cluster.blocked_by(&[3]), BlockedShards::All);
        assert_eq!(cluster.blocked_by(&[2]), BlockedShards::None);
        assert_eq!(Disks::new(&[]).blocked_by(&[2]), BlockedShards::All);
        assert_eq!(Disks::new(&[]).blocked_by(&[]), BlockedShards::None);
    }
}
