//! The other nodes' reports on this node's data, and the verdict that follows. Pure: time comes in
//! with each call.
//!
//! A node that has started may have promised more than its disk shows, if somebody has put an older
//! one back. Every node that it was linked with since the copy was made knows a later edition, so
//! it need only ask enough of them:
//! - One that knows a later edition is enough: the data is older than it was.
//! - With the word of all others nothing can have been forgotten that counts: what a node promises,
//!   it promises to one of them.
//! - With a majority's, one of which has heard of this node up to its end, or nearly so, the rest
//!   need not be waited for, but for a moment: links come up one after the other.
//! - Otherwise those that are missing get some time. They may be gone for good, and the cluster
//!   must go on: that this node was in touch with nobody but them since a copy was made that is
//!   then put back while they are away, nobody who is there could tell.
//! - Without a majority there is nothing to take part in, so it gets longer. But not for ever:
//!   members may have been replaced while this node was away, and its data still names the former
//!   ones.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;
use warren_model::{Incarnation, planted};

/// An edition of a node's data: which start of the node has written it, and a count.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct DataGeneration(pub(crate) u64);

/// Editions that a node may have written before its end without anybody's hearing of them.
const UNREPORTED_MAX: u64 = 2;
/// How long links may take that come up together with the first.
const LINK_GRACE_PERIOD: Duration = Duration::from_millis(100);
/// By how much longer a majority is waited for than those that are missing beside one.
const NO_MAJORITY_FACTOR: u32 = 10;
const INCARNATION_SHIFT: u32 = 32;

impl DataGeneration {
    /// The edition before the first one of a start.
    pub(crate) fn before(incarnation: Incarnation) -> Self {
        Self(incarnation.0 << INCARNATION_SHIFT)
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The start that has written it.
    pub(crate) fn incarnation(self) -> Incarnation {
        Incarnation(self.0 >> INCARNATION_SHIFT)
    }
}

/// The reports of other nodes since this node's start.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    /// The edition that was on the disk at the start.
    at_startup: DataGeneration,
    /// Whether this node votes in the metadata group.
    votes: bool,
    /// Names of the other nodes, and whether they vote there.
    others: BTreeMap<String, bool>,
    /// Of whom the word is there, and whether it was in touch with this node until its end.
    reported: BTreeMap<String, bool>,
    /// The latest edition that somebody knows of, if that is later than it can be.
    later: Option<DataGeneration>,
    /// Since when anybody has been heard.
    first: Option<Instant>,
    /// Since when a majority has been heard.
    majority: Option<Instant>,
}

/// The verdict on this node's data.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum RollbackVerdict {
    /// Nobody who would have to know knows anything later.
    Current,
    /// Somebody knows a later edition than this one.
    RolledBack,
    /// Not enough have said anything: ask again then, or when somebody has.
    Undecided(Option<Instant>),
}

impl PeerReports {
    /// `members` are the metadata group's by name, and whether they vote; where there is no group
    /// yet, nobody does.
    pub(crate) fn new(
        at_startup: DataGeneration,
        me: &str,
        mut members: BTreeMap<String, bool>,
    ) -> Self {
        Self {
            at_startup,
            votes: members.remove(me).unwrap_or(false),
            others: members,
            ..Self::default()
        }
    }

    /// Somebody says what edition of this node's data it knows. `now` is the one on the disk. One
    /// of an older release keeps no editions, and is taken to know none.
    pub(crate) fn record(
        &mut self,
        name: &str,
        known: Option<DataGeneration>,
        current: DataGeneration,
    ) {
        let is_first = !self.reported.contains_key(name);
        // Linked nodes have been told of the editions that this start has written; a node that
        // hears of this start for the first time knows earlier ones only.
        let latest = if is_first { self.at_startup } else { current };
        let known = known.unwrap_or(latest);
        if known > latest {
            self.later = self.later.max(Some(known));
        }
        if is_first {
            let in_contact = known.0 + UNREPORTED_MAX >= self.at_startup.0;
            self.reported.insert(name.to_owned(), in_contact);
        }
    }

    /// The edition that was on the disk at the start.
    pub(crate) fn at_startup(&self) -> DataGeneration {
        self.at_startup
    }

