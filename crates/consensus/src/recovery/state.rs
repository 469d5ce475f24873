//! The recovery state machine. It does no I/O and reads no clock.
//!
//! ```text
//! Pending ── enough reports, none later ──> Participating
//!    │                                           │
//!    └───── a peer knows a later generation ─────┴──> RolledBack (final)
//! ```
//!
//! Its inputs are link events, peers' reports, peers' Raft positions and time. After each input,
//! `DataGenerations` calls [`RecoveryState::advance`], the only place where the status changes. It
//! then publishes the status, the admitted peers and the lower bounds.
//!
//! A possibly restored backup starts with lower bounds. It stays `Pending` until every peer has
//! reported its positions, and keeps the bounds while `Participating` until it has caught up.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use tokio::time::Instant;
use warren_model::{Incarnation, NodeId, mutant};

use super::history::{DataHistory, HistoryRecord, PeerHistories};
use super::peer_reports::{DataGeneration, PeerReports, RollbackVerdict};
use super::vote_bound::VoteLowerBounds;
use crate::raft::LogId;
use crate::raft::entry::{Malformed, VERSION, strip_version};
use crate::raft::messages::Notification;

/// The settings of the rollback check.
pub(crate) struct RecoveryConfig<'a> {
    /// This node's name.
    pub(crate) name: &'a str,
    pub(crate) incarnation: Incarnation,
    /// Selects the first generation of each incarnation.
    pub(crate) random: u32,
    /// Whether the data may be a restored backup.
    pub(crate) may_be_restored: bool,
    /// The names of the members that were not up at the end of this node's log.
    pub(crate) absent: BTreeSet<String>,
    /// How long to wait for missing reports once a majority has reported.
    pub(crate) report_timeout: Duration,
}

/// Result of the rollback check at startup.
#[derive(Copy, Clone, PartialEq, Eq, Debug, Default)]
pub enum RollbackStatus {
    /// Not enough peers have reported yet.
    #[default]
    Pending,
    /// No rollback was detected, and the node participates in Raft.
    Participating,
    /// A peer knows a later generation of this node's data. The node does not participate in Raft.
    RolledBack {
        /// Whether the rollback was detected only after the node had started to participate.
        late: bool,
    },
}

/// A node's knowledge of its own data and that of one peer, before they link.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GenerationEvidence {
    /// The generations that the node's data contains, and the first that its process will write. The
    /// peer thus learns which generations the node skips.
    pub history: DataHistory,
    /// The latest generation of the peer that the node knows, or 0.
    pub known: u64,
    /// Whether the node has seen the peer leave the cluster.
    pub is_peer_former: bool,
}

/// Everything that a node knows about whether its data is current.
#[derive(Default)]
pub(super) struct RecoveryState {
    status: RollbackStatus,
    /// Set while the data may be a restored backup that has not caught up.
    lower_bounds: Option<VoteLowerBounds>,
    /// This node's latest durable generation.
    own: DataGeneration,
    /// The incarnation that is currently writing.
    incarnation: Incarnation,
    /// The latest known generation of each peer.
    known: BTreeMap<NodeId, DataGeneration>,
    /// The value of `known` at startup.
    known_at_startup: BTreeMap<NodeId, DataGeneration>,
    history: HistoryRecord,
    /// Whether `history` has a change that the stored generation does not imply.
    is_history_unsaved: bool,
    random: u32,
    /// The lowest generation that this process can write, if it begins a new range.
    first_generation: Option<DataGeneration>,
    /// The history in each peer's last handshake.
    presented: BTreeMap<NodeId, DataHistory>,
    /// The peers that have reported since startup. A name would not identify them.
    reporters: BTreeSet<NodeId>,
    reports: PeerReports,
    /// The connected peers.
    linked: BTreeMap<NodeId, LinkedPeer>,
    /// How long to wait for missing reports once a majority has reported.
    report_timeout: Duration,
}

struct LinkedPeer {
    name: String,
    /// Whether the peer has reported on this link.
    has_reported: bool,
    /// Whether the peer reported an older generation of its own data than this node knows.
    is_rolled_back: bool,
}

