//! Decides from the peers' reports whether this node's data was rolled back. The module does no I/O
//! and reads no clock: callers pass in the time.
//!
//! If an older copy of the data was restored, the node may have voted for or acknowledged more than
//! its disk shows. Every peer that was connected to it after the copy was taken knows a later
//! generation, so the node only needs enough reports:
//! - One report of a later generation proves a rollback.
//! - If all peers report and none knows a later generation, nothing that matters was forgotten,
//!   because every vote and acknowledgement went to one of them.
//! - If a majority reports, including a peer that was in contact with this node until about when it
//!   stopped, the rest get only a short grace period, since links come up one at a time.
//! - Without such a peer, the missing voters may have confirmed messages together with this node
//!   after the copy was taken. If they and this node are a majority, it waits for them without a
//!   timeout. It follows its peers' newer memberships meanwhile, so it awaits no former member.
//! - In the other cases, the rest get a timeout, because they may be gone permanently. It is longer
//!   while there is no quorum to join. An orderly stop of one node after another is such a case:
//!   any majority must be able to start after it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;
use warren_model::{Incarnation, mutant};

/// A generation of a node's data: the incarnation that wrote it in the upper 32 bits, and a counter
/// in the lower.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct DataGeneration(pub(crate) u64);

/// Number of generations that a node may write just before it stops without any peer learning of
/// them.
const UNREPORTED_MAX: u64 = 2;
/// Number of generations that a node may write while its peers and then it stop in turn.
const ORDERLY_STOP_MAX: u64 = 8;
/// Grace period for links that come up at about the same time as the first ones.
const LINK_GRACE_PERIOD: Duration = Duration::from_millis(100);
/// Multiplier of the report timeout while no majority has reported.
const NO_MAJORITY_FACTOR: u32 = 10;
const INCARNATION_SHIFT: u32 = 32;

impl DataGeneration {
    /// Returns the value just before an incarnation's first generation.
    pub(crate) fn before(incarnation: Incarnation) -> Self {
        Self(incarnation.0 << INCARNATION_SHIFT)
    }

    /// Returns an incarnation's first generation. The counter has room for 34 years after it.
    pub(crate) fn first(incarnation: Incarnation, random: u32) -> Self {
        Self(Self::before(incarnation).0 + u64::from(random >> 1) + 1)
    }

    pub(crate) fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the incarnation that wrote this generation.
    pub(crate) fn incarnation(self) -> Incarnation {
        Incarnation(self.0 >> INCARNATION_SHIFT)
    }
}

/// How long a peer was in contact with this node before this node stopped.
#[derive(Copy, Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Contact {
    /// The cluster continued without the peer.
    Lost,
    /// The peer stopped shortly before this node, in an orderly stop of the cluster.
    UntilShutdown,
    /// The peer saw this node stop.
    UntilStop,
}

/// The peers' reports received since this node started.
#[derive(Debug, Default)]
pub(crate) struct PeerReports {
    /// The generation that was on disk at startup.
    at_startup: DataGeneration,
    /// Whether this node votes in the metadata group.
    votes: bool,
    /// The other members' names, and whether each votes in the metadata group.
    others: BTreeMap<String, bool>,
    /// The members that were not up according to this node's log. An idle cluster writes no
    /// generations, so these alone would not reveal that.
    absent: BTreeSet<String>,
    /// Whether the members that were up had no majority, as after an orderly stop of the cluster.
    was_shut_down: bool,
    /// The peers that have reported.
    reported: BTreeMap<String, Contact>,
    /// The highest reported generation that this node's data lacks, if any.
    later: Option<DataGeneration>,
    /// The peers that have reported a later generation.
    witnesses: BTreeSet<String>,
    /// When the first report was evaluated.
    first: Option<Instant>,
    /// When a majority had first reported.
    majority: Option<Instant>,
}

