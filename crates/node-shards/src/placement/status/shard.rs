//! Derives one shard's state from the nodes' reports. The module does no I/O.

use super::loss::{self, NotLost, Remains};
use super::report::{Condition, LeaderReport, NodeReport, ReplicaReport};
use crate::placement::stop_turn::StopIntent;
use std::collections::{BTreeMap, BTreeSet};
use warren_consensus::LogPosition;
use warren_model::ring::ShardRecovery;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::quorum::has_majority;

/// The smallest Raft group that keeps its quorum without one of its voters.
pub(crate) const REDUNDANT_VOTERS_MIN: usize = 3;

/// A shard's actual voters and their progress.
#[derive(Clone, Debug)]
pub struct ShardHealth {
    /// The shard.
    pub id: ShardId,
    /// Whether the shard serves its queues.
    pub state: ShardState,
    /// The leader, if the shard is available.
    pub leader: Option<NodeId>,
    /// The nodes that should hold replicas; empty until the shard is placed.
    pub placed: Vec<NodeId>,
    /// The voter sets, each of which must provide a majority. The placement stands in for them if
    /// no reachable replica knows them.
    pub voter_sets: Vec<Vec<NodeId>>,
    /// The placed nodes, followed by the other members of the Raft group.
    pub replicas: Vec<ReplicaHealth>,
    /// The surviving replicas if the shard is permanently lost, or else the reason that it is not.
    pub loss: Result<Remains, NotLost>,
    /// The pairs of replicas that cannot reach each other, in both orders.
    broken_links: BTreeSet<(NodeId, NodeId)>,
    /// The nodes with a replica that may stop at any moment.
    leaving: BTreeSet<NodeId>,
    /// The end of each replica's log, if its node has reported it.
    log_ends: BTreeMap<NodeId, LogPosition>,
}

/// Whether a shard serves its queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShardState {
    /// The shard can commit, and all its replicas work.
    Running,
    /// The shard can commit, but a replica is missing or does not work.
    Degraded,
    /// The shard's followers have a leader, but that does not respond to this node.
    Unreachable,
    /// Enough voters work to elect a leader, but none leads.
    NoLeader,
    /// Too few voters work.
    NoQuorum,
}

/// A node that holds, or should hold, a replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaHealth {
    /// The node.
    pub node: NodeId,
    /// Whether the node is in one of the voter sets.
    pub is_voter: bool,
    /// The state of its replica.
    pub state: ReplicaState,
}

/// The state of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The replica runs. If the shard has a leader, it is a voter that keeps up.
    Current,
    /// The replica responds to the leader, but lacks entries or does not vote yet.
    CatchingUp,
    /// The node responds, but its replica does not respond to the leader.
    Stalled,
    /// The node has not opened the replica yet.
    Starting,
    /// The node responds, but has no data of the shard.
    Empty,
    /// The replica has stopped or failed to open, and may work after a restart.
    Failed,
    /// The replica's data is corrupt or was rolled back.
    Damaged,
    /// The node does not respond, although it is not marked down or another node has a link to it.
    Unreachable,
    /// The node is marked down, and no reachable node has a link to it.
    Down,
    /// The node has been forgotten or replaced.
    Lost,
}

/// A shard's entries in the routing table and the leader directory.
pub(crate) struct ShardRecord {
    pub(crate) id: ShardId,
    pub(crate) placed: Vec<NodeId>,
    pub(crate) announced: Option<NodeId>,
    pub(crate) recovery: ShardRecovery,
}

/// The members of the cluster, and the reports of those that responded.
pub(crate) struct Evidence {
    /// Each member, and whether the routing table lists it as up.
    pub(crate) members: BTreeMap<NodeId, bool>,
    /// Whether the table has every acknowledged change, so that it lacks no member.
    pub(crate) is_table_current: bool,
    pub(crate) reports: BTreeMap<NodeId, NodeReport>,
}

/// The evidence about one shard.
pub(super) struct ShardView<'a> {
    pub(super) record: &'a ShardRecord,
    pub(super) evidence: &'a Evidence,
}