impl RecoveryState {
    /// Returns the state at startup, given the stored records. `members` maps each member's name
    /// to whether it votes, as of the last applied entry, `applied`, or of a later one.
    pub(super) fn new(
        config: &RecoveryConfig<'_>,
        record: Option<&[u8]>,
        history: Option<&[u8]>,
        members: BTreeMap<String, bool>,
        applied: Option<LogId>,
    ) -> Result<Self, Malformed> {
        let (own, known) = record.map(decode).transpose()?.unwrap_or_default();
        let others = members.keys().filter(|name| *name != config.name);
        let lower_bounds = config
            .may_be_restored
            .then(|| VoteLowerBounds::new(others.cloned().collect(), applied));
        Ok(Self {
            status: RollbackStatus::Pending,
            lower_bounds,
            own,
            incarnation: config.incarnation,
            known_at_startup: known.clone(),
            known,
            history: HistoryRecord::decode(history, own)?,
            random: config.random,
            first_generation: (own.incarnation() < config.incarnation)
                .then(|| DataGeneration::first(config.incarnation, config.random)),
            reports: PeerReports::new(own, config.name, members, config.absent.clone()),
            report_timeout: config.report_timeout,
            ..Self::default()
        })
    }

    /// Returns the state of a node that assumes its data to be current.
    pub(super) fn unchecked() -> Self {
        Self {
            status: RollbackStatus::Participating,
            ..Self::default()
        }
    }

    /// Updates the status from the inputs so far. Returns the time at which to call it again if no
    /// other input arrives.
    pub(super) fn advance(&mut self, now: Instant) -> Option<Instant> {
        use RollbackStatus::{Participating, Pending, RolledBack};
        let verdict = self.reports.evaluate(now, self.report_timeout);
        let (status, deadline) = match (self.status, verdict) {
            (RolledBack { late }, _) => (RolledBack { late }, None),
            (Pending, RollbackVerdict::RolledBack) => (RolledBack { late: false }, None),
            (Participating, RollbackVerdict::RolledBack) => (RolledBack { late: true }, None),
            (Participating, _) => (Participating, None),
            (Pending, _) if self.lacks_positions() => (Pending, None),
            (Pending, RollbackVerdict::Undecided(deadline)) => (Pending, deadline),
            (Pending, RollbackVerdict::Current) => (Participating, None),
        };
        self.status = status;
        deadline
    }

    /// Whether the lower bounds still lack some member's positions. No timeout applies to those.
    fn lacks_positions(&self) -> bool {
        if mutant!(CopiesImpatient) {
            return false;
        }
        self.lower_bounds()
            .is_some_and(|bounds| !bounds.awaited_peers().is_empty())
    }

    pub(super) fn status(&self) -> RollbackStatus {
        self.status
    }

    pub(super) fn lower_bounds(&self) -> Option<&VoteLowerBounds> {
        self.lower_bounds.as_ref()
    }

    /// Returns the peers whose Raft requests this node may serve: those that have reported on their
    /// current link and are not themselves rolled back.
    pub(super) fn admitted_peers(&self) -> impl Iterator<Item = NodeId> {
        let is_participating = self.status == RollbackStatus::Participating;
        self.linked
            .iter()
            .filter(move |(_, peer)| is_participating && peer.has_reported && !peer.is_rolled_back)
            .map(|(node, _)| *node)
    }

    /// Returns the names of the peers that have exposed a rollback.
    pub(super) fn witnesses(&self) -> Vec<&str> {
        self.reports.witnesses().collect()
    }

    /// Returns the names of the voters without whose reports this node stays `Pending`.
    pub(super) fn awaited_voters(&self) -> Vec<&str> {
        match self.status {
            RollbackStatus::Pending => self.reports.awaited_voters(),
            RollbackStatus::Participating | RollbackStatus::RolledBack { .. } => Vec::new(),
        }
    }

    /// Handles the other members' names from a membership that is newer than this node's.
    pub(super) fn handle_members(&mut self, others: BTreeSet<String>) {
        self.reports.replace_members(others);
    }

    /// Returns the report to send to each connected peer.
    pub(super) fn outgoing_reports(&self) -> Vec<(NodeId, Notification)> {
        let report = |node: &NodeId| Some((*node, self.report_for(*node)?));
        self.linked.keys().filter_map(report).collect()
    }