    /// Whether a node has said anything since this one's start.
    pub(crate) fn has_reported(&self, name: &str) -> bool {
        self.reported.contains_key(name)
    }

    /// The latest edition that somebody knows, if this node's data is older.
    pub(crate) fn later(&self) -> Option<DataGeneration> {
        self.later
    }

    /// `patience` is what those that are missing get once a majority has been heard.
    pub(crate) fn evaluate(&mut self, now: Instant, timeout: Duration) -> RollbackVerdict {
        if self.later.is_some() && !planted!(OlderCopyTrusted) {
            return RollbackVerdict::RolledBack;
        }
        if self.others.keys().all(|name| self.has_reported(name)) {
            return RollbackVerdict::Current;
        }
        if self.reported.is_empty() {
            return RollbackVerdict::Undecided(None);
        }
        let first = *self.first.get_or_insert(now);
        let until = if !self.is_majority() {
            first + timeout * NO_MAJORITY_FACTOR
        } else {
            let majority = *self.majority.get_or_insert(now);
            let in_contact = self.reported.values().any(|in_contact| *in_contact);
            majority
                + if in_contact {
                    LINK_GRACE_PERIOD
                } else {
                    timeout
                }
        };
        if now >= until {
            RollbackVerdict::Current
        } else {
            RollbackVerdict::Undecided(Some(until))
        }
    }

    /// Whether those that have been heard are a majority with this node. Anybody is where nobody
    /// votes.
    fn is_majority(&self) -> bool {
        let voters = || self.others.iter().filter(|(_, votes)| **votes);
        let reported = voters().filter(|(name, _)| self.has_reported(name)).count();
        let (here, all) = (usize::from(self.votes), voters().count());
        all == 0 || reported + here > (all + here) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    fn generation(incarnation: u64, count: u64) -> DataGeneration {
        DataGeneration(DataGeneration::before(Incarnation(incarnation)).0 + count)
    }

    /// Of node "a", which votes as these do.
    fn reports(at_startup: DataGeneration, others: &[&str]) -> PeerReports {
        let all = others.iter().chain(&["a"]);
        PeerReports::new(
            at_startup,
            "a",
            all.map(|name| ((*name).into(), true)).collect(),
        )
    }

    #[test]
    fn single_node_needs_no_reports() {
        let mut alone = reports(generation(4, 9), &[]);
        assert_eq!(
            alone.evaluate(Instant::now(), TIMEOUT),
            RollbackVerdict::Current
        );
    }

    #[test]
    fn newer_generation_from_any_peer_detects_rollback() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        for later in [generation(4, 10), generation(5, 1)] {
            let mut three = reports(at_startup, &["b", "c"]);
            three.record("b", Some(later), at_startup);
            assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
            three.record("c", Some(at_startup), at_startup);
            assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
            assert_eq!(three.later(), Some(later));
        }
        // A node that is new here, or has replaced another one, is none of those that must have
        // been heard, and is believed all the same.
        let mut three = reports(at_startup, &["b", "c"]);
        three.record("d", Some(generation(4, 10)), at_startup);
        assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
    }

