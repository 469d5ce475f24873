//! The `unmoved-shards` invariant: shard leadership moves no more than necessary.
//!
//! A fault-free leader keeps its shard unless it hands over to the preferred leader or the replica
//! set changes. There are two exceptions in which any replica may be elected:
//!
//! - The leader has stepped down for a handover, and the target fails or is too slow.
//! - A replica that went down during the last election returns with a higher vote than the
//!   winner's, which ends the winner's term.
//!
//! A leader may also hand over to a node that has kept its link to a faulted node, once it has lacked
//! that link itself for some time. It hands over during its own disk alarm too, which it holds for some
//! seconds after the fault.
//!
//! The check sees only the leaders on which all fault-free nodes agree, so a node with stale
//! information causes no false change.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;
use warren_model::NodeId;

/// How long a past preference or placement may still cause a move, because shards move a few at a
/// time.
const MOVE_WINDOW: Duration = Duration::from_secs(12);

/// Time after its fault within which a replica responds to its leader.
const RESPONSE_DELAY: Duration = Duration::from_secs(1);

/// The time for which a link must be seen to be missing before a leader may give up its shards. A node
/// waits 1 s, but judges by its peers' reports, which lag.
const BROKEN_LINK_DELAY: Duration = Duration::from_millis(600);

/// Time after its last packet within which a link times out.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks the leadership history of every shard.
#[derive(Debug, Default)]
pub struct Moves {
    shards: BTreeMap<u16, ShardHistory>,
    /// The time until which all disks are slow enough for a handover to time out.
    slow_until: Option<Duration>,
    /// The latest period in which each detour was observed without interruption.
    detours: BTreeMap<Detour, RangeInclusive<Duration>>,
    links_observed_at: Duration,
    /// The last time at which each node had a disk alarm.
    disk_alarms: BTreeMap<NodeId, Duration>,
}

/// The node `from` lacks a link to the node `to`, while `via` has one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Detour {
    from: NodeId,
    via: NodeId,
    to: NodeId,
}

/// One observation of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ObservedShard {
    pub(crate) leader: NodeId,
    /// The preferred leader.
    pub(crate) preferred: Option<NodeId>,
    pub(crate) replicas: Vec<NodeId>,
}

/// A replica's own view of its Raft role, with its term.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Role {
    Follower,
    Leader(u64),
    Leaderless(u64),
}

impl Role {
    fn term(self) -> Option<u64> {
        match self {
            Self::Follower => None,
            Self::Leader(term) | Self::Leaderless(term) => Some(term),
        }
    }

    fn may_have_voted_in(self, term: u64) -> bool {
        match self {
            Self::Follower => false,
            Self::Leader(own) => own >= term,
            // A vote becomes visible only after it is synced, but an unsynced vote may survive a
            // power loss.
            Self::Leaderless(own) => own + 1 >= term,
        }
    }
}

#[derive(Debug, Default)]
struct ShardHistory {
    /// The last observed leader, and the time of that observation.
    leader: Option<(NodeId, Duration)>,
    /// The term in which that leader was last observed.
    term: Option<u64>,
    /// The last time at which each node was the preferred leader.
    preferred: BTreeMap<NodeId, Duration>,
    replicas: Vec<NodeId>,
    /// The last time at which the replica set changed.
    placed: Option<Duration>,
    /// The last observed role of each replica.
    roles: BTreeMap<NodeId, Role>,
    /// Replicas that may have been candidates in the leader's election and have been faulted ever
    /// since.
    rivals: BTreeSet<NodeId>,
}

impl Moves {
    /// The invariant's name.
    pub const NAME: &str = "unmoved-shards";

    /// Records that an operator has moved a shard to a node. The node may then lead it, even if
    /// only until the next change.
    pub(crate) fn record_manual_move(&mut self, now: Duration, shard: u16, to: NodeId) {
        let history = self.shards.entry(shard).or_default();
        history.preferred.insert(to, now);
    }

    /// Records a replica's role, whether or not its node is faulted.
    pub(crate) fn observe_role(&mut self, shard: u16, node: NodeId, role: Role) {
        let history = self.shards.entry(shard).or_default();
        history.roles.insert(node, role);
    }

    /// Records the nodes to which each running node is linked, including itself.
    pub(crate) fn observe_links(
        &mut self,
        now: Duration,
        links: &BTreeMap<NodeId, BTreeSet<NodeId>>,
    ) {
        let previous = std::mem::replace(&mut self.links_observed_at, now);
        for (&from, own) in links {
            for (&via, others) in links.iter().filter(|(via, _)| own.contains(via)) {
                for &to in others.difference(own) {
                    let period = self
                        .detours
                        .entry(Detour { from, via, to })
                        .or_insert(now..=now);
                    let is_ongoing = *period.end() == previous;
                    *period = if is_ongoing { *period.start() } else { now }..=now;
                }
            }
        }
    }