    pub(super) fn report_for(&self, to: NodeId) -> Option<Notification> {
        self.linked.get(&to)?;
        // Until the peer has reported, send only the generation found at startup. Otherwise its
        // report could echo a generation of this run, which would be mistaken for one of an earlier
        // run. A rolled-back node has nothing newer to report either.
        let is_rolled_back = matches!(self.status, RollbackStatus::RolledBack { .. });
        let own = if self.reporters.contains(&to) && !is_rolled_back {
            self.own
        } else {
            self.reports.at_startup()
        };
        Some(Notification::Generations {
            own: own.0,
            yours: self.known.get(&to).copied().unwrap_or_default().0,
        })
    }

    pub(super) fn evidence_for(&self, peer: NodeId) -> GenerationEvidence {
        let mut history = self.history.own.clone();
        if let Some(first) = self
            .first_generation
            .filter(|first| first.0 > history.latest())
        {
            history.begin_run(first);
        }
        GenerationEvidence {
            history,
            known: self.known.get(&peer).map_or(0, |known| known.0),
            is_peer_former: self.history.former_peers.contains(&peer),
        }
    }

    /// Handles the history that a peer has presented in an accepted handshake.
    pub(super) fn handle_history(&mut self, peer: NodeId, history: &DataHistory) {
        self.presented.insert(peer, history.clone());
    }

    /// Adopts a verified peer's records of the nodes that are not linked with this one. This node may
    /// receive that peer's entries, and then lead on its side of a fork.
    pub(super) fn adopt_histories(&mut self, theirs: PeerHistories) {
        for (node, history) in theirs.indirect.into_iter().chain(theirs.direct) {
            let known = self.known.get(&node).map_or(0, |known| known.0);
            if history.latest() > known && !self.linked.contains_key(&node) {
                self.is_history_unsaved |= self.history.add_indirect(node, history);
            }
        }
    }

    pub(super) fn peer_histories(&self) -> PeerHistories {
        self.history.peers_at(&self.known)
    }

    /// Whether this node had already continued from rolled-back data before it started.
    pub(super) fn has_diverged(&self) -> bool {
        self.reports
            .later()
            .is_some_and(|lost| self.history.own.skips(lost.0))
    }

    /// Registers a new link.
    pub(super) fn handle_link_up(&mut self, node: NodeId, name: &str) {
        let peer = LinkedPeer {
            name: name.to_owned(),
            has_reported: false,
            is_rolled_back: false,
        };
        self.linked.insert(node, peer);
    }

    pub(super) fn handle_link_down(&mut self, node: NodeId) {
        self.linked.remove(&node);
    }

    /// Handles a peer's report of its own generation, `theirs`, and of the latest one that it knows
    /// of this node, `ours`.
    pub(super) fn handle_report(
        &mut self,
        from: NodeId,
        theirs: DataGeneration,
        ours: DataGeneration,
    ) -> ReportEffects {
        let known = self.known.entry(from).or_default();
        let presented = self.presented.get(&from);
        let is_rolled_back =
            theirs < *known || presented.is_some_and(|history| history.skips(known.0));
        let must_persist = theirs > *known && !is_rolled_back;
        let is_new_run = must_persist && theirs.incarnation() > known.incarnation();
        if must_persist {
            *known = theirs;
        }
        let mut must_reply = false;
        if let Some(peer) = self.linked.get_mut(&from) {
            if !peer.has_reported {
                (peer.has_reported, peer.is_rolled_back) = (true, is_rolled_back);
                if let Some(history) = presented.filter(|_| !is_rolled_back) {
                    self.history.set_direct(from, history.clone());
                    self.is_history_unsaved = true;
                }
            }
            let (is_first, at_startup) = (self.reporters.insert(from), self.reports.at_startup());
            must_reply = is_first && self.own != at_startup;
            // A peer is sent the generations of this run only after its first report.
            if self.history.own.contains(ours.0) && !(is_first && ours > at_startup) {
                self.reports.record(&peer.name, ours);
            } else if !(peer.is_rolled_back && self.status == RollbackStatus::Participating) {
                self.reports.record_rollback(&peer.name, ours);
            }
        }
        ReportEffects {
            must_persist,
            is_new_run,
            must_reply,
        }
    }

