//! The `overload` invariant: slow disks, stalls and greedy clients only slow the cluster down.
//!
//! No client that reads its socket loses its connection, no publish to a queue without limits is
//! nacked, and elections end while the overload lasts. All of this holds until the run's first
//! fault of another kind, and not in runs that change the placement or begin below feature level
//! 11.

use crate::faults::Conditions;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use warren_model::ShardId;
use warren_node::Node;

/// The time after a change of faults within which elections must end. Each of five nodes has
/// stalled by then, and its shards have returned.
const ADAPTATION_TIME: Duration = Duration::from_secs(10);

/// Tracks whether overload is the only explanation for a failure, and the terms of all Raft groups.
#[derive(Debug, Default)]
pub(crate) struct Overload {
    applies: bool,
    /// The highest term of each shard, and under `None` that of the metadata group.
    terms: BTreeMap<Option<ShardId>, u64>,
    /// When each shard last had a leader or began a term. A slow election counts from that time, not from
    /// its end.
    election_since: BTreeMap<ShardId, Duration>,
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

    /// Checks a lost connection or a nack.
    pub(crate) fn check_failure(&self, failure: impl fmt::Display) -> Result<(), String> {
        match self.applies {
            true => Err(format!("{failure}, although no node or link has failed")),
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
        let lasted = now.saturating_sub(conditions.since);
        for (_, node) in running {
            self.observe_term(None, node.metadata().status().term, lasted)?;
            let shards = node.metadata().table().read().shard_count();
            for status in (0..shards).filter_map(|shard| node.shard_status(ShardId(shard))) {
                let is_leader = status.leading.is_some();
                self.observe_replica(status.shard, status.term, is_leader, conditions.since, now)?;
            }
        }
        Ok(())
    }

    /// Records the term of a shard's replica, under faults that have not changed since `faults_since`.
    fn observe_replica(
        &mut self,
        shard: ShardId,
        term: u64,
        is_leader: bool,
        faults_since: Duration,
        now: Duration,
    ) -> Result<(), String> {
        let since = self.election_since.get(&shard).copied().unwrap_or(now);
        if is_leader || self.terms.get(&Some(shard)) < Some(&term) {
            self.election_since.insert(shard, now);
        }
        self.observe_term(Some(shard), term, since.saturating_sub(faults_since))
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
    fn slow_election_of_a_shard_is_tolerated_but_not_a_further_one() {
        let mut overload = Overload::default();
        let states = [(1, true, 9), (1, false, 11), (2, false, 12), (3, false, 13)];
        let verdicts = states.map(|(term, is_leader, seconds)| {
            let now = Duration::from_secs(seconds);
            overload
                .observe_replica(ShardId(0), term, is_leader, Duration::ZERO, now)
                .is_ok()
        });
        assert_eq!(verdicts, [true, true, true, false]);
    }
}
