//! The `overload` invariant: slow disks, stalls and greedy clients only slow the cluster down.
//!
//! No client that reads its socket loses its connection, no publish to a queue without limits is
//! nacked, and elections end while the overload lasts. All of this holds until the run's first
//! fault of another kind, and not in runs that change the placement.
//!
//! A shard may still return to its preferred leader once, because a node with a slow disk takes its shards
//! back one at a time, and repeats a failed attempt after a pause. Packet loss that a node reports is a
//! change of faults for the groups in which it votes.
//!
//! However long its elections take, each shard must commit at least every [`COMMIT_TIMEOUT`].

use crate::faults::Conditions;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{NodeId, ShardId};
use warren_node::{Node, preferred_leader_among};

/// The time after a change of faults within which elections must end. Each of five nodes has
/// stalled by then, and its shards have returned.
const ADAPTATION_TIME: Duration = Duration::from_secs(10);

/// The longest time without a commit. An election needs five writes in sequence, and each can take
/// seconds on a saturated disk.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(25);

/// The terms that a return takes if the preferred leader loses its election.
const RETURN_TERMS_MAX: u64 = 2;

/// The role of a shard's replica.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    PreferredLeader,
    StandIn,
    Follower,
}

/// Tracks whether overload is the only explanation for a failure, and the terms of all Raft groups.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    applies: bool,
    /// The highest term of each shard, and under `None` that of the metadata group.
    terms: BTreeMap<Option<ShardId>, u64>,
    /// When each shard last had a leader or began a term. A slow election counts from that time, not from
    /// its end.
    election_since: BTreeMap<ShardId, Duration>,
    /// The term of each shard's last leader, unless that was its preferred leader.
    stand_in_terms: BTreeMap<ShardId, u64>,
    /// For each shard, the term of the stand-in whose late succession was tolerated.
    late_returns: BTreeMap<ShardId, u64>,
    /// When each node last reported packet loss that the network explains.
    lossy_at: BTreeMap<NodeId, Duration>,
    /// Each shard's commit index, and when it last rose or had nothing to commit.
    commits: BTreeMap<ShardId, (Option<u64>, Duration)>,
}

impl Overload {
    pub(crate) const NAME: &str = "overload";

    /// Makes the invariant apply from now on.
    pub(crate) fn begin(&mut self) {
        self.applies = true;
    }

    /// Ends the invariant for the rest of the run, because a fault may explain any later failure.
    pub(crate) fn end(&mut self) {
        self.applies = false;
    }

    /// Records that a node reports packet loss, which is a reason to hand its groups over.
    pub(crate) fn record_loss(&mut self, node: NodeId, now: Duration) {
        self.lossy_at.insert(node, now);
    }

    /// Returns since when the faults of a group with these voters have not changed.
    fn unchanged_since(&self, voters: &[NodeId], conditions: &Conditions) -> Duration {
        let losses = voters.iter().filter_map(|voter| self.lossy_at.get(voter));
        losses.copied().fold(conditions.since, Duration::max)
    }

    /// Checks a lost connection or a nack.
    pub(crate) fn check_failure(&self, failure: impl fmt::Display) -> Result<(), String> {
        match self.applies {
            true => Err(format!("{failure}, although no node or link has failed")),
            false => Ok(()),
        }
    }

    /// Checks that every shard keeps committing. Call it periodically.
    pub(crate) fn check_commits(
        &mut self,
        running: &[(usize, Arc<Node>)],
        now: Duration,
    ) -> Result<(), String> {
        let Some((_, first)) = running.first().filter(|_| self.applies) else {
            return Ok(());
        };
        let shards = first.metadata().table().read().shard_count();
        for shard in (0..shards).map(ShardId) {
            let replicas = running.iter().filter_map(|(_, n)| n.shard_status(shard));
            let replicas = Vec::from_iter(replicas);
            let term = replicas.iter().map(|replica| replica.term).max();
            let is_idle = replicas
                .iter()
                .any(|replica| replica.leading == term && replica.committed >= replica.last_log);
            let committed = replicas.iter().filter_map(|r| r.committed).max();
            self.observe_commit(shard, committed, is_idle, now)?;
        }
        Ok(())
    }

    /// Records a shard's commit index. It `is_idle` if its leader has committed its whole log.
    fn observe_commit(
        &mut self,
        shard: ShardId,
        committed: Option<u64>,
        is_idle: bool,
        now: Duration,
    ) -> Result<(), String> {
        let (index, since) = self.commits.entry(shard).or_insert((committed, now));
        if is_idle || committed > *index {
            (*index, *since) = (committed.max(*index), now);
        }
        match now > *since + COMMIT_TIMEOUT {
            true => Err(format!(
                "shard {} has committed nothing since {since:?}, although no node or link has failed",
                shard.0
            )),
            false => Ok(()),
        }
    }

    /// Checks that no group has begun a term too late. Call it periodically.
    pub(crate) fn check_elections(
        &mut self,
        running: &[(usize, Arc<Node>)],
        conditions: &Conditions,
        now: Duration,
    ) -> Result<(), String> {
        // Once the faults have ended, `preferred-leaders` limits the elections.
        if !self.applies || !conditions.has_faults {
            return Ok(());
        }
        for (_, node) in running {
            let metadata = node.metadata().status();
            let voters = metadata.members.iter().filter(|member| member.voter);
            let voters = Vec::from_iter(voters.map(|member| member.node));
            let lasted = now.saturating_sub(self.unchanged_since(&voters, conditions));
            self.observe_term(None, metadata.term, lasted)?;
            let shards = node.metadata().table().read().shard_count();
            for status in (0..shards).filter_map(|shard| node.shard_status(ShardId(shard))) {
                let preferred = || {
                    preferred_leader_among(&node.metadata().table().read(), status.shard, |_| true)
                };
                let role = match status.leading {
                    Some(_) if preferred() == Some(node.id()) => Role::PreferredLeader,
                    Some(_) => Role::StandIn,
                    None => Role::Follower,
                };
                let since = self.unchanged_since(&status.voters, conditions);
                self.observe_replica(status.shard, status.term, role, since, now)?;
            }
        }
        Ok(())
    }