    /// Records peers' positions or members in the lower bounds, if there are any.
    pub(super) fn update_lower_bounds(&mut self, update: impl FnOnce(&mut VoteLowerBounds)) {
        if let Some(bounds) = &mut self.lower_bounds {
            update(bounds);
        }
    }

    /// Records that this node has durably reached its lower bounds.
    pub(super) fn handle_caught_up(&mut self) {
        self.lower_bounds = None;
    }

    /// Records that this node continues under a higher incarnation.
    pub(super) fn handle_incarnation(&mut self, incarnation: Incarnation) {
        self.incarnation = self.incarnation.max(incarnation);
    }

    /// Returns the generation to persist next, or `None` if this node does not participate. Forgets
    /// the peers that `should_retain` rejects.
    pub(super) fn next_generation(
        &mut self,
        has_raft_writes: bool,
        should_retain: impl Fn(NodeId) -> bool,
    ) -> Option<DataGeneration> {
        if self.status != RollbackStatus::Participating {
            return None;
        }
        let former = self.history.former_peers.clone();
        self.history
            .former_peers
            .retain(|node| !should_retain(*node));
        self.known.retain(|node, known| {
            let is_retained = should_retain(*node);
            if !is_retained {
                self.history.add_former_peer(*node, *known);
                self.presented.remove(node);
            }
            is_retained
        });
        self.is_history_unsaved |= former != self.history.former_peers;
        if !has_raft_writes {
            return Some(self.own);
        }
        if self.own.incarnation() >= self.incarnation {
            return Some(self.own.next());
        }
        let first = DataGeneration::first(self.incarnation, self.random);
        self.history.own.begin_run(first);
        self.is_history_unsaved = true;
        Some(first)
    }

    /// Returns the history record, if it must be written before the next generation.
    pub(super) fn take_unsaved_history(&mut self) -> Option<Bytes> {
        std::mem::take(&mut self.is_history_unsaved).then(|| self.history.encode())
    }

    /// Records that a new generation is durable, so that it may be reported.
    pub(super) fn handle_persisted(&mut self, generation: DataGeneration) {
        self.own = generation;
        self.history.own.end_at(generation);
    }

    /// Adopts the later generation that a peer knows, if any. Returns the incarnation that wrote it
    /// and the record to persist.
    pub(super) fn accept_loss(&mut self) -> Option<(Incarnation, Bytes)> {
        let later = self.reports.later()?;
        self.own = self.own.max(later);
        Some((later.incarnation(), self.encode(self.own)))
    }

    /// Encodes the stored record as it was found at startup. The peers' later generations
    /// belong to the rolled-back history, and must not count against them.
    pub(super) fn encode_reverted(&self) -> Bytes {
        encode(self.reports.at_startup(), &self.known_at_startup)
    }

    /// Encodes the stored record, with `own` as this node's generation.
    pub(super) fn encode(&self, own: DataGeneration) -> Bytes {
        encode(own, &self.known)
    }
}

/// Encodes a version byte, `u64 own`, then `u64 node, u64 generation` for each peer. Integers are
/// little-endian.
fn encode(own: DataGeneration, known: &BTreeMap<NodeId, DataGeneration>) -> Bytes {
    let mut bytes = vec![VERSION];
    bytes.put_u64_le(own.0);
    for (node, generation) in known {
        bytes.put_u64_le(node.0);
        bytes.put_u64_le(generation.0);
    }
    bytes.into()
}

/// The work that a peer's report causes.
pub(super) struct ReportEffects {
    /// The peer's generation has advanced, so the stored record is outdated.
    pub(super) must_persist: bool,
    /// That generation is the first of an incarnation.
    pub(super) is_new_run: bool,
    /// The peer has so far been sent only the generation found at startup, and there is a later one.
    pub(super) must_reply: bool,
}

