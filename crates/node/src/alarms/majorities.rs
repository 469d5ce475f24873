//! Decides which shards a set of full disks blocks.
//!
//! A full disk is no worse than a dead node: a shard takes messages while a majority of its replicas is
//! reachable and has room. The full node then *stands aside*. It hands its leaderships over, and refuses
//! the entries that the others can commit without it.
//!
//! Operators set a high disk limit at run time in order to stop all publishers, so such a limit blocks
//! every shard.
//!
//! Cost: one pass over the placements for each decision, but only while some disk is full.

use super::Alarms;
use crate::cluster::wire::NodeMessage;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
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
    /// The nodes whose disk limits were set at run time.
    overridden: BTreeSet<NodeId>,
}

impl Majorities {
    /// Returns the shards that have a replica on a `full` node, and no majority elsewhere.
    pub(super) fn blocked_by(&self, full: &BTreeSet<NodeId>) -> BlockedShards {
        if full.is_empty() {
            return BlockedShards::None;
        }
        if !full.is_disjoint(&self.overridden) {
            return BlockedShards::All;
        }
        let has_room = |node: &&NodeId| self.usable.contains(*node) && !full.contains(*node);
        let blocked = self.placements.iter().filter(|(_, replicas)| {
            replicas.iter().any(|node| full.contains(node))
                && replicas.iter().filter(has_room).count() * 2 <= replicas.len()
        });
        let blocked: BTreeSet<ShardId> = blocked.map(|(shard, _)| *shard).collect();
        match blocked.len() {
            count if count == self.placements.len() => BlockedShards::All,
            0 => BlockedShards::None,
            _ => BlockedShards::Some(blocked),
        }
    }

    /// Forgets a peer whose link was lost.
    pub(super) fn remove_peer(&mut self, peer: NodeId) {
        self.usable.remove(&peer);
        self.overridden.remove(&peer);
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

    /// Returns whether a shard does without this node's full disk.
    pub(crate) fn is_standing_aside_in(&self, shard: ShardId) -> bool {
        self.health.is_standing_aside_in(shard)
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

    /// Reports whether this node's disk limit differs from the configured one.
    pub(super) fn broadcast_disk_limit(&self) {
        self.disk_limit_broadcaster.update(
            || {
                self.overridden_disk_limit().is_some()
                    && self.cluster.level() >= FeatureLevel::DISK_MAJORITIES
            },
            |&is_overridden| {
                self.set_disk_limit_overridden(self.cluster.id(), is_overridden);
                self.cluster
                    .send_to_linked(&NodeMessage::DiskLimit { is_overridden });
            },
        );
    }

    pub(super) fn send_disk_limit_to(&self, peer: NodeId) {
        self.disk_limit_broadcaster.resend(|&is_overridden| {
            self.cluster
                .send_to_node(peer, NodeMessage::DiskLimit { is_overridden });
        });
    }

    /// Records whether a node's disk limit was set at run time.
    pub(crate) fn set_disk_limit_overridden(&self, node: NodeId, is_overridden: bool) {
        self.change_alarms(|state| {
            if is_overridden {
                state.majorities.overridden.insert(node);
            } else {
                state.majorities.overridden.remove(&node);
            }
        });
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
    fn limit_set_at_run_time_or_an_older_cluster_blocks_all_shards() {
        let mut cluster = majorities(&[&[1, 2, 3]]);
        cluster.overridden = nodes(&[3]);
        assert_eq!(cluster.blocked_by(&nodes(&[3])), BlockedShards::All);
        assert_eq!(cluster.blocked_by(&nodes(&[2])), BlockedShards::None);
        assert_eq!(majorities(&[]).blocked_by(&nodes(&[2])), BlockedShards::All);
    }
}
