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
//!
//! Cost: one pass over the placements for each decision, but only while some disk is full.

use super::Alarms;
use crate::cluster::quorum::has_majority;
use crate::cluster::wire::{DiskRoom, NodeMessage};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use warren_model::command::QueueLocation;
use warren_model::{FeatureLevel, NodeId, ShardId};

/// The shards that take no messages for lack of disk space.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) enum BlockedShards {
    #[default]
    None,
    Some(BTreeSet<ShardId>),
    All,
}

/// The publishers that the cluster's disk alarms block.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum DiskAlarmScope {
    /// Every shard has a majority of replicas with room.
    NoShard,
    /// Only the publishers to some shards are blocked.
    SomeShards,
    /// All publishers are blocked. Releases before 1.1 know no other scope.
    #[default]
    AllShards,
}

impl BlockedShards {
    pub(super) fn contains(&self, shard: ShardId) -> bool {
        match self {
            Self::None => false,
            Self::Some(shards) => shards.contains(&shard),
            Self::All => true,
        }
    }
}

/// A copy of the placements and links. Alarms change under locks that forbid reading the routing table.
#[derive(Debug, Default)]
pub(super) struct Majorities {
    /// The replicas of each shard. It is empty while the cluster lacks the feature level.
    placements: Vec<(ShardId, Vec<NodeId>)>,
    table_version: Option<u64>,
    /// This node and its linked peers, except those whose disks hang.
    usable: BTreeSet<NodeId>,
    /// The last report of this node and of each linked peer, unless it has the default value.
    rooms: BTreeMap<NodeId, DiskRoom>,
}

impl Majorities {
    /// Returns the shards that the disk alarms of the given nodes block. An alarm that is only
    /// [held](super::disk) does not count, because that node stores entries again.
    pub(super) fn blocked_by_alarms(&self, mut alarmed: BTreeSet<NodeId>) -> BlockedShards {
        if !self.placements.is_empty() {
            alarmed.retain(|node| self.rooms.get(node).is_some_and(|room| room.is_full));
        }
        self.blocked_by(&alarmed)
    }

    /// Returns the shards that have a replica without room, and no majority elsewhere. No replica on a
    /// `full` node has room.
    pub(super) fn blocked_by(&self, full: &BTreeSet<NodeId>) -> BlockedShards {
        if full.is_empty() && (self.rooms.is_empty() || self.placements.is_empty()) {
            return BlockedShards::None;
        }
        let is_overridden = |node| self.rooms.get(node).is_some_and(|room| room.is_overridden);
        if full.iter().any(is_overridden) {
            return BlockedShards::All;
        }
        let blocked = self.placements.iter().filter(|(shard, replicas)| {
            let is_behind = |room: &DiskRoom| room.shards_without_room.contains(shard);
            let lacks_room =
                |node: NodeId| full.contains(&node) || self.rooms.get(&node).is_some_and(is_behind);
            let stores = |node| self.usable.contains(&node) && !lacks_room(node);
            replicas.iter().copied().any(lacks_room)
                && !has_majority(std::slice::from_ref(replicas), stores)
        });
        let blocked: BTreeSet<ShardId> = blocked.map(|(shard, _)| *shard).collect();
        match blocked.len() {
            count if count == self.placements.len() => BlockedShards::All,
            0 => BlockedShards::None,
            _ => BlockedShards::Some(blocked),
        }
    }

    /// Returns whether one of `nodes` has a replica of a shard, or the placement is unknown.
    pub(super) fn may_store_on(&self, shard: ShardId, nodes: &BTreeSet<NodeId>) -> bool {
        let placed = self.placements.iter().find(|(id, _)| *id == shard);
        placed.is_none_or(|(_, replicas)| replicas.iter().any(|node| nodes.contains(node)))
    }

    /// Forgets a peer whose link was lost.
    pub(super) fn remove_peer(&mut self, peer: NodeId) {
        self.usable.remove(&peer);
        self.rooms.remove(&peer);
    }

    fn set_room(&mut self, node: NodeId, room: DiskRoom) {
        if room == DiskRoom::default() {
            self.rooms.remove(&node);
        } else {
            self.rooms.insert(node, room);
        }
    }
}

impl Alarms {
    /// Returns which publishers the disk alarms of this node and its linked peers block.
    pub fn disk_alarm_scope(&self) -> DiskAlarmScope {
        match self.raised.state.lock().blocked {
            BlockedShards::None => DiskAlarmScope::NoShard,
            BlockedShards::Some(_) => DiskAlarmScope::SomeShards,
            BlockedShards::All => DiskAlarmScope::AllShards,
        }
    }

    /// Returns whether disk alarms block the publishers to a shard.
    pub(crate) fn is_shard_blocked(&self, shard: ShardId) -> bool {
        self.raised.state.lock().blocked.contains(shard)
    }

    /// Returns whether alarms block a publish to the queues that `locations` returns.
    pub(crate) fn blocks_publish<L: IntoIterator<Item = QueueLocation>>(
        &self,
        locations: impl FnOnce() -> L,
    ) -> bool {
        if !self.blocks_only_some_shards() {
            return self.is_active();
        }
        let is_blocked = |location| matches!(location, QueueLocation::Shard(shard) if self.is_shard_blocked(shard));
        locations().into_iter().any(is_blocked)
    }

    /// Returns whether a shard does without this node's full disk.
    pub(crate) fn is_passive_in(&self, shard: ShardId) -> bool {
        self.health.is_passive_in(shard)
    }

    /// Returns whether this node's disk is so busy that an election takes seconds.
    pub(crate) fn is_log_saturated(&self) -> bool {
        self.health.is_log_saturated()
    }