pub(super) fn decode(
    record: &[u8],
) -> Result<(DataGeneration, BTreeMap<NodeId, DataGeneration>), Malformed> {
    let number = |rest: &mut &[u8]| {
        let read = rest.try_get_u64_le();
        read.map_err(|_| Malformed::new("data generations", "truncated"))
    };
    let mut rest = strip_version(record, "data generations")?;
    let own = DataGeneration(number(&mut rest)?);
    let mut known = BTreeMap::new();
    while !rest.is_empty() {
        let node = NodeId(number(&mut rest)?);
        known.insert(node, DataGeneration(number(&mut rest)?));
    }
    Ok((own, known))
}

#[cfg(test)]
mod tests {
    use super::RollbackStatus::{Participating, Pending, RolledBack};
    use super::*;

    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    /// Returns the state of node "a" at generation 5, with links to its peers "b" and "c".
    fn started() -> RecoveryState {
        let members = ["a", "b", "c"].map(|name| (name.to_owned(), true));
        let mut state = RecoveryState {
            own: DataGeneration(5),
            history: HistoryRecord::decode(None, DataGeneration(5)).unwrap(),
            incarnation: Incarnation(1),
            random: 80,
            reports: PeerReports::new(DataGeneration(5), "a", members.into(), BTreeSet::new()),
            ..RecoveryState::default()
        };
        state.handle_link_up(B, "b");
        state.handle_link_up(C, "c");
        state
    }

    fn report(state: &mut RecoveryState, from: NodeId, ours: u64) -> RollbackStatus {
        state.handle_report(from, DataGeneration(1), DataGeneration(ours));
        state.advance(Instant::now());
        state.status()
    }

    #[test]
    fn rollback_after_participating_is_late_and_admits_no_peer() {
        let mut state = started();
        assert_eq!(report(&mut state, B, 5), Pending);
        assert_eq!(state.admitted_peers().count(), 0);
        state.advance(Instant::now() + Duration::from_secs(1));
        assert_eq!(state.admitted_peers().collect::<Vec<_>>(), [B]);
        assert_eq!(report(&mut state, C, 6), RolledBack { late: true });
        assert_eq!(report(&mut state, B, 5), RolledBack { late: true });
        assert_eq!(state.admitted_peers().count(), 0);
        assert_eq!(state.next_generation(true, |_| true), None);
    }

    /// Returns a participating node that has written a generation since `B` reported, with that
    /// generation.
    fn running() -> (RecoveryState, u64) {
        let mut state = started();
        report(&mut state, B, 5);
        state.advance(Instant::now() + Duration::from_secs(1));
        let next = state.next_generation(true, |_| true).unwrap();
        state.handle_persisted(next);
        (state, next.0)
    }

    #[test]
    fn renamed_peer_may_know_generations_of_this_run() {
        let (mut state, own) = running();
        state.handle_link_up(B, "z");
        assert_eq!(report(&mut state, B, own), Participating);
        // The process has resumed from restored memory, as in a restored virtual machine.
        assert_eq!(report(&mut state, B, own + 1), RolledBack { late: true });
    }

    #[test]
    fn peer_that_reports_first_cannot_know_generations_of_this_run() {
        let (mut state, own) = running();
        assert_eq!(report(&mut state, C, own), RolledBack { late: true });
    }

    #[test]
    fn rolled_back_peer_is_no_witness_against_participating_node() {
        let (mut state, own) = running();
        state.known.insert(C, DataGeneration(2));
        assert_eq!(report(&mut state, C, own + 9), Participating);
        assert_eq!(Vec::from_iter(state.admitted_peers()), [B]);
    }

    #[test]
    fn peer_that_continued_from_older_copy_is_not_admitted() {
        let (mut state, _) = running();
        state.known.insert(C, DataGeneration(20));
        state.handle_history(C, &DataHistory(vec![(0, 10), (50, 60)]));
        state.handle_report(C, DataGeneration(60), DataGeneration(5));
        assert_eq!(Vec::from_iter(state.admitted_peers()), [B]);
        assert_eq!(state.evidence_for(C).known, 20);
    }