/// A node that leads the shard.
struct Leader<'a> {
    node: NodeId,
    replica: &'a ReplicaReport,
    progress: &'a LeaderReport,
}

impl ShardState {
    /// Returns whether the shard can commit.
    pub fn is_available(self) -> bool {
        match self {
            Self::Running | Self::Degraded => true,
            Self::Unreachable | Self::NoLeader | Self::NoQuorum => false,
        }
    }

    /// Returns the name used in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Degraded => "degraded",
            Self::Unreachable => "unreachable",
            Self::NoLeader => "no-leader",
            Self::NoQuorum => "no-quorum",
        }
    }
}

impl ReplicaState {
    /// Returns whether the replica participates in its Raft group.
    pub fn is_working(self) -> bool {
        matches!(self, Self::Current | Self::CatchingUp)
    }

    /// Returns whether the replica's node responded.
    pub fn has_responded(self) -> bool {
        !matches!(self, Self::Unreachable | Self::Down | Self::Lost)
    }

    /// Returns the name used in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::CatchingUp => "catching-up",
            Self::Stalled => "stalled",
            Self::Starting => "starting",
            Self::Empty => "empty",
            Self::Failed => "failed",
            Self::Damaged => "damaged",
            Self::Unreachable => "unreachable",
            Self::Down => "down",
            Self::Lost => "lost",
        }
    }
}