/// The conclusion drawn from the reports so far.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub(crate) enum RollbackVerdict {
    /// Enough peers have reported, and none knows a later generation.
    Current,
    /// A peer knows a later generation than the one on disk.
    RolledBack,
    /// Too few peers have reported. Evaluate again at the given time, or after the next report.
    Undecided(Option<Instant>),
}

impl PeerReports {
    /// `members` maps the names of the metadata group's members to whether they vote. Before
    /// bootstrap, none votes. `absent` names those that were not up.
    pub(crate) fn new(
        at_startup: DataGeneration,
        me: &str,
        mut members: BTreeMap<String, bool>,
        absent: BTreeSet<String>,
    ) -> Self {
        let voters = members.iter().filter(|(_, votes)| **votes);
        let up = voters.clone().filter(|(name, _)| !absent.contains(*name));
        Self {
            at_startup,
            was_shut_down: up.count() * 2 <= voters.count(),
            absent,
            votes: members.remove(me).unwrap_or(false),
            others: members,
            ..Self::default()
        }
    }

    /// Records that peer `name` knows a generation that this node's data contains.
    pub(crate) fn record(&mut self, name: &str, known: DataGeneration) {
        let missed = self.at_startup.0.saturating_sub(known.0);
        let contact = if self.absent.contains(name) && !self.was_shut_down {
            Contact::Lost
        } else if missed <= UNREPORTED_MAX {
            Contact::UntilStop
        } else if missed <= ORDERLY_STOP_MAX && self.was_shut_down {
            Contact::UntilShutdown
        } else {
            Contact::Lost
        };
        self.reported.entry(name.to_owned()).or_insert(contact);
    }

    /// Records that peer `name` knows a generation that this node's data lacks.
    pub(crate) fn record_rollback(&mut self, name: &str, known: DataGeneration) {
        self.later = self.later.max(Some(known));
        self.witnesses.insert(name.to_owned());
    }

    /// Replaces the other members by those of a newer membership. A new member may be a voter.
    pub(crate) fn replace_members(&mut self, others: BTreeSet<String>) {
        self.others.retain(|name, _| others.contains(name));
        for name in others {
            self.others.entry(name).or_insert(true);
        }
    }

    /// Returns the voters that are awaited without a timeout, because none of the peers that have
    /// reported saw this node stop.
    pub(crate) fn awaited_voters(&self) -> Vec<&str> {
        let missing = Vec::from_iter(self.voters().filter(|name| !self.has_reported(name)));
        if self.best_contact() == Some(Contact::Lost) && self.is_majority_with(missing.len()) {
            missing
        } else {
            Vec::new()
        }
    }

    /// Returns the generation that was on disk at startup.
    pub(crate) fn at_startup(&self) -> DataGeneration {
        self.at_startup
    }

    /// Whether peer `name` has reported since this node started.
    fn has_reported(&self, name: &str) -> bool {
        self.reported.contains_key(name)
    }

    /// Returns the names of the peers that have reported a later generation.
    pub(crate) fn witnesses(&self) -> impl Iterator<Item = &str> {
        self.witnesses.iter().map(String::as_str)
    }

    /// Returns the latest generation that a peer knows, if this node's data is older.
    pub(crate) fn later(&self) -> Option<DataGeneration> {
        self.later
    }