    /// Returns the state of a node that was linked with a process of `B`, which started at
    /// generation 5 and wrote `count` more.
    fn follower_of(random: u32, count: usize) -> RecoveryState {
        let config = RecoveryConfig {
            name: "b",
            incarnation: Incarnation(1),
            random,
            may_be_restored: false,
            absent: BTreeSet::new(),
            report_timeout: Duration::ZERO,
        };
        let record = encode(DataGeneration(5), &BTreeMap::new());
        let mut writer =
            RecoveryState::new(&config, Some(&record[..]), None, BTreeMap::new(), None).unwrap();
        writer.advance(Instant::now());
        let mut follower = started();
        follower.handle_history(B, &writer.evidence_for(C).history);
        for _ in 0..=count {
            follower.handle_report(B, writer.own, DataGeneration(5));
            let next = writer.next_generation(true, |_| true).unwrap();
            writer.handle_persisted(next);
        }
        follower
    }

    fn fork(one: &RecoveryState, other: &RecoveryState) -> Option<NodeId> {
        let (one, other) = (one.peer_histories(), other.peer_histories());
        assert_eq!(one.find_fork(&other), other.find_fork(&one));
        one.find_fork(&other)
    }

    /// Returns the state after the node has seen `B` leave the cluster.
    fn without_b(mut state: RecoveryState) -> RecoveryState {
        assert_eq!(report(&mut state, C, 5), Participating);
        state.next_generation(true, |node| node != B);
        state
    }

    #[test]
    fn only_followers_of_different_copies_find_a_fork() {
        let witness = follower_of(80, 3);
        assert_eq!(fork(&witness, &follower_of(900, 1)), Some(B));
        assert_eq!(fork(&witness, &follower_of(80, 1)), None);
        assert_eq!(fork(&witness, &follower_of(900, 0)), None);
    }

    #[test]
    fn fork_is_found_until_both_nodes_have_seen_the_member_leave() {
        for (random, expected) in [(10, Some(B)), (80, None), (900, Some(B))] {
            let (witness, other) = (follower_of(80, 3), without_b(follower_of(random, 1)));
            assert_eq!(fork(&witness, &other), expected);
            assert_eq!(fork(&without_b(witness), &other), None);
        }
    }

    #[test]
    fn fork_is_found_by_nodes_that_never_linked_with_the_member() {
        let joined = |peer: &RecoveryState| {
            let mut state = RecoveryState::default();
            state.adopt_histories(peer.peer_histories());
            assert!(state.is_history_unsaved);
            state
        };
        for (random, expected) in [(10, Some(B)), (80, None), (900, Some(B))] {
            let leader = joined(&joined(&follower_of(random, 1)));
            assert_eq!(fork(&follower_of(80, 3), &leader), expected);
        }
    }

    #[test]
    fn linked_member_supersedes_relayed_records_of_it() {
        let abandoned = follower_of(900, 1).peer_histories();
        let mut state = RecoveryState::default();
        state.adopt_histories(abandoned.clone());
        state.handle_history(B, &DataHistory(vec![(0, 5)]));
        state.handle_link_up(B, "b");
        report(&mut state, B, 0);
        state.adopt_histories(abandoned);
        assert_eq!(fork(&follower_of(80, 3), &state), None);
    }

    #[test]
    fn restored_backup_waits_for_positions_of_all_peers() {
        let mut state = started();
        state.lower_bounds = Some(VoteLowerBounds::new(["c".to_owned()].into(), None));
        report(&mut state, B, 5);
        assert_eq!(report(&mut state, C, 5), Pending);
        state.update_lower_bounds(|bounds| bounds.record_positions("c", Vec::new()));
        state.advance(Instant::now());
        assert_eq!(state.status(), Participating);
    }

    #[test]
    fn record_encoding_matches_golden_bytes() {
        let state = RecoveryState {
            known: [
                (NodeId(7), DataGeneration(8)),
                (NodeId(0x0102), DataGeneration(1 << 32)),
            ]
            .into(),
            ..RecoveryState::default()
        };
        let bytes = state.encode(DataGeneration(5));
        assert_eq!(
            &bytes[..],
            b"\x01\x05\0\0\0\0\0\0\0\
              \x07\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0\
              \x02\x01\0\0\0\0\0\0\0\0\0\0\x01\0\0\0"
        );
        assert_eq!(decode(&bytes).unwrap(), (DataGeneration(5), state.known));
        assert!(decode(&bytes[..20]).is_err());
    }
}
