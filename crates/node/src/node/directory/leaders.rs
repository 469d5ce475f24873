//! The leader of each shard, as this node has heard.
//!
//! Flow: a lane that comes to lead a shard announces it to this node and to all that are linked; each node notes it and tells its sessions, which send again
//! what has no outcome yet, and attach their consumers again, saying what they hold. When all of a node's sessions have done so, the node says so to the
//! leader, which delivers nothing before all have.
//! Invariant: terms only grow; a node that was a leader stays noted until a later one announces itself, since nobody knows better.

use crate::node::Node;
use crate::wire::NodeMessage;
use parking_lot::RwLock;
use std::sync::{Arc, Weak};
use warren_model::{NodeId, ShardId};

/// A shard's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AnnouncedLeader {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
}

/// The leaders by shard.
#[derive(Debug, Default)]
pub(crate) struct ShardLeaders(RwLock<Vec<LeaderSlot>>);

#[derive(Clone, Copy, Debug, Default)]
struct LeaderSlot {
    /// It outlasts its leader: one that was cut off announces an earlier term when it is linked
    /// again, and would tell consumers that they do not hold their messages.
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
    pub(crate) fn get(&self, shard: ShardId) -> Option<AnnouncedLeader> {
        self.0.read().get(usize::from(shard.0))?.leader()
    }

    /// Notes a leader; false if a later one is or was known.
    pub(crate) fn record(
        &self,
        shard: ShardId,
        AnnouncedLeader { term, node }: AnnouncedLeader,
    ) -> bool {
        let mut leaders = self.0.write();
        let at = usize::from(shard.0);
        if leaders.len() <= at {
            leaders.resize(at + 1, LeaderSlot::default());
        }
        if leaders[at].term > term {
            return false;
        }
        let node = Some(node);
        leaders[at] = LeaderSlot { term, node };
        true
    }

    /// This node leads no more: nobody is known to.
    pub(crate) fn clear(&self, shard: ShardId, leader: AnnouncedLeader) {
        if let Some(slot) = self.0.write().get_mut(usize::from(shard.0))
            && slot.leader() == Some(leader)
        {
            slot.node = None;
        }
    }

    /// Shards that a node leads.
    pub(crate) fn led_by(&self, node: NodeId) -> Vec<(ShardId, u64)> {
        let leaders = self.0.read();
        let led = |(at, slot): (usize, &LeaderSlot)| {
            let leader = slot.leader().filter(|leader| leader.node == node)?;
            Some((ShardId(at as u16), leader.term))
        };
        leaders.iter().enumerate().filter_map(led).collect()
    }
}

/// Held by each session that has not yet attached its consumers to a shard's new leader; the leader hears when the last one is dropped.
#[derive(Debug)]
pub(crate) struct ReattachGuard {
    pub(crate) node: Weak<Node>,
    pub(crate) shard: ShardId,
    pub(crate) leader: AnnouncedLeader,
}

impl Drop for ReattachGuard {
    fn drop(&mut self) {
        if let Some(node) = self.node.upgrade() {
            node.send_to_node(
                self.leader.node,
                NodeMessage::Reattached {
                    shard: self.shard,
                    term: self.leader.term,
                },
            );
        }
    }
}

/// A shard has a leader: itself announced it. Tells the sessions.
pub(crate) fn handle_announcement(node: &Arc<Node>, shard: ShardId, leader: AnnouncedLeader) {
    if node.leaders().record(shard, leader) {
        notify_sessions(node, shard, leader);
    }
}

/// This node leads a shard: says so everywhere.
pub(crate) fn announce(node: &Arc<Node>, shard: ShardId, term: u64) {
    let leader = AnnouncedLeader {
        term,
        node: node.id(),
    };
    // Before the look at the links: one that comes up behind it is told only what is noted.
    let is_latest = node.leaders().record(shard, leader);
    node.send_to_linked(&NodeMessage::LeaderElected { shard, term });
    if is_latest {
        notify_sessions(node, shard, leader);
    }
}

fn notify_sessions(node: &Arc<Node>, shard: ShardId, leader: AnnouncedLeader) {
    let guard = Arc::new(ReattachGuard {
        node: Arc::downgrade(node),
        shard,
        leader,
    });
    node.notify_sessions_of_leader(&guard);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, TEST_TIMEOUT};
    use std::time::Instant;

    #[tokio::test]
    async fn leader_is_recorded_before_peers_are_read() {
        let (node, led) = (testing::start().await, (ShardId(0), 99));
        let is_recorded = || node.leaders().led_by(node.id()) == [led];
        std::thread::scope(|scope| {
            let _coming_up = node.linked_peers.write();
            scope.spawn(|| announce(&node, led.0, led.1));
            let until = Instant::now() + TEST_TIMEOUT;
            while !is_recorded() {
                assert!(Instant::now() < until, "the links were looked at first");
                std::thread::yield_now();
            }
        });
    }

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
            "it may say so again"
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