impl ShardHealth {
    /// Returns whether `counts` holds for a majority of each set of voters.
    pub fn has_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        has_majority(&self.voter_sets, counts)
    }

    pub(crate) fn new(record: &ShardRecord, evidence: &Evidence) -> Self {
        let view = ShardView { record, evidence };
        let leader = view.leader();
        let blocked = view.blocked_leader().filter(|_| leader.is_none());
        let informant = leader.as_ref().or(blocked.as_ref());
        let (voter_sets, learners) = view.membership(informant);
        let mut replicas: Vec<ReplicaHealth> = Vec::new();
        let members = voter_sets.iter().flatten().chain(&learners);
        for &node in record.placed.iter().chain(members) {
            if replicas.iter().all(|replica| replica.node != node) {
                let is_voter = voter_sets.iter().any(|set| set.contains(&node));
                replicas.push(ReplicaHealth {
                    node,
                    is_voter,
                    state: view.state_under(informant, node),
                });
            }
        }
        let remote_leader = view.unreachable_leader();
        let state = if leader.is_some() {
            let mut voters = replicas.iter().filter(|replica| replica.is_voter);
            match voters.clone().count() >= record.placed.len()
                && voters.all(|voter| voter.state.is_working())
            {
                true => ShardState::Running,
                false => ShardState::Degraded,
            }
        } else if blocked.is_some() {
            ShardState::NoQuorum
        } else if remote_leader.is_some() {
            ShardState::Unreachable
        } else if record.placed.is_empty() || view.can_elect(&voter_sets) {
            ShardState::NoLeader
        } else {
            ShardState::NoQuorum
        };
        let informant_node = informant.map(|leader| leader.node);
        let leader = leader.map(|leader| leader.node);
        let loss = match informant_node.or(remote_leader) {
            Some(leader) => Err(NotLost::HasLeader(leader)),
            None if state == ShardState::NoLeader => Err(NotLost::CanElect),
            None => loss::assess(&view, &voter_sets, &replicas),
        };
        let nodes = replicas.iter().map(|replica| replica.node);
        let leaving = nodes.filter(|node| evidence.is_leaving(*node)).collect();
        Self {
            id: record.id,
            state,
            leader,
            placed: record.placed.clone(),
            voter_sets,
            replicas,
            loss,
            broken_links: BTreeSet::new(),
            leaving,
            log_ends: view.holders().map(|(node, _, end)| (node, end)).collect(),
        }
    }

    /// Records which replicas cannot reach each other.
    pub(super) fn with_broken_links(mut self, is_broken: impl Fn(NodeId, NodeId) -> bool) -> Self {
        let nodes = || self.replicas.iter().map(|replica| replica.node);
        let pairs = nodes().flat_map(|from| nodes().map(move |to| (from, to)));
        let broken = pairs.filter(|&(from, to)| is_broken(from, to) || is_broken(to, from));
        self.broken_links = broken.collect();
        self
    }

    /// Returns the end of the leader's log, if it is known.
    pub(super) fn leader_log_end(&self) -> Option<LogPosition> {
        self.log_ends.get(&self.leader?).copied()
    }

    /// Marks the current replicas whose log ends before `target` as catching up. Returns whether
    /// there were any.
    pub(super) fn require_log_end(&mut self, target: LogPosition) -> bool {
        let mut is_any_behind = false;
        for replica in &mut self.replicas {
            let is_short = self
                .log_ends
                .get(&replica.node)
                .is_some_and(|end| *end < target);
            if is_short && replica.state == ReplicaState::Current {
                replica.state = ReplicaState::CatchingUp;
                is_any_behind = true;
            }
        }
        is_any_behind
    }

    /// Returns whether `node` should hold a replica that is not current yet, or `None` if that cannot
    /// be determined now.
    pub(crate) fn is_behind(&self, node: NodeId) -> Option<bool> {
        if !self.placed.contains(&node) {
            // A node that replaces another is about to be given its replicas.
            let responds =
                |node: &NodeId| self.replica(*node).is_some_and(ReplicaState::has_responded);
            return (!self.placed.is_empty() && self.placed.iter().all(responds)).then_some(false);
        }
        self.leader
            .map(|_| self.replica(node) != Some(ReplicaState::Current))
    }

    /// Returns the state of a node's replica, if the node holds one or should.
    pub fn replica(&self, node: NodeId) -> Option<ReplicaState> {
        let found = self.replicas.iter().find(|replica| replica.node == node);
        found.map(|replica| replica.state)
    }

    /// Returns the number of voters that work.
    pub fn working_voters(&self) -> usize {
        let voters = self.replicas.iter().filter(|replica| replica.is_voter);
        voters.filter(|voter| voter.state.is_working()).count()
    }

    /// Returns whether the shard is available, and has a connected, up-to-date majority without `gone`.
    /// If `gone` has a replica, those on nodes that are about to stop do not count either.
    pub fn has_quorum_without(&self, gone: NodeId) -> bool {
        let leaves_too = |node: &NodeId| {
            *node != gone && self.leaving.contains(node) && self.replica(gone).is_some()
        };
        let counts = |node| {
            node != gone && !leaves_too(&node) && self.replica(node) == Some(ReplicaState::Current)
        };
        let could_lead = |leader| {
            let follows = |node| counts(node) && !self.broken_links.contains(&(leader, node));
            counts(leader) && has_majority(&self.voter_sets, follows)
        };
        self.state.is_available() && self.voter_sets.iter().flatten().copied().any(could_lead)
    }

    /// Returns whether the shard may have no quorum if `node`, which is down, never returns. Without
    /// a leader, the voters are not known for certain, so any node may be needed.
    pub fn may_need(&self, node: NodeId) -> bool {
        if !self.state.is_available() {
            return !self.placed.is_empty();
        }
        let works =
            |other| other != node && self.replica(other).is_some_and(ReplicaState::is_working);
        self.voter_sets.iter().any(|set| set.contains(&node))
            && !has_majority(&self.voter_sets, works)
    }

    /// Returns whether stopping `node` would make the shard unavailable, or keep it so.
    pub fn depends_on(&self, node: NodeId) -> bool {
        if !self.state.is_available() {
            return self.replica(node).is_some();
        }
        // A move that is in flight may complete before the node stops.
        let remains = |other| {
            other != node
                && !self.leaving.contains(&other)
                && self.replica(other).is_some_and(ReplicaState::has_responded)
        };
        let will_depend = self.placed.contains(&node)
            && !has_majority(std::slice::from_ref(&self.placed), remains);
        will_depend || !self.has_quorum_without(node)
    }
}