    /// Evaluates the reports. `timeout` is how long to wait for missing peers once a majority has
    /// reported.
    pub(crate) fn evaluate(&mut self, now: Instant, timeout: Duration) -> RollbackVerdict {
        if mutant!(OlderCopyTrusted) {
            self.later = None;
        }
        if self.later.is_some() {
            return RollbackVerdict::RolledBack;
        }
        if self.others.keys().all(|name| self.has_reported(name)) {
            return RollbackVerdict::Current;
        }
        // A sole voter must be able to start after its drained peers were stopped for good.
        let is_sole_voter = self.votes && self.others.values().all(|votes| !votes);
        if (self.reported.is_empty() && !is_sole_voter) || !self.awaited_voters().is_empty() {
            return RollbackVerdict::Undecided(None);
        }
        let first = *self.first.get_or_insert(now);
        let reported = self.voters().filter(|name| self.has_reported(name)).count();
        let until = if !self.is_majority_with(reported) {
            first + timeout * NO_MAJORITY_FACTOR
        } else {
            let majority = *self.majority.get_or_insert(now);
            majority
                + if self.best_contact() == Some(Contact::UntilStop) {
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

    /// Returns the longest contact of any peer that has reported.
    fn best_contact(&self) -> Option<Contact> {
        self.reported.values().copied().max()
    }

    /// Returns the names of the other voters.
    fn voters(&self) -> impl Iterator<Item = &str> {
        let voters = self.others.iter().filter(|(_, votes)| **votes);
        voters.map(|(name, _)| name.as_str())
    }

    /// Whether this node and `peers` other voters form a majority. Always true if no peer votes.
    fn is_majority_with(&self, peers: usize) -> bool {
        let (here, all) = (usize::from(self.votes), self.voters().count());
        all == 0 || peers + here > (all + here) / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(3);

    fn generation(incarnation: u64, count: u64) -> DataGeneration {
        DataGeneration(DataGeneration::before(Incarnation(incarnation)).0 + count)
    }

    /// Returns the reports of node "a" in a group where it and all `others` vote.
    fn reports(at_startup: DataGeneration, others: &[&str]) -> PeerReports {
        reports_without(at_startup, others, &[])
    }

    /// Like [`reports`], if the log says that the nodes `absent` were not up.
    fn reports_without(
        at_startup: DataGeneration,
        others: &[&str],
        absent: &[&str],
    ) -> PeerReports {
        let all = others.iter().chain(&["a"]);
        PeerReports::new(
            at_startup,
            "a",
            all.map(|name| ((*name).into(), true)).collect(),
            absent.iter().copied().map(String::from).collect(),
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
            three.record_rollback("b", later);
            assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
            three.record("c", at_startup);
            assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
            assert_eq!(three.later(), Some(later));
        }
        // A new or replacement node is not among the awaited peers, but its report still counts.
        let mut three = reports(at_startup, &["b", "c"]);
        three.record_rollback("d", generation(4, 10));
        assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::RolledBack);
    }

    #[test]
    fn reports_from_all_peers_decide_immediately() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        for known in [at_startup, generation(3, 2), DataGeneration::default()] {
            let mut three = reports(at_startup, &["b", "c"]);
            for name in ["b", "c"] {
                three.record(name, known);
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
        three.record("b", generation(4, 7));
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(soon))
        );
        assert_eq!(three.evaluate(soon, TIMEOUT), RollbackVerdict::Current);
        let mut five = reports(at_startup, &["b", "c", "d", "e"]);
        five.record("b", at_startup);
        let late = now + TIMEOUT * NO_MAJORITY_FACTOR;
        assert_eq!(
            five.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(late))
        );
        five.record("c", generation(2, 7));
        assert_eq!(
            five.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(soon))
        );
        assert_eq!(five.evaluate(soon, TIMEOUT), RollbackVerdict::Current);
    }

