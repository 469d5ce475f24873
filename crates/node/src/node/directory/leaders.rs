//! The leader of each shard, as this node has heard.
//!
//! Flow: a lane that comes to lead a shard announces it to this node and to all that are linked; each node notes it and tells its sessions, which send again
//! what has no outcome yet, and attach their consumers again, saying what they hold. When all of a node's sessions have done so, the node says so to the
//! leader, which delivers nothing before all have.
//! Invariant: terms only grow; a node that was a leader stays noted until a later one announces itself, since nobody knows better.

use crate::node::Node;
use crate::wire::ToNode;
use parking_lot::RwLock;
use std::sync::{Arc, Weak};
use warren_model::{NodeId, ShardId};

/// A shard's leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KnownLeader {
    pub(crate) term: u64,
    pub(crate) node: NodeId,
}

/// The leaders by shard.
#[derive(Debug, Default)]
pub(crate) struct Leaders(RwLock<Vec<Known>>);

#[derive(Clone, Copy, Debug, Default)]
struct Known {
    /// It outlasts its leader: one that was cut off announces an earlier term when it is linked
    /// again, and would tell consumers that they do not hold their messages.
    term: u64,
    node: Option<NodeId>,
}

impl Known {
    fn leader(&self) -> Option<KnownLeader> {
        let term = self.term;
        self.node.map(|node| KnownLeader { term, node })
    }
}

impl Leaders {
    pub(crate) fn get(&self, shard: ShardId) -> Option<KnownLeader> {
        self.0.read().get(usize::from(shard.0))?.leader()
    }

    /// Notes a leader; false if a later one is or was known.
    pub(crate) fn note(&self, shard: ShardId, KnownLeader { term, node }: KnownLeader) -> bool {
        let mut leaders = self.0.write();
        let at = usize::from(shard.0);
        if leaders.len() <= at {
            leaders.resize(at + 1, Known::default());
        }
        if leaders[at].term > term {
            return false;
        }
        let node = Some(node);
        leaders[at] = Known { term, node };
        true
    }

    /// This node leads no more: nobody is known to.
    pub(crate) fn resigned(&self, shard: ShardId, leader: KnownLeader) {
        if let Some(known) = self.0.write().get_mut(usize::from(shard.0))
            && known.leader() == Some(leader)
        {
            known.node = None;
        }
    }

    /// Shards that a node leads.
    pub(crate) fn of(&self, node: NodeId) -> Vec<(ShardId, u64)> {
        let leaders = self.0.read();
        let led = |(at, known): (usize, &Known)| {
            let leader = known.leader().filter(|leader| leader.node == node)?;
            Some((ShardId(at as u16), leader.term))
        };
        leaders.iter().enumerate().filter_map(led).collect()
    }
}

/// Held by each session that has not yet attached its consumers to a shard's new leader; the leader hears when the last one is dropped.
#[derive(Debug)]
pub(crate) struct Reattaching {
    pub(crate) node: Weak<Node>,
    pub(crate) shard: ShardId,
    pub(crate) leader: KnownLeader,
}

impl Drop for Reattaching {
    fn drop(&mut self) {
        if let Some(node) = self.node.upgrade() {
            node.send_to_node(
                self.leader.node,
                ToNode::Reattached {
                    shard: self.shard,
                    term: self.leader.term,
                },
            );
        }
    }
}

/// A shard has a leader: itself announced it. Tells the sessions.
pub(crate) fn announced(node: &Arc<Node>, shard: ShardId, leader: KnownLeader) {
    if node.leaders().note(shard, leader) {
        tell_sessions(node, shard, leader);
    }
}

/// This node leads a shard: says so everywhere.
pub(crate) fn announce(node: &Arc<Node>, shard: ShardId, term: u64) {
    let leader = KnownLeader {
        term,
        node: node.id(),
    };
    // Before the look at the links: one that comes up behind it is told only what is noted.
    let is_latest = node.leaders().note(shard, leader);
    node.send_to_linked(&ToNode::Leads { shard, term });
    if is_latest {
        tell_sessions(node, shard, leader);
    }
}

fn tell_sessions(node: &Arc<Node>, shard: ShardId, leader: KnownLeader) {
    let token = Arc::new(Reattaching {
        node: Arc::downgrade(node),
        shard,
        leader,
    });
    node.tell_sessions_of_leader(&token);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{self, DEADLINE};
    use std::time::Instant;

    #[tokio::test]
    async fn a_link_that_comes_up_during_an_announcement_finds_the_leader() {
        let (node, led) = (testing::start().await, (ShardId(0), 99));
        let is_noted = || node.leaders().of(node.id()) == [led];
        std::thread::scope(|scope| {
            let _coming_up = node.linked.write();
            scope.spawn(|| announce(&node, led.0, led.1));
            let until = Instant::now() + DEADLINE;
            while !is_noted() {
                assert!(Instant::now() < until, "the links were looked at first");
                std::thread::yield_now();
            }
        });
    }

    #[test]
    fn later_terms_win_and_only_the_one_who_resigns_goes() {
        let leaders = Leaders::default();
        let leader = |term, node| KnownLeader {
            term,
            node: NodeId(node),
        };
        assert!(leaders.note(ShardId(2), leader(4, 1)));
        assert!(
            leaders.note(ShardId(2), leader(4, 1)),
            "it may say so again"
        );
        assert!(!leaders.note(ShardId(2), leader(3, 2)));
        leaders.resigned(ShardId(2), leader(3, 1));
        assert_eq!(leaders.get(ShardId(2)), Some(leader(4, 1)));
        assert_eq!(leaders.of(NodeId(1)), [(ShardId(2), 4)]);
        leaders.resigned(ShardId(2), leader(4, 1));
        assert_eq!(leaders.get(ShardId(2)), None);
        assert_eq!(leaders.get(ShardId(9)), None);
    }

    #[test]
    fn a_leader_that_has_resigned_does_not_follow_an_earlier_one() {
        let (leaders, shard, node) = (Leaders::default(), ShardId(0), NodeId(1));
        leaders.note(shard, KnownLeader { term: 3, node });
        leaders.resigned(shard, KnownLeader { term: 3, node });
        let node = NodeId(2);
        let taken = [2, 4].map(|term| leaders.note(shard, KnownLeader { term, node }));
        assert_eq!(taken, [false, true]);
    }
}