impl Evidence {
    pub(super) fn responses(&self) -> impl Iterator<Item = (NodeId, &NodeReport)> {
        self.reports.iter().map(|(node, report)| (*node, report))
    }

    pub(super) fn is_leaving(&self, node: NodeId) -> bool {
        let report = self.reports.get(&node);
        report.is_some_and(|report| report.stop_intent == StopIntent::Leaving)
    }

    /// Returns whether all nodes that responded want to stop, and none has a link to any other node.
    pub(super) fn are_all_stopping(&self) -> bool {
        let has_responded = |node: &u64| self.reports.contains_key(&NodeId(*node));
        self.reports.values().all(|report| {
            !report.stop_intent.is_staying() && report.linked.iter().all(has_responded)
        })
    }

    /// Returns the state of the replicas on a node that did not respond.
    pub(super) fn absence_of(&self, node: NodeId) -> ReplicaState {
        let is_linked = self
            .responses()
            .any(|(_, report)| report.linked.contains(&node.0));
        match self.members.get(&node).copied() {
            Some(true) => ReplicaState::Unreachable,
            Some(false) | None if is_linked => ReplicaState::Unreachable,
            None if self.is_table_current => ReplicaState::Lost,
            Some(false) | None => ReplicaState::Down,
        }
    }
}