    pub(crate) fn observe_disk_alarm(&mut self, now: Duration, node: NodeId) {
        self.disk_alarms.insert(node, now);
    }

    pub(crate) fn disks_are_slow(&mut self, until: Duration) {
        self.slow_until = self.slow_until.max(Some(until));
    }

    /// Checks an observation of a shard. `had_fault` returns whether, since a given time, a node
    /// has been faulted or has lacked a majority because of faults on other nodes.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        shard: u16,
        seen: ObservedShard,
        had_fault: impl Fn(NodeId, Duration) -> bool,
    ) -> Result<(), String> {
        let ObservedShard {
            leader,
            preferred,
            replicas,
        } = seen;
        let history = self.shards.entry(shard).or_default();
        if history.replicas != replicas {
            history.placed = (!history.replicas.is_empty()).then_some(now);
            history.replicas = replicas;
        }
        if let Some(node) = preferred {
            history.preferred.insert(node, now);
        }
        let before = history.leader.replace((leader, now));
        let Some((before, last)) = before else {
            return Ok(());
        };
        let is_away = |node: &NodeId| had_fault(*node, last.saturating_sub(RESPONSE_DELAY));
        history.rivals.retain(is_away);
        let had_rival = !history.rivals.is_empty();
        if before != leader {
            history.rivals.clear();
        }
        // The same node may have been re-elected in a new term.
        let term = history.roles.get(&leader).and_then(|role| role.term());
        if std::mem::replace(&mut history.term, term) != term || before != leader {
            let may_outvote = |role: &Role| term.is_some_and(|term| role.may_have_voted_in(term));
            let rivals = history.roles.iter().filter(|(_, role)| may_outvote(role));
            let others = rivals.map(|(node, _)| *node).filter(|node| *node != leader);
            history.rivals.extend(others.filter(is_away));
        }
        if before == leader {
            return Ok(());
        }
        let is_recent = |at: &Duration| *at + MOVE_WINDOW >= now;
        // The handover target may have been marked down since, so that another node is now
        // preferred.
        let failed_as_next =
            |(next, at): (&NodeId, &Duration)| *at >= last && had_fault(*next, last);
        let avoids_broken_link = |(detour, period): (&Detour, &RangeInclusive<Duration>)| {
            let (start, end) = (*period.start(), *period.end());
            (detour.from, detour.via) == (before, leader)
                && end >= start + BROKEN_LINK_DELAY
                && end + RESPONSE_DELAY >= last
                && had_fault(detour.to, start.saturating_sub(LINK_TIMEOUT))
        };
        let may_move = history.preferred.get(&leader).is_some_and(is_recent)
            || history.placed.as_ref().is_some_and(is_recent)
            // Faults can delay a change of replicas indefinitely.
            || !history.replicas.contains(&before)
            || had_fault(before, last)
            || self.disk_alarms.get(&before) >= Some(&last)
            || had_rival
            || self.detours.iter().any(avoids_broken_link)
            || (preferred != Some(before) && self.slow_until >= Some(last))
            || history.preferred.iter().any(failed_as_next);
        if may_move {
            return Ok(());
        }
        Err(format!(
            "shard {shard} moved from fault-free node {before} to node {leader}, which is not preferred: {history:?}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn at(s: u64) -> Duration {
        Duration::from_secs(s)
    }

    fn seen(leader: NodeId, preferred: NodeId) -> ObservedShard {
        ObservedShard {
            leader,
            preferred: Some(preferred),
            replicas: vec![A, B, C],
        }
    }

    #[test]
    fn move_from_fault_free_leader_is_detected() {
        let mut moves = Moves::default();
        let fault_free = |_, _| false;
        moves.check(at(1), 0, seen(A, A), fault_free).unwrap();
        moves.check(at(2), 1, seen(B, B), fault_free).unwrap();
        moves.check(at(3), 0, seen(A, A), fault_free).unwrap();
        assert!(moves.check(at(4), 0, seen(B, A), fault_free).is_err());
    }

    #[test]
    fn leader_may_hand_over_only_during_its_own_disk_alarm() {
        for (node, alarm_s, is_tolerated) in [(A, 5, true), (A, 4, false), (B, 5, false)] {
            let (mut moves, fault_free) = (Moves::default(), |_, _| false);
            moves.observe_disk_alarm(at(alarm_s), node);
            moves.check(at(5), 0, seen(A, C), fault_free).unwrap();
            let moved = moves.check(at(6), 0, seen(B, C), fault_free);
            assert_eq!(moved.is_ok(), is_tolerated, "{node}, {alarm_s}");
        }
    }

    #[test]
    fn slow_disks_allow_move_only_during_handover() {
        let fault_free = |_, _| false;
        for (preferred, slow_s, is_tolerated) in [(C, 5, true), (A, 5, false), (C, 0, false)] {
            let mut moves = Moves::default();
            moves.disks_are_slow(at(slow_s));
            moves
                .check(at(1), 0, seen(A, preferred), fault_free)
                .unwrap();
            let moved = moves.check(at(2), 0, seen(B, preferred), fault_free);
            assert_eq!(moved.is_ok(), is_tolerated);
        }
    }

    #[test]
    fn only_replica_that_failed_during_election_may_depose_winner() {
        for (former, role, away_s, is_tolerated) in [
            (A, Role::Leaderless(4), 7, true),
            (B, Role::Leaderless(4), 7, true),
            (A, Role::Leaderless(3), 7, false),
            (A, Role::Leader(4), 7, false),
            (A, Role::Follower, 7, false),
            (A, Role::Leaderless(4), 3, false),
        ] {
            let mut moves = Moves::default();
            let had_fault = |node, since| node == A && since < at(away_s);
            moves
                .check(at(1), 0, seen(former, former), had_fault)
                .unwrap();
            moves.observe_role(0, A, role);
            moves.observe_role(0, B, Role::Leader(5));
            for s in 2..=7 {
                moves.check(at(s), 0, seen(B, B), had_fault).unwrap();
            }
            let moved = moves.check(at(8), 0, seen(C, B), had_fault);
            assert_eq!(moved.is_ok(), is_tolerated, "{role:?}, {away_s}");
        }
    }

    #[test]
    fn leader_may_hand_over_only_around_lasting_break_of_link_to_faulted_node() {
        for (broken_s, successor, faulted, is_tolerated) in [
            (&[8, 9][..], B, C, true),
            (&[9], B, C, false),
            (&[7, 9], B, C, false),
            (&[3, 4], B, C, false),
            (&[8, 9], C, C, false),
            (&[8, 9], B, NodeId(4), false),
        ] {
            let mut moves = Moves::default();
            let had_fault = |node, _| node == faulted;
            for s in 1..=9 {
                let own = if broken_s.contains(&s) {
                    vec![A, B]
                } else {
                    vec![A, B, C]
                };
                let links = [(A, BTreeSet::from_iter(own)), (B, [A, B, C].into())];
                moves.observe_links(at(s), &links.into());
                moves.check(at(s), 0, seen(A, A), had_fault).unwrap();
            }
            let moved = moves.check(at(10), 0, seen(successor, A), had_fault);
            assert_eq!(moved.is_ok(), is_tolerated, "{broken_s:?}, {successor}");
        }
    }

    #[test]
    fn leader_outside_replica_set_may_step_down_at_any_time() {
        let mut moves = Moves::default();
        let fault_free = |_, _| false;
        moves
            .check(at(1), 0, seen(NodeId(4), A), fault_free)
            .unwrap();
        moves.check(at(60), 0, seen(B, A), fault_free).unwrap();
        assert!(moves.check(at(61), 0, seen(C, A), fault_free).is_err());
    }

    #[test]
    fn failed_handover_allows_one_move() {
        let mut moves = Moves::default();
        let stopped = |node, _| node == A;
        moves.check(at(1), 0, seen(B, A), stopped).unwrap();
        moves.check(at(2), 0, seen(C, B), stopped).unwrap();
        moves.check(at(3), 0, seen(B, B), stopped).unwrap();
        assert!(moves.check(at(4), 0, seen(C, B), stopped).is_err());
    }

    #[test]
    fn move_is_allowed_after_fault_preference_or_replica_change() {
        let mut moves = Moves::default();
        let fault_free = |_, _| false;
        moves.check(at(1), 0, seen(A, A), fault_free).unwrap();
        let faulted = |node, since| node == A && since == at(1);
        moves.check(at(20), 0, seen(B, B), faulted).unwrap();
        moves.check(at(21), 0, seen(A, A), fault_free).unwrap();
        moves.check(at(40), 0, seen(A, A), fault_free).unwrap();
        let placed = ObservedShard {
            replicas: vec![A, B],
            ..seen(C, A)
        };
        moves.check(at(41), 0, placed, fault_free).unwrap();
        let next_faulted = |node, _| node == B;
        moves.check(at(60), 0, seen(C, B), fault_free).unwrap();
        moves.check(at(80), 0, seen(C, B), fault_free).unwrap();
        moves.check(at(81), 0, seen(A, B), next_faulted).unwrap();
        assert!(moves.check(at(82), 0, seen(C, B), fault_free).is_err());
        moves.record_manual_move(at(83), 0, A);
        moves.check(at(84), 0, seen(A, B), fault_free).unwrap();
    }
}
