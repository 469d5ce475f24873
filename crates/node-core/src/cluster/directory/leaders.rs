//! This node's record of each shard's leader.
//!
//! A worker that becomes a shard's leader announces this locally and to all linked peers. Each node
//! records the leader and notifies the sessions that use the shard. They resend everything that has no outcome yet,
//! and reattach their consumers with their unacked messages. Once all its sessions have done so,
//! the node reports to the leader, which delivers nothing until every node has reported.
//!
//! Invariant: the recorded term never decreases. A remote leader stays recorded until a later one
//! announces itself or the shard is recovered, because no better information exists.

use crate::cluster::Cluster;
use crate::cluster::messaging::Messenger;
use crate::cluster::wire::NodeMessage;
use parking_lot::RwLock;
use std::sync::{Arc, Weak};
use warren_model::ring::RecoveryEpoch;
use warren_model::{NodeId, ShardId};

/// A shard's leader and its term.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AnnouncedLeader {
    pub term: u64,
    pub node: NodeId,
}

/// The latest announced leader of each shard, indexed by shard.
#[derive(Debug, Default)]
pub struct ShardLeaders(RwLock<Vec<LeaderSlot>>);

#[derive(Clone, Copy, Debug, Default)]
struct LeaderSlot {
    /// Kept after the leader resigns. A partitioned former leader announces its older term when it
    /// reconnects; if that were accepted, it would make consumers lose their unacked messages.
    term: u64,
    node: Option<NodeId>,
}

impl LeaderSlot {
    fn leader(&self) -> Option<AnnouncedLeader> {
        let term = self.term;
        self.node.map(|node| AnnouncedLeader { term, node })
    }
}

impl ShardLeaders {
    pub fn get(&self, shard: ShardId) -> Option<AnnouncedLeader> {
        self.0.read().get(usize::from(shard.0))?.leader()
    }

    /// Records a leader. Returns false if a later term has already been seen.
    pub(crate) fn record(&self, shard: ShardId, leader: AnnouncedLeader) -> bool {
        self.advance(shard, leader.term, Some(leader.node))
    }

    fn epoch(&self, shard: ShardId) -> RecoveryEpoch {
        let term = self
            .0
            .read()
            .get(usize::from(shard.0))
            .map(|slot| slot.term);
        RecoveryEpoch::of_term(term.unwrap_or(0))
    }

    fn advance(&self, shard: ShardId, term: u64, node: Option<NodeId>) -> bool {
        let mut leaders = self.0.write();
        let at = usize::from(shard.0);
        if leaders.len() <= at {
            leaders.resize(at + 1, LeaderSlot::default());
        }
        if leaders[at].term > term {
            return false;
        }
        leaders[at] = LeaderSlot { term, node };
        true
    }

    /// Clears the shard's leader if it is still `leader`. Called when this node steps down.
    pub fn clear(&self, shard: ShardId, leader: AnnouncedLeader) {
        if let Some(slot) = self.0.write().get_mut(usize::from(shard.0))
            && slot.leader() == Some(leader)
        {
            slot.node = None;
        }
    }

    /// Returns the shards that a node leads, with their terms.
    pub fn led_by(&self, node: NodeId) -> Vec<(ShardId, u64)> {
        let leaders = self.0.read();
        let led = |(at, slot): (usize, &LeaderSlot)| {
            let leader = slot.leader().filter(|leader| leader.node == node)?;
            Some((ShardId(at as u16), leader.term))
        };
        leaders.iter().enumerate().filter_map(led).collect()
    }
}

/// Shared by all sessions that have yet to reattach their consumers to a shard's new leader.
/// Dropping the last reference notifies the leader.
#[derive(Debug)]
pub struct ReattachGuard {
    pub cluster: Weak<Cluster>,
    pub shard: ShardId,
    pub leader: AnnouncedLeader,
}

impl Drop for ReattachGuard {
    fn drop(&mut self) {
        if let Some(cluster) = self.cluster.upgrade() {
            cluster.send_to_node(
                self.leader.node,
                NodeMessage::Reattached {
                    shard: self.shard,
                    term: self.leader.term,
                },
            );
        }
    }
}

/// Ignores the shard's leaders of earlier epochs from now on, and ends the sessions that used them.
///
/// The recovered log may lack entries that those sessions have seen committed. Their batch numbers
/// would leave a gap, and their unacked messages could name positions that new messages take.
pub fn enter_epoch(messenger: &Messenger, shard: ShardId, epoch: RecoveryEpoch) {
    let leaders = messenger.cluster.leaders();
    if leaders.epoch(shard) < epoch {
        messenger.shard_recovered(shard);
        leaders.advance(shard, epoch.first_term(), None);
    }
}

/// Handles a leader's announcement and notifies the sessions, unless it is stale.
pub fn handle_announcement(messenger: &Messenger, shard: ShardId, leader: AnnouncedLeader) {
    // The announcement may overtake the routing table on a node that has no lease.
    enter_epoch(messenger, shard, RecoveryEpoch::of_term(leader.term));
    if messenger.cluster.leaders().record(shard, leader) {
        notify_sessions(messenger, shard, leader);
    }
}

/// Announces to local sessions and all linked peers that this node leads a shard.
pub fn announce(messenger: &Messenger, shard: ShardId, term: u64) {
    let leader = AnnouncedLeader {
        term,
        node: messenger.cluster.id(),
    };
    // Record before reading the peer list: a peer that links afterwards is sent only the recorded
    // leaders.
    let is_latest = messenger.cluster.leaders().record(shard, leader);
    messenger
        .cluster
        .send_to_linked(&NodeMessage::LeaderElected { shard, term });
    if is_latest {
        notify_sessions(messenger, shard, leader);
    }
}

fn notify_sessions(messenger: &Messenger, shard: ShardId, leader: AnnouncedLeader) {
    let guard = Arc::new(ReattachGuard {
        cluster: Arc::downgrade(&messenger.cluster),
        shard,
        leader,
    });
    messenger.notify_sessions_of_leader(&guard);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_term_wins_and_only_current_leader_is_cleared() {
        let leaders = ShardLeaders::default();
        let leader = |term, node| AnnouncedLeader {
            term,
            node: NodeId(node),
        };
        assert!(leaders.record(ShardId(2), leader(4, 1)));
        assert!(
            leaders.record(ShardId(2), leader(4, 1)),
            "a repeated announcement is accepted"
        );
        assert!(!leaders.record(ShardId(2), leader(3, 2)));
        leaders.clear(ShardId(2), leader(3, 1));
        assert_eq!(leaders.get(ShardId(2)), Some(leader(4, 1)));
        assert_eq!(leaders.led_by(NodeId(1)), [(ShardId(2), 4)]);
        leaders.clear(ShardId(2), leader(4, 1));
        assert_eq!(leaders.get(ShardId(2)), None);
        assert_eq!(leaders.get(ShardId(9)), None);
    }

    #[test]
    fn earlier_term_is_rejected_after_resignation() {
        let (leaders, shard, node) = (ShardLeaders::default(), ShardId(0), NodeId(1));
        leaders.record(shard, AnnouncedLeader { term: 3, node });
        leaders.clear(shard, AnnouncedLeader { term: 3, node });
        let node = NodeId(2);
        let taken = [2, 4].map(|term| leaders.record(shard, AnnouncedLeader { term, node }));
        assert_eq!(taken, [false, true]);
    }
}