impl<'a> ShardView<'a> {
    pub(super) fn report_of(&self, node: NodeId) -> Option<&'a ReplicaReport> {
        let report = self.evidence.reports.get(&node)?;
        report.replicas.get(&self.record.id.0)
    }

    /// Returns the intact replicas that have data, each with the end of its log.
    pub(super) fn holders(&self) -> impl Iterator<Item = (NodeId, &'a ReplicaReport, LogPosition)> {
        self.evidence.responses().filter_map(move |(node, _)| {
            let report = self.report_of(node)?;
            let is_intact = matches!(
                self.own_state(node),
                ReplicaState::Current | ReplicaState::Starting
            );
            Some((node, report, report.log_end().filter(|_| is_intact)?))
        })
    }

    /// Returns the state of a node's replica, as far as that node's own report shows it.
    pub(super) fn own_state(&self, node: NodeId) -> ReplicaState {
        let Some(report) = self.evidence.reports.get(&node) else {
            return self.evidence.absence_of(node);
        };
        let replica = self.report_of(node);
        match replica.map(|replica| replica.condition) {
            _ if report.is_rolled_back => ReplicaState::Damaged,
            Some(Condition::Corrupt) => ReplicaState::Damaged,
            Some(Condition::Failed) => ReplicaState::Failed,
            _ if report.is_starting => ReplicaState::Starting,
            None if self.record.placed.contains(&node) => ReplicaState::Starting,
            None | Some(Condition::Running | Condition::Superseded) => {
                match replica.and_then(ReplicaReport::log_end) {
                    Some(_) => ReplicaState::Current,
                    None => ReplicaState::Empty,
                }
            }
        }
    }

    /// Returns the state of a node's replica, taking the leader's report into account.
    fn state_under(&self, leader: Option<&Leader<'_>>, node: NodeId) -> ReplicaState {
        let own = self.own_state(node);
        let Some(Leader {
            replica, progress, ..
        }) = leader.filter(|_| own == ReplicaState::Current)
        else {
            return own;
        };
        let has_later_term = self
            .report_of(node)
            .is_some_and(|own| own.term > replica.term);
        if has_later_term || self.is_stalled(node) || !progress.responding.contains(&node.0) {
            ReplicaState::Stalled
        } else if progress.caught_up.contains(&node.0) {
            ReplicaState::Current
        } else {
            ReplicaState::CatchingUp
        }
    }

    fn is_stalled(&self, node: NodeId) -> bool {
        self.report_of(node).is_some_and(|report| report.is_stalled)
    }

    /// Returns the nodes that consider themselves the leader.
    fn claimants(&self) -> impl Iterator<Item = Leader<'a>> {
        self.evidence.reports.keys().filter_map(|&node| {
            let replica = self.report_of(node)?;
            let progress = replica.leading.as_ref()?;
            Some(Leader {
                node,
                replica,
                progress,
            })
        })
    }

    fn leader(&self) -> Option<Leader<'a>> {
        let candidates = self.claimants().filter(|leader| self.can_commit(leader));
        candidates.max_by_key(|leader| leader.replica.term)
    }

    /// A voter that does not respond to this node counts only while the leader has its lease, since
    /// it may have failed after its last acknowledgement.
    fn can_commit(&self, leader: &Leader<'_>) -> bool {
        let (replica, progress) = (leader.replica, leader.progress);
        let counts = |node: NodeId| match self.evidence.reports.contains_key(&node) {
            true => self.state_under(Some(leader), node).is_working(),
            false => progress.has_lease && progress.responding.contains(&node.0),
        };
        replica.term >= self.record.recovery.epoch.first_term()
            && self.state_under(Some(leader), leader.node).is_working()
            && has_majority(&replica.voter_sets(), counts)
    }

    /// Returns a leader that keeps its lease but cannot commit, because too many disks or threads hang.
    fn blocked_leader(&self) -> Option<Leader<'a>> {
        self.claimants().find(|leader| {
            let (replica, progress) = (leader.replica, leader.progress);
            let responds =
                |voter: NodeId| progress.responding.contains(&voter.0) && !self.is_stalled(voter);
            progress.has_lease && !has_majority(&replica.voter_sets(), responds)
        })
    }

    /// Returns a leader that did not respond, although a follower receives its heartbeats.
    fn unreachable_leader(&self) -> Option<NodeId> {
        self.evidence.responses().find_map(|(node, report)| {
            let leader = self.report_of(node)?.live_leader?;
            let is_hidden = !self.evidence.reports.contains_key(&NodeId(leader));
            (is_hidden && report.linked.contains(&leader)).then_some(NodeId(leader))
        })
    }

    /// Returns the voter sets and the learners, according to the best-informed replica.
    fn membership(&self, leader: Option<&Leader<'a>>) -> (Vec<Vec<NodeId>>, Vec<NodeId>) {
        let leading = leader.map(|leader| leader.replica);
        if let (None, Some(survivor)) = (leading, self.record.recovery.survivor) {
            return (vec![vec![survivor]], Vec::new());
        }
        let informed = self
            .holders()
            .filter(|(_, report, _)| !report.voter_sets.is_empty());
        let newest = informed
            .max_by_key(|(.., end)| *end)
            .map(|(_, report, _)| report);
        match leading.or(newest) {
            Some(report) => {
                let learners = report.learners.iter().copied().map(NodeId);
                (report.voter_sets(), learners.collect())
            }
            None if self.record.placed.is_empty() => (Vec::new(), Vec::new()),
            None => (vec![self.record.placed.clone()], Vec::new()),
        }
    }

    /// Returns whether a replica could win an election among the nodes that responded. A replica
    /// whose log is unknown counts in favour.
    fn can_elect(&self, voter_sets: &[Vec<NodeId>]) -> bool {
        let is_present = |node| {
            matches!(
                self.own_state(node),
                ReplicaState::Current | ReplicaState::Starting
            )
        };
        if let Some(survivor) = self.record.recovery.survivor {
            return is_present(survivor);
        }
        let grants = |voter, candidate: Option<LogPosition>| {
            let is_convinced = |report: &ReplicaReport| {
                report.condition == Condition::Running
                    && candidate.is_none_or(|end| report.log_end() <= Some(end))
            };
            is_present(voter) && self.report_of(voter).is_none_or(is_convinced)
        };
        let can_win = |(node, report, end): (NodeId, &ReplicaReport, LogPosition)| {
            let sets = report.voter_sets();
            report.is_complete
                && sets.iter().any(|set| set.contains(&node))
                && has_majority(&sets, |voter| grants(voter, Some(end)))
        };
        let is_unknown = |node: &NodeId| is_present(*node) && self.report_of(*node).is_none();
        self.holders().any(can_win)
            || (voter_sets.iter().flatten().any(is_unknown)
                && has_majority(voter_sets, |voter| grants(voter, None)))
    }
}