    /// Returns whether every shard does without this node's full disk.
    pub(crate) fn is_own_disk_unneeded(&self) -> bool {
        let state = self.raised.state.lock();
        state.own.disk && state.blocked == BlockedShards::None
    }

    /// Like [`Majorities::blocked_by`], for another threshold than the alarm's.
    pub(super) fn shards_blocked_by(&self, full: &BTreeSet<NodeId>) -> BlockedShards {
        if full.is_empty() {
            return BlockedShards::None;
        }
        self.raised.state.lock().majorities.blocked_by(full)
    }

    /// Copies the current placements and links. The caller must not hold the routing table's lock.
    pub(super) fn refresh_majorities(&self) {
        let mut usable = BTreeSet::from_iter(self.cluster.linked_peers());
        usable.retain(|peer| !self.health.is_peer_disk_hung(*peer));
        usable.extend((!self.is_withdrawn()).then(|| self.cluster.id()));
        let shared = self.cluster.metadata().table();
        let version = Some(shared.version());
        let is_outdated = self.raised.state.lock().majorities.table_version != version;
        let placements = is_outdated.then(|| {
            let table = shared.read();
            let has_level = table.level() >= FeatureLevel::DISK_MAJORITIES;
            let shards = (0..table.shard_count()).map(ShardId).filter(|_| has_level);
            let placed = |shard| Some((shard, table.placement(shard)?.replicas.clone()));
            shards.filter_map(placed).collect()
        });
        self.change_alarms(|state| {
            state.majorities.usable = usable;
            if let Some(placements) = placements {
                (state.majorities.placements, state.majorities.table_version) =
                    (placements, version);
            }
        });
    }

    /// Reports this node's room to all nodes, if it has changed.
    pub(super) fn broadcast_room(&self, room: DiskRoom) {
        self.room_broadcaster.update(
            || match self.cluster.level() >= FeatureLevel::DISK_MAJORITIES {
                true => room,
                false => DiskRoom::default(),
            },
            |room| {
                self.set_room(self.cluster.id(), room.clone());
                let message = NodeMessage::DiskRoom(Box::new(room.clone()));
                self.cluster.send_to_linked(&message);
            },
        );
    }

    pub(super) fn send_room_to(&self, peer: NodeId) {
        self.room_broadcaster.resend(|room| {
            let message = NodeMessage::DiskRoom(Box::new(room.clone()));
            self.cluster.send_to_node(peer, message);
        });
    }

    /// Records a node's report of its room.
    pub(crate) fn set_room(&self, node: NodeId, room: DiskRoom) {
        self.change_alarms(|state| state.majorities.set_room(node, room));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn majorities(placements: &[&[u64]]) -> Majorities {
        let replicas = placements.iter().map(|ids| Vec::from_iter(nodes(ids)));
        Majorities {
            placements: (0..).map(ShardId).zip(replicas).collect(),
            usable: nodes(&[1, 2, 3, 4, 5]),
            ..Majorities::default()
        }
    }

    #[test]
    fn only_shards_without_a_majority_with_room_are_blocked() {
        let cluster = majorities(&[&[1, 2, 3], &[2, 3, 4], &[3, 4, 5]]);
        assert_eq!(cluster.blocked_by(&nodes(&[3])), BlockedShards::None);
        let first = BlockedShards::Some([ShardId(0)].into());
        assert_eq!(cluster.blocked_by(&nodes(&[1, 2])), first);
        assert_eq!(cluster.blocked_by(&nodes(&[2, 3, 4])), BlockedShards::All);
        let unreplicated = majorities(&[&[1], &[2]]);
        assert_eq!(unreplicated.blocked_by(&nodes(&[1])), first);
    }

    #[test]
    fn lost_node_blocks_a_shard_only_beside_a_full_one() {
        let mut cluster = majorities(&[&[1, 2, 3]]);
        cluster.remove_peer(NodeId(2));
        assert_eq!(cluster.blocked_by(&nodes(&[3])), BlockedShards::All);
        cluster.remove_peer(NodeId(3));
        assert_eq!(cluster.blocked_by(&nodes(&[4])), BlockedShards::None);
    }

    #[test]
    fn replica_without_room_blocks_only_its_shard_and_only_if_needed() {
        let mut cluster = majorities(&[&[1, 2, 3], &[1, 2, 3]]);
        let room = DiskRoom {
            shards_without_room: vec![ShardId(1)],
            ..DiskRoom::default()
        };
        cluster.set_room(NodeId(3), room);
        assert_eq!(cluster.blocked_by_alarms(nodes(&[])), BlockedShards::None);
        cluster.remove_peer(NodeId(1));
        let second = BlockedShards::Some([ShardId(1)].into());
        assert_eq!(cluster.blocked_by_alarms(nodes(&[])), second);
        let with_held_alarm = cluster.blocked_by_alarms(nodes(&[3]));
        assert_eq!(with_held_alarm, second);
    }

    #[test]
    fn limit_set_at_run_time_or_an_older_cluster_blocks_all_shards() {
        let mut cluster = majorities(&[&[1, 2, 3]]);
        let room = DiskRoom {
            is_overridden: true,
            ..DiskRoom::default()
        };
        cluster.set_room(NodeId(3), room);
        assert_eq!(cluster.blocked_by(&nodes(&[3])), BlockedShards::All);
        assert_eq!(cluster.blocked_by(&nodes(&[2])), BlockedShards::None);
        assert_eq!(majorities(&[]).blocked_by(&nodes(&[2])), BlockedShards::All);
    }
}
