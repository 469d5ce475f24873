//! [`FollowerAcks`]: a leader's record of its followers' acknowledgements.
//!
//! Leases are computed from this record and not from openraft's, whose clock stops while the machine is
//! suspended. In a shard, openraft also does not see node heartbeats, and its own heartbeats to a
//! *settled* follower are answered without being sent. A follower is settled if it has acknowledged the
//! last node heartbeat, within the lease.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use warren_model::NodeId;

use super::lease_clock::{LeaseClock, LeaseInstant};
use crate::raft::LogId;

/// The newest acknowledgement of each follower.
#[derive(Debug)]
pub(crate) struct FollowerAcks {
    lease: Duration,
    pub(crate) clock: LeaseClock,
    followers: Mutex<BTreeMap<NodeId, Follower>>,
}

#[derive(Clone, Copy, Debug)]
struct Follower {
    term: u64,
    /// When the newest acknowledged request was sent.
    sent_at: LeaseInstant,
    /// The last node heartbeat, if it was acknowledged: when it was sent, and its log position.
    settled: Option<(LeaseInstant, Option<LogId>)>,
}

impl FollowerAcks {
    pub(crate) fn new(lease: Duration, clock: LeaseClock) -> Self {
        let followers = Mutex::default();
        Self {
            lease,
            clock,
            followers,
        }
    }

    /// Records that `node` has accepted this leader in reply to a request sent at `sent_at`.
    pub(crate) fn record(&self, node: NodeId, term: u64, sent_at: LeaseInstant) {
        self.update(node, term, sent_at, |_| {});
    }

    /// Records that `node` has acknowledged a node heartbeat at the log position `matched`.
    pub(crate) fn settle(
        &self,
        node: NodeId,
        term: u64,
        sent_at: LeaseInstant,
        matched: Option<LogId>,
    ) {
        self.update(node, term, sent_at, |follower| {
            follower.settled = follower.settled.max(Some((sent_at, matched)));
        });
    }

    fn update(
        &self,
        node: NodeId,
        term: u64,
        sent_at: LeaseInstant,
        change: impl FnOnce(&mut Follower),
    ) {
        let first = Follower {
            term,
            sent_at,
            settled: None,
        };
        let mut followers = self.followers.lock();
        let follower = followers.entry(node).or_insert(first);
        if follower.term < term {
            *follower = first;
        }
        if follower.term == term {
            follower.sent_at = follower.sent_at.max(sent_at);
            change(follower);
        }
    }

    /// Makes openraft's heartbeats reach `node` again.
    pub(crate) fn unsettle(&self, node: NodeId) {
        if let Some(follower) = self.followers.lock().get_mut(&node) {
            follower.settled = None;
        }
    }

    /// Whether `node` is settled in `term`, and has confirmed that its log reaches `previous`.
    pub(crate) fn is_settled(&self, node: NodeId, term: u64, previous: Option<LogId>) -> bool {
        let settled = self.get(node, term).and_then(|follower| follower.settled);
        settled
            .is_some_and(|(at, matched)| self.clock.since(at) <= self.lease && previous <= matched)
    }

    /// Returns the age of the newest request that `node` has acknowledged in `term`.
    pub(crate) fn age(&self, node: NodeId, term: u64) -> Option<Duration> {
        Some(self.clock.since(self.get(node, term)?.sent_at))
    }

    /// Returns when `leader` sent the newest request that a majority of each voter set has acknowledged
    /// in `term`.
    pub(crate) fn quorum_ack(
        &self,
        leader: NodeId,
        term: u64,
        voter_sets: &[BTreeSet<NodeId>],
    ) -> Option<LeaseInstant> {
        let acked_at = |node: &NodeId| match *node == leader {
            true => Some(self.clock.now()),
            false => self.get(*node, term).map(|follower| follower.sent_at),
        };
        let of_majority = |voters: &BTreeSet<NodeId>| {
            let mut acks: Vec<_> = voters.iter().filter_map(acked_at).collect();
            acks.sort_unstable();
            acks.into_iter().nth_back(voters.len() / 2)
        };
        voter_sets.iter().map(of_majority).min()?
    }

    fn get(&self, node: NodeId, term: u64) -> Option<Follower> {
        let follower = self.followers.lock().get(&node).copied();
        follower.filter(|follower| follower.term == term)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LeaderId;
    use crate::raft::leadership::lease_clock::testing::CLOCK;

    const LEASE: Duration = Duration::from_millis(200);
    const NODE: NodeId = NodeId(2);

    fn at(index: u64) -> Option<LogId> {
        let leader = LeaderId {
            term: 1,
            node_id: NodeId(1),
        };
        Some(LogId::new(leader, index))
    }

    #[tokio::test(start_paused = true)]
    async fn quorum_ack_needs_a_majority_of_each_voter_set() {
        let (acks, start) = (FollowerAcks::new(LEASE, CLOCK), CLOCK.now());
        acks.record(NodeId(3), 1, start);
        acks.record(NodeId(2), 1, start + LEASE);
        tokio::time::advance(LEASE * 2).await;
        let quorum_ack = |sets: &[&[u64]]| {
            let sets = sets
                .iter()
                .map(|set| set.iter().copied().map(NodeId).collect());
            acks.quorum_ack(NodeId(1), 1, &Vec::from_iter(sets))
        };
        assert_eq!(quorum_ack(&[&[1]]), Some(CLOCK.now()));
        assert_eq!(quorum_ack(&[&[1, 2, 3]]), Some(start + LEASE));
        assert_eq!(quorum_ack(&[&[1, 2, 3, 4]]), Some(start));
        assert_eq!(quorum_ack(&[&[1, 2], &[2, 3, 4]]), Some(start));
        assert_eq!(quorum_ack(&[&[1, 2], &[2, 4, 5]]), None);
    }

    #[tokio::test(start_paused = true)]
    async fn late_replies_do_not_replace_newer_ones() {
        let (acks, early) = (FollowerAcks::new(LEASE, CLOCK), CLOCK.now());
        tokio::time::advance(LEASE).await;
        acks.record(NODE, 2, CLOCK.now());
        acks.record(NODE, 2, early);
        acks.settle(NODE, 1, CLOCK.now(), at(5));
        assert_eq!(acks.age(NODE, 2), Some(Duration::ZERO));
        assert_eq!((acks.age(NODE, 1), acks.age(NODE, 3)), (None, None));
        assert!(!acks.is_settled(NODE, 2, None));
    }

    #[tokio::test(start_paused = true)]
    async fn follower_is_settled_up_to_its_position_for_one_lease() {
        let acks = FollowerAcks::new(LEASE, CLOCK);
        acks.settle(NODE, 1, CLOCK.now(), at(5));
        assert!(acks.is_settled(NODE, 1, at(5)));
        assert!(!acks.is_settled(NODE, 1, at(6)));
        acks.unsettle(NODE);
        assert!(!acks.is_settled(NODE, 1, at(5)));
        acks.settle(NODE, 1, CLOCK.now(), at(5));
        tokio::time::advance(LEASE * 2).await;
        acks.record(NODE, 1, CLOCK.now());
        assert!(!acks.is_settled(NODE, 1, at(5)));
    }
}