    #[test]
    fn majority_without_recent_contact_waits_for_the_missing_voter() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut three = reports(at_startup, &["b", "c"]);
        // Peer b was absent when this node last wrote.
        three.record("b", generation(4, 2));
        for at in [now, now + TIMEOUT * 1000] {
            assert_eq!(
                three.evaluate(at, TIMEOUT),
                RollbackVerdict::Undecided(None)
            );
        }
        assert_eq!(three.awaited_voters(), ["c"]);
        // An empty node has taken the name.
        three.record("c", DataGeneration::default());
        assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::Current);
    }

    #[test]
    fn peer_that_left_an_idle_cluster_did_not_see_this_node_stop() {
        let at_startup = generation(4, 9);
        let mut three = reports_without(at_startup, &["b", "c"], &["b"]);
        three.record("b", at_startup);
        assert_eq!(three.awaited_voters(), ["c"]);
    }

    #[test]
    fn any_majority_starts_after_a_prompt_orderly_stop() {
        let (at_startup, now) = (generation(4, 20), Instant::now());
        for (missed, until) in [
            (UNREPORTED_MAX, Some(now + LINK_GRACE_PERIOD)),
            (ORDERLY_STOP_MAX, Some(now + TIMEOUT)),
            (ORDERLY_STOP_MAX + 1, None),
        ] {
            let mut three = reports_without(at_startup, &["b", "c"], &["a", "b"]);
            three.record("b", generation(4, 20 - missed));
            assert_eq!(
                three.evaluate(now, TIMEOUT),
                RollbackVerdict::Undecided(until)
            );
        }
    }

    /// The reports may arrive in any order, so a minority must not time out either.
    #[test]
    fn voters_are_awaited_only_while_they_and_this_node_are_a_majority() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut five = reports(at_startup, &["b", "c", "d", "e"]);
        for name in ["b", "c"] {
            five.record(name, generation(4, 2));
            assert_eq!(
                five.evaluate(now, TIMEOUT),
                RollbackVerdict::Undecided(None)
            );
        }
        assert_eq!(five.awaited_voters(), ["d", "e"]);
        five.record("d", generation(4, 2));
        let until = now + TIMEOUT;
        assert_eq!(
            five.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(until))
        );
        assert_eq!(five.evaluate(until, TIMEOUT), RollbackVerdict::Current);
    }

    #[test]
    fn drained_node_is_awaited_only_until_the_timeout() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let members = [("a", true), ("b", true), ("c", false)];
        let members = members.map(|(name, votes)| (name.to_owned(), votes));
        let mut three = PeerReports::new(at_startup, "a", members.into(), BTreeSet::new());
        three.record("b", generation(4, 2));
        assert_eq!(
            three.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(now + TIMEOUT))
        );
    }

    /// Only voters count towards the majority: a cluster of seven continues with three of its five
    /// voters.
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
            let mut seven = PeerReports::new(at_startup, me, all.clone(), BTreeSet::new());
            for name in reported {
                let late = now + TIMEOUT * NO_MAJORITY_FACTOR;
                seven.record("g", at_startup);
                assert_eq!(
                    seven.evaluate(now, TIMEOUT),
                    RollbackVerdict::Undecided(Some(late))
                );
                seven.record(name, at_startup);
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

    /// A node that was absent may list only members that have since been replaced.
    #[test]
    fn successors_of_replaced_members_are_awaited_instead() {
        let (at_startup, now) = (generation(4, 9), Instant::now());
        let mut three = reports(at_startup, &["b", "c"]);
        three.record("d", DataGeneration::default());
        assert_eq!(three.awaited_voters(), ["b", "c"]);
        three.replace_members(["d", "e"].map(String::from).into());
        assert_eq!(three.awaited_voters(), ["e"]);
        three.record("e", DataGeneration::default());
        assert_eq!(three.evaluate(now, TIMEOUT), RollbackVerdict::Current);
    }

    /// A new node's configuration may list nodes that do not exist yet.
    #[test]
    fn new_node_needs_one_report() {
        let now = Instant::now();
        let names = ["a", "b", "c", "d", "e"];
        let names = names.map(|name| (name.to_owned(), false)).into();
        let mut new = PeerReports::new(DataGeneration::default(), "e", names, BTreeSet::new());
        assert_eq!(new.evaluate(now, TIMEOUT), RollbackVerdict::Undecided(None));
        new.record("a", DataGeneration::default());
        assert_eq!(
            new.evaluate(now, TIMEOUT),
            RollbackVerdict::Undecided(Some(now + LINK_GRACE_PERIOD))
        );
        assert_eq!(
            new.evaluate(now + LINK_GRACE_PERIOD, TIMEOUT),
            RollbackVerdict::Current
        );
    }
}