    #[test]
    fn reports_from_all_peers_decide_immediately() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        for known in [at_startup, generation(3, 2), DataGeneration::default()] {
            let mut three = reports(at_startup, &["b", "c"]);
            for name in ["b", "c"] {
                three.record(name, Some(known), at_startup);
            }
            assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::Current);
        }
    }

    #[test]
    fn majority_with_recently_connected_peer_needs_only_grace_period() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let soon = now + LINK_GRACE_PERIOD;
        let mut three = reports(at_startup, &["b", "c"]);
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(None)
        );
        three.record("b", Some(generation(4, 7)), at_startup);
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(soon))
        );
        assert_eq!(three.evaluate(soon, TIMEOUT), RollbackVerdict::Current);
        let mut five = reports(at_startup, &["b", "c", "d", "e"]);
        five.record("b", Some(at_startup), at_startup);
        let late = now + TIMEOUT * NO_MAJORITY_FACTOR;
        assert_eq!(
            five.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(late))
        );
        five.record("c", Some(generation(2, 7)), at_startup);
        assert_eq!(
            five.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(soon))
        );
        assert_eq!(five.evaluate(soon, TIMEOUT), RollbackVerdict::Current);
    }

    #[test]
    fn majority_without_recent_contact_waits_for_timeout() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut three = reports(at_startup, &["b", "c"]);
        // It was away when this node wrote last.
        three.record("b", Some(generation(4, 2)), at_startup);
        let until = now + TIMEOUT;
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(until))
        );
        assert_eq!(three.evaluate(until, TIMEOUT), RollbackVerdict::Current);
    }

    /// Only voters make a majority: a cluster of seven goes on with three of five.
    #[test]
    fn learners_do_not_count_towards_majority() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let votes = [
            ("a", true),
            ("b", true),
            ("c", true),
            ("d", true),
            ("e", true),
        ];
        let learns = [("f", false), ("g", false)];
        let all = votes.iter().chain(&learns);
        let all: BTreeMap<_, _> = all.map(|(name, votes)| ((*name).into(), *votes)).collect();
        for (me, reported) in [("a", &["b", "c"][..]), ("f", &["a", "b", "c"][..])] {
            let mut seven = PeerReports::new(at_startup, me, all.clone());
            for name in reported {
                let late = now + TIMEOUT * NO_MAJORITY_FACTOR;
                seven.record("g", Some(at_startup), at_startup);
                assert_eq!(
                    seven.evaluate(now, TIMEOUT),
                    RollbackVerdict::Undecided(Some(late))
                );
                seven.record(name, Some(at_startup), at_startup);
            }
            assert_eq!(
                seven.evaluate(now + LINK_GRACE_PERIOD, TIMEOUT),
                RollbackVerdict::Undecided(Some(now + LINK_GRACE_PERIOD * 2))
            );
            assert_eq!(
                seven.evaluate(now + LINK_GRACE_PERIOD * 2, TIMEOUT),
                RollbackVerdict::Current
            );
        }
    }

    /// A node that was away meanwhile knows only members that are there no more.
    #[test]
    fn wait_for_replaced_members_times_out() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut three = reports(at_startup, &["b", "c"]);
        for name in ["d", "e"] {
            three.record(name, Some(DataGeneration::default()), at_startup);
        }
        let late = now + TIMEOUT * NO_MAJORITY_FACTOR;
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(late))
        );
        assert_eq!(three.evaluate(late, TIMEOUT), RollbackVerdict::Current);
    }

    /// Its configuration may name nodes that are yet to come.
    #[test]
    fn new_node_needs_one_report() {
        let now = Instant::now();
        let names = ["a", "b", "c", "d", "e"];
        let names = names.map(|name| (name.to_owned(), false)).into();
        let mut new = PeerReports::new(DataGeneration::default(), "e", names);
        assert_eq!(new.evaluate(now, TIMEOUT), RollbackVerdict::Undecided(None));
        new.record(
            "a",
            Some(DataGeneration::default()),
            DataGeneration::default(),
        );
        assert_eq!(
            new.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(now + LINK_GRACE_PERIOD))
        );
        assert_eq!(
            new.evaluate(now + LINK_GRACE_PERIOD, TIMEOUT),
            RollbackVerdict::Current
        );
    }

    #[test]
    fn current_incarnation_generation_is_not_rollback() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut three = reports(at_startup, &["b", "c"]);
        three.record("b", Some(at_startup), at_startup);
        // A link that comes up again.
        three.record("b", Some(generation(5, 3)), generation(5, 4));
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(now + LINK_GRACE_PERIOD))
        );
        // A node that was away all the time cannot know of this start: there was another one after
        // that which the disk shows.
        three.record("c", Some(generation(4, 10)), generation(5, 4));
        assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
        // A process that goes on from what its memory was, as a virtual machine's that was put
        // back.
        let mut resumed = reports(at_startup, &["b"]);
        resumed.record("b", Some(at_startup), at_startup);
        resumed.record("b", Some(generation(5, 8)), generation(5, 4));
        assert_eq!(resumed.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
    }

    #[test]
    fn peers_on_older_release_report_no_rollback() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut three = reports(at_startup, &["b", "c"]);
        for name in ["b", "c"] {
            three.record(name, None, at_startup);
        }
        assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::Current);
    }
}