    /// Records the term of a shard's replica, under faults that have not changed since `faults_since`.
    fn observe_replica(
        &mut self,
        shard: ShardId,
        term: u64,
        role: Role,
        faults_since: Duration,
        now: Duration,
    ) -> Result<(), String> {
        let since = self.election_since.get(&shard).copied().unwrap_or(now);
        if role != Role::Follower || self.terms.get(&Some(shard)) < Some(&term) {
            self.election_since.insert(shard, now);
        }
        let verdict = self.observe_term(Some(shard), term, since.saturating_sub(faults_since));
        let verdict = verdict.or_else(|late| self.is_first_return(shard, term).ok_or(late));
        if role == Role::StandIn {
            self.stand_in_terms.insert(shard, term);
        } else if role == Role::PreferredLeader {
            self.stand_in_terms.remove(&shard);
        }
        verdict
    }

    /// Returns whether a late `term` belongs to the first such attempt to replace the shard's stand-in.
    fn is_first_return(&mut self, shard: ShardId, term: u64) -> bool {
        self.stand_in_terms.get(&shard).is_some_and(|&stand_in| {
            *self.late_returns.entry(shard).or_insert(stand_in) == stand_in
                && term <= stand_in + RETURN_TERMS_MAX
        })
    }

    /// Records a group's term, after the current faults have `lasted` for some time.
    fn observe_term(
        &mut self,
        shard: Option<ShardId>,
        term: u64,
        lasted: Duration,
    ) -> Result<(), String> {
        let highest = self.terms.entry(shard).or_insert(term);
        let is_new = term > *highest;
        *highest = term.max(*highest);
        if !is_new || lasted <= ADAPTATION_TIME {
            return Ok(());
        }
        let group = shard.map_or("the metadata group".into(), |s| format!("shard {}", s.0));
        Err(format!(
            "elections do not end: {group} began term {term} after {lasted:?} of unchanged overload"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::Role::{Follower, PreferredLeader, StandIn};
    use super::*;

    #[test]
    fn client_failure_is_tolerated_only_after_another_fault() {
        let mut overload = Overload::default();
        overload.begin();
        assert!(overload.check_failure("nacked").is_err());
        overload.end();
        assert_eq!(overload.check_failure("nacked"), Ok(()));
    }

    #[test]
    fn new_term_is_tolerated_only_while_the_cluster_adapts() {
        let mut overload = Overload::default();
        let verdicts = [(1, 0), (3, 9), (2, 11), (3, 12), (4, 13)].map(|(term, seconds)| {
            let lasted = Duration::from_secs(seconds);
            overload.observe_term(None, term, lasted).is_ok()
        });
        assert_eq!(verdicts, [true, true, true, true, false]);
    }

    #[test]
    fn packet_loss_concerns_only_the_groups_of_its_node() {
        let (mut overload, at) = (Overload::default(), Duration::from_secs(7));
        overload.record_loss(NodeId(1), at);
        let since = [[1, 2], [2, 3]]
            .map(|voters| overload.unchanged_since(&voters.map(NodeId), &Conditions::default()));
        assert_eq!(since, [at, Duration::ZERO]);
    }

    #[test]
    fn shard_must_commit_unless_it_is_idle() {
        let mut overload = Overload::default();
        let states = [
            (1, false, 0),
            (1, true, 30),
            (2, false, 50),
            (2, false, 75),
            (2, false, 76),
        ];
        let verdicts = states.map(|(index, is_idle, seconds)| {
            let now = Duration::from_secs(seconds);
            let verdict = overload.observe_commit(ShardId(0), Some(index), is_idle, now);
            verdict.is_ok()
        });
        assert_eq!(verdicts, [true, true, true, true, false]);
    }

    /// Returns the verdicts on a replica's term and role at the given seconds.
    fn verdicts<const N: usize>(states: [(u64, Role, u64); N]) -> [bool; N] {
        let mut overload = Overload::default();
        states.map(|(term, role, seconds)| {
            let now = Duration::from_secs(seconds);
            overload
                .observe_replica(ShardId(0), term, role, Duration::ZERO, now)
                .is_ok()
        })
    }

    #[test]
    fn slow_election_of_a_shard_is_tolerated_but_not_a_further_one() {
        let states = [
            (1, PreferredLeader, 9),
            (1, Follower, 11),
            (2, Follower, 12),
            (3, Follower, 13),
        ];
        assert_eq!(verdicts(states), [true, true, true, false]);
    }

    #[test]
    fn only_a_stand_in_may_be_replaced_late_and_only_once() {
        let twice = [
            (1, StandIn, 11),
            (2, Follower, 12),
            (3, StandIn, 13),
            (4, Follower, 14),
        ];
        assert_eq!(verdicts(twice), [true, true, true, false]);
        assert_eq!(
            verdicts([(1, StandIn, 11), (4, Follower, 12)]),
            [true, false]
        );
        let preferred = [(1, StandIn, 8), (2, PreferredLeader, 11), (3, Follower, 12)];
        assert_eq!(verdicts(preferred), [true, true, false]);
    }
}
