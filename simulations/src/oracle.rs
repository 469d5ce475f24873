//! The oracle: collects the observations of a run and records the first invariant violation.
//!
//! Each node is observed every few milliseconds, and clients report their requests and the
//! responses. The oracle passes both on to the invariants.
//!
//! A *disturbance* is any event that can explain a client-visible failure: the start or end of a
//! fault, a membership change, or a lost lease. Invariants that hold only in steady state check how
//! long ago the last disturbance was.

use crate::coverage::Subject;
use crate::faults::Conditions;
use crate::invariants::{
    Availability, BareMessages, Breach, CommittedEntries, Declares, Deletions, Digests, Exclusives,
    ForcedRecovery, HashRing, Homes, Inspections, Levels, Messages, Moves, ObservedShard, Role,
    SettingsChecker, SteadyState, Suspensions, UnackedTracker,
};
use crate::options::node_name;
use crate::timeline::Timeline;
use crate::workloads::traffic;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use warren_model::{FeatureLevel, NodeId, ShardId};
use warren_node::Node;

/// After this long without a disturbance, the cluster must work normally: connections succeed,
/// every queue has a leader, no publish is nacked, and a message that has not arrived is lost.
pub(crate) const STEADY_AFTER: Duration = Duration::from_secs(22);

/// A violated invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Name of the invariant.
    pub invariant: &'static str,
    /// Simulated time of the violation.
    pub at: Duration,
    /// The observation that violates the invariant.
    pub description: String,
}

/// A leader that lost its majority steps down at most this long after the majority returns.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(1);

/// A shared handle to the oracle of one run.
#[derive(Clone)]
pub struct Oracle {
    inner: Rc<Inner>,
}

struct Inner {
    timeline: Timeline,
    /// Simulated time at the latest step, for callers outside any host.
    clock: Cell<Duration>,
    state: RefCell<OracleState>,
}

/// The oracle's observations and the state of each invariant.
pub(crate) struct OracleState {
    violation: Option<Violation>,
    phase: Phase,
    nodes: Vec<ObservedNode>,
    last_disturbance: Duration,
    publishers: u32,
    clients_done: usize,
    operations: u64,
    /// The effect of the active faults.
    pub(crate) conditions: Conditions,
    /// Whether several nodes have damage that they have not repaired yet.
    pub(crate) has_scattered_damage: bool,
    /// Whether a random operator changes the cluster. Leaders then move for many reasons, and a shard
    /// may have too few replicas to survive one fault.
    pub(crate) has_operator: bool,
    /// The operations that the random operator has performed.
    pub(crate) performed: Vec<crate::random_operator::Operation>,
    pub(crate) availability: Availability,
    pub(crate) committed_entries: CommittedEntries,
    pub(crate) digests: Digests,
    pub(crate) declares: Declares,
    pub(crate) messages: Messages,
    pub(crate) bare_messages: BareMessages,
    pub(crate) deletions: Deletions,
    pub(crate) homes: Homes,
    pub(crate) ring: HashRing,
    pub(crate) exclusives: Exclusives,
    pub(crate) forced_recovery: ForcedRecovery,
    pub(crate) consumer_groups: crate::invariants::ConsumerGroups,
    pub(crate) holds: UnackedTracker,
    pub(crate) inspections: Inspections,
    pub(crate) steady_state: SteadyState,
    pub(crate) moves: Moves,
    /// Nodes that have served a client since the last fault.
    served: BTreeSet<usize>,
    /// Whether the shared queues have been drained.
    drained: bool,
    /// Bytes published to queues that are never drained.
    pub(crate) kept_bytes: u64,
}

/// The phases of a run, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    /// The cluster starts for the first time.
    Forming,
    /// Clients run their workloads while faults are injected.
    Working,
    /// All faults have ended, and clients are still running.
    Healing,
    /// Clients finish their operations and exit.
    Stopping,
    /// The final checks run.
    Checking,
}

/// The oracle's view of one node.
#[derive(Default)]
struct ObservedNode {
    node: Option<Arc<Node>>,
    starts: u64,
    /// When the process last started, exited, was paused or was resumed.
    changed_at: Duration,
    /// The end of the latest fault that affects the node or one of its links.
    faulted_until: Duration,
    /// When the process was last killed.
    killed_at: Option<Duration>,
    paused: bool,
    routes: bool,
    /// Whether the current process has been able to route at any point.
    has_routed: bool,
    epoch: u64,
    /// The routing table's applied index at the last observation.
    index: Option<u64>,
    observations: u64,
    /// Whether a fault has changed the routing table. It may then differ while the node does not
    /// route.
    is_table_damaged: bool,
}

impl Oracle {
    pub(crate) fn new(nodes: usize, timeline: Timeline) -> Self {
        let state = OracleState {
            violation: None,
            phase: Phase::Forming,
            nodes: (0..nodes).map(|_| ObservedNode::default()).collect(),
            last_disturbance: Duration::ZERO,
            publishers: 0,
            clients_done: 0,
            operations: 0,
            conditions: Conditions::default(),
            has_scattered_damage: false,
            has_operator: false,
            performed: Vec::new(),
            availability: Availability::default(),
            committed_entries: CommittedEntries::default(),
            digests: Digests::default(),
            declares: Declares::new(nodes),
            messages: Messages::default(),
            bare_messages: BareMessages::default(),
            deletions: Deletions::default(),
            homes: Homes,
            ring: HashRing::default(),
            exclusives: Exclusives::default(),
            forced_recovery: ForcedRecovery::default(),
            consumer_groups: Default::default(),
            holds: UnackedTracker::default(),
            inspections: Inspections::default(),
            steady_state: SteadyState::default(),
            moves: Moves::default(),
            served: BTreeSet::new(),
            drained: false,
            kept_bytes: 0,
        };
        Self {
            inner: Rc::new(Inner {
                timeline,
                clock: Cell::default(),
                state: RefCell::new(state),
            }),
        }
    }

    pub(crate) fn state(&self) -> RefMut<'_, OracleState> {
        self.inner.state.borrow_mut()
    }

    /// Returns the simulated time since the start of the run.
    #[must_use]
    pub fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| self.inner.clock.get())
    }

    /// Records the simulated time after a step.
    pub(crate) fn set_time(&self, to: Duration) {
        self.inner.clock.set(to);
        crate::wall_clock::set_time(to);
        self.inner.timeline.set_time(to);
    }

    /// Adds an event to the timeline.
    pub fn record(&self, source: &str, text: impl fmt::Display) {
        self.inner.timeline.add_event(self.now(), source, text);
    }

    /// Records that the run has covered `subject`.
    pub(crate) fn cover(&self, subject: Subject) {
        self.inner.timeline.cover(subject);
    }

    /// Returns the feature level that every running node has reached.
    pub(crate) fn level(&self) -> FeatureLevel {
        let running = self.running().into_iter();
        let levels = running.map(|(_, node)| node.metadata().table().level());
        levels.min().unwrap_or(FeatureLevel::FIRST)
    }

    /// Adds an event to the timeline only if a detailed trace was requested.
    pub(crate) fn trace(&self, source: &str, text: impl fmt::Display) {
        if self.inner.timeline.is_detailed() {
            self.record(source, text);
        }
    }

    /// Reports a violation. Only the first one is kept, and it ends the run.
    pub fn report_violation(&self, invariant: &'static str, description: impl fmt::Display) {
        let at = self.now();
        let violation = Violation {
            invariant,
            at,
            description: description.to_string(),
        };
        self.record("!", format_args!("{invariant}: {description}"));
        self.state().violation.get_or_insert(violation);
    }

    /// Reports a violation of `invariant` if `verdict` is an error.
    pub fn report_if_failed(&self, invariant: &'static str, verdict: Result<(), String>) {
        if let Err(description) = verdict {
            self.report_violation(invariant, description);
        }
    }

    /// Reports a breach of a queue guarantee. If the guarantee holds only in steady state, the
    /// decision is deferred.
    pub(crate) fn report_breach(&self, breach: Breach) {
        let now = self.now();
        match breach.steady_from {
            Some(_) => self.state().steady_state.suspect(now, breach),
            None => self.report_violation(SettingsChecker::NAME, breach.description),
        }
    }

    pub(crate) fn violation(&self) -> Option<Violation> {
        self.state().violation.clone()
    }

    /// Returns the current phase.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.state().phase
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.state().phase = phase;
        self.record("run", format_args!("{phase:?}"));
    }

    /// Returns whether clients should finish.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.phase() >= Phase::Stopping
    }

    /// Records a disturbance at the current time.
    pub(crate) fn record_disturbance(&self, description: impl fmt::Display) {
        self.record("fault", description);
        let now = self.now();
        self.state().last_disturbance = now;
    }

    /// Returns the time of the last disturbance.
    #[must_use]
    pub fn last_disturbance(&self) -> Duration {
        self.state().last_disturbance
    }

    /// Returns whether there has been no disturbance for at least `duration`.
    #[must_use]
    pub fn is_steady_for(&self, duration: Duration) -> bool {
        self.last_disturbance() + duration <= self.now()
    }

    /// Allocates a publisher number.
    pub(crate) fn new_publisher(&self) -> u32 {
        let mut state = self.state();
        state.publishers += 1;
        state.publishers
    }

    /// Counts one client operation.
    pub(crate) fn count_operation(&self) {
        self.state().operations += 1;
    }

    pub(crate) fn operations(&self) -> u64 {
        self.state().operations
    }

    pub(crate) fn client_done(&self) {
        self.state().clients_done += 1;
    }

    pub(crate) fn clients_done(&self) -> usize {
        self.state().clients_done
    }

    /// Records that these messages were confirmed.
    pub(crate) fn confirmed(&self, ids: &[crate::message::MessageId]) {
        let mut state = self.state();
        ids.iter().for_each(|id| state.messages.confirmed(*id));
    }

    /// Records that these messages were nacked.
    pub(crate) fn refused(&self, ids: &[crate::message::MessageId]) {
        for id in ids {
            let verdict =
                self.state()
                    .messages
                    .refused(*id, &traffic::QUEUES, &[traffic::MEMORY_QUEUE]);
            self.report_if_failed(Messages::NAME, verdict);
        }
    }

    /// Records that a node has served a client since the last fault.
    pub(crate) fn mark_served(&self, node: usize) {
        self.state().served.insert(node);
    }

    pub(crate) fn has_served(&self, node: usize) -> bool {
        self.state().served.contains(&node)
    }

    /// Records that the shared queues have been drained.
    pub(crate) fn mark_drained(&self) {
        self.state().drained = true;
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.state().drained
    }

    /// Records that a node, or one of its links, is faulted until `until`.
    pub(crate) fn node_faulted(&self, node: usize, until: Duration) {
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        seen.faulted_until = seen.faulted_until.max(until);
    }

    /// Records that a node has been lost permanently.
    pub(crate) fn node_gone(&self, node: usize) {
        self.node_faulted(node, Duration::MAX);
    }

    /// Returns whether a node has been lost permanently, and is therefore exempt from all checks.
    pub(crate) fn is_gone(&self, node: usize) -> bool {
        self.state().nodes[node].faulted_until == Duration::MAX
    }

    /// Returns whether a node is currently faulted or still recovering from a fault.
    pub(crate) fn is_faulted(&self, node: usize) -> bool {
        let now = self.now();
        self.state().nodes[node].faulted_until >= now
    }

    /// Returns whether a node has been faulted or recovering at any time since `since`.
    pub(crate) fn was_faulted_since(&self, node: usize, since: Duration) -> bool {
        self.state().nodes[node].faulted_until >= since
    }

    /// Returns whether a shard may have lost its quorum since `since` while the metadata group kept
    /// its own.
    pub(crate) fn shard_may_have_lost_quorum_since(&self, since: Duration) -> bool {
        let state = self.state();
        let faulted = state
            .nodes
            .iter()
            .filter(|node| node.faulted_until >= since);
        let faulted = faulted.count();
        (state.nodes.len() > 3 && faulted >= 2) || (state.has_operator && faulted >= 1)
    }

    /// Evaluates the suspected violations whose waiting period has ended.
    pub(crate) fn check_suspicions(&self) {
        let now = self.now();
        let verdict = {
            let mut state = self.state();
            let OracleState { holds, nodes, .. } = &mut *state;
            holds.check(now, |node, since| nodes[node].faulted_until >= since)
        };
        self.report_if_failed(UnackedTracker::NAME, verdict);
        let disturbed = self.last_disturbance();
        let verdict = self.state().steady_state.check(now, disturbed);
        self.report_if_failed(SettingsChecker::NAME, verdict);
    }

    /// Records that a process is starting on a node. Returns the node's number of starts so far.
    pub(crate) fn node_starts(&self, node: usize) -> u64 {
        self.record(&node_name(node), "process starts");
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        seen.starts += 1;
        seen.changed_at = now;
        seen.starts
    }

    /// Records that a node accepts clients.
    pub(crate) fn node_up(&self, number: usize, node: Arc<Node>) {
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[number];
        *seen = ObservedNode {
            node: Some(node),
            starts: seen.starts,
            is_table_damaged: seen.is_table_damaged,
            changed_at: now,
            faulted_until: seen.faulted_until,
            paused: seen.paused,
            ..ObservedNode::default()
        };
        state.declares.node_up(number);
    }

    /// Records that a node's process is about to exit.
    pub(crate) fn node_down(&self, node: usize) {
        let now = self.now();
        // This may be the last handle to the node, so it must be dropped after the state borrow
        // ends.
        let last = {
            let mut state = self.state();
            state.nodes[node].changed_at = now;
            state.nodes[node].routes = false;
            state.deletions.process_ended(node, now);
            state.nodes[node].node.take()
        };
        if let Some(last) = last {
            self.observe_roles(&last);
        }
    }

    /// Records that a node's process is about to be killed.
    pub(crate) fn node_killed(&self, node: usize) {
        let now = self.now();
        self.state().nodes[node].killed_at = Some(now);
        self.node_down(node);
    }

    /// Returns when a node's process was killed, or `None` if a new process has accepted clients
    /// since.
    pub(crate) fn killed_at(&self, node: usize) -> Option<Duration> {
        self.state().nodes[node].killed_at
    }

    pub(crate) fn node_paused(&self, node: usize, paused: bool) {
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        if seen.paused != paused {
            (seen.paused, seen.changed_at) = (paused, now);
        }
    }

    /// Returns whether a node has been running and not paused for the whole time since `since`.
    #[must_use]
    pub fn was_reachable_since(&self, node: usize, since: Duration) -> bool {
        let state = self.state();
        let seen = &state.nodes[node];
        seen.node.is_some() && !seen.paused && seen.changed_at < since
    }

    /// Returns the running nodes with their indexes.
    pub(crate) fn running(&self) -> Vec<(usize, Arc<Node>)> {
        self.state()
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(number, seen)| Some((number, seen.node.clone()?)))
            .collect()
    }

    /// Returns whether a node is running and able to route.
    pub(crate) fn routes(&self, node: usize) -> bool {
        self.state().nodes[node].routes
    }

    /// Returns whether each of the first `nodes` nodes is running and able to route.
    pub(crate) fn all_route(&self, nodes: usize) -> bool {
        self.state()
            .nodes
            .iter()
            .take(nodes)
            .all(|seen| seen.routes)
    }

    /// Observes the shard leaders on which all fault-free nodes agree, and checks that no shard has
    /// moved without a reason.
    pub(crate) fn observe_shards(&self) {
        let now = self.now();
        let running = self.running();
        for (_, node) in &running {
            self.observe_roles(node);
        }
        let healthy = running.iter().filter(|(node, _)| !self.is_faulted(*node));
        let mut views = healthy.map(|(_, node)| shard_leaders_seen_by(node));
        let Some(mut agreed) = views.next() else {
            return;
        };
        for view in views {
            let other = |shard: &u16| view.get(shard);
            agreed.retain(|shard, seen| other(shard) == Some(seen));
        }
        self.state().steady_state.observe_shards(now, &agreed);
        if self.state().has_operator {
            return;
        }
        let links = (running.iter()).map(|(_, node)| (node.id(), members_linked_to(node)));
        let links = links.collect();
        self.state().moves.observe_links(now, &links);
        for (shard, seen) in agreed {
            let verdict = {
                let mut state = self.state();
                let OracleState { moves, nodes, .. } = &mut *state;
                // A node that lost its data cannot vote until the others have readmitted it.
                let is_starting = |seen: &ObservedNode| seen.starts > 0 && !seen.has_routed;
                let absent = |since| {
                    (nodes.iter())
                        .filter(move |seen| seen.faulted_until >= since || is_starting(seen))
                };
                moves.check(now, shard, seen, |leader, since| {
                    let entry = running.iter().find(|(_, node)| node.id() == leader);
                    let led = entry.is_some_and(|(node, _)| nodes[*node].faulted_until < since);
                    // Without a majority, no leader lasts.
                    !led || absent(since.saturating_sub(STEP_DOWN_DELAY)).count() > 1
                })
            };
            self.report_if_failed(Moves::NAME, verdict);
        }
    }

    /// Records a node's own view of its Raft role in each shard.
    fn observe_roles(&self, node: &Node) {
        let cluster = node
            .metadata()
            .table()
            .read()
            .cluster()
            .map(|(_, shards)| shards);
        let shards = (0..cluster.unwrap_or(0)).map(ShardId);
        for status in shards.filter_map(|shard| node.shard_status(shard)) {
            let role = match status.leader {
                Some(leader) if leader == node.id() => Role::Leader(status.term),
                Some(_) => Role::Follower,
                None => Role::Leaderless(status.term),
            };
            self.state()
                .moves
                .observe_role(status.shard.0, node.id(), role);
        }
    }

    /// Records that a client declares a queue, which takes it over if it belongs to a silent node.
    pub(crate) fn record_declare(&self, queue: &str) {
        let until = self.now() + crate::client::OPERATION_TIMEOUT;
        for (_, node) in self.running() {
            if let Some(from) = node
                .metadata()
                .table()
                .read()
                .temporary_queue_node("/", queue)
            {
                self.state().deletions.record_takeover(from, until);
            }
        }
    }

    /// Records that an operator has moved a shard to a node.
    pub(crate) fn record_shard_move(&self, shard: ShardId, to: NodeId) {
        let now = self.now();
        self.state().moves.record_manual_move(now, shard.0, to);
    }

    /// Records whether a node's routing table may be wrong because of a fault.
    pub(crate) fn set_table_damaged(&self, node: usize, is_damaged: bool) {
        self.state().nodes[node].is_table_damaged = is_damaged;
    }

    /// Observes a node and checks its routing table. Must run on the node's host, because its lease
    /// is measured by that host's clock.
    pub(crate) fn observe_node(&self, number: usize, node: &Arc<Node>) {
        let suspended = self.state().conditions.suspended;
        if suspended == Some(number) {
            self.report_if_failed(Suspensions::NAME, Suspensions::check(node));
        }
        let (routes, is_lossy) = (node.metadata().may_route(), node.health().is_lossy());
        let table = node.metadata().table().read();
        let (now, name) = (self.now(), node_name(number));
        let mut changes = None;
        let mut verdicts: Vec<(&'static str, Result<(), String>)> = Vec::new();
        {
            let mut state = self.state();
            let state = &mut *state;
            let seen = &mut state.nodes[number];
            seen.observations += 1;
            let moved = seen.index != Some(table.index());
            let full_check = seen.observations.is_multiple_of(128);
            if seen.routes != routes || seen.epoch != table.epoch() {
                changes = Some(format!(
                    "{name} {} at epoch {}",
                    if routes { "routes" } else { "does not route" },
                    table.epoch()
                ));
                if seen.routes != routes {
                    seen.faulted_until = seen.faulted_until.max(now);
                }
                state.last_disturbance = now;
            }
            // Packet loss is attributed some seconds late, and possibly to both ends of a link.
            if is_lossy {
                seen.faulted_until = seen.faulted_until.max(now);
                state.last_disturbance = now;
            }
            seen.has_routed |= routes;
            let compares = match seen.is_table_damaged {
                true => routes && (moved || !seen.routes),
                false => moved,
            };
            (seen.routes, seen.epoch, seen.index) = (routes, table.epoch(), Some(table.index()));
            // Starting nodes can form a quorum before any of them routes.
            let may_vote =
                |seen: &ObservedNode| seen.routes || seen.node.is_some() && !seen.has_routed;
            state
                .deletions
                .advance(now, state.nodes.iter().any(may_vote));
            verdicts.push((
                Deletions::NAME,
                state.deletions.observe(number, node, routes, &table),
            ));
            if compares {
                verdicts.push((Digests::NAME, state.digests.observe(&name, &table)));
            }
            if moved || full_check {
                verdicts.push((Homes::NAME, state.homes.check(&name, &table)));
            }
            if moved {
                let running = state.nodes.iter().enumerate();
                let known = running.filter_map(|(other, seen)| {
                    Some((other, seen.node.as_ref()?.config().max_feature_level))
                });
                verdicts.push((Levels::NAME, Levels::check(table.level(), known)));
            }
            if full_check {
                verdicts.push((HashRing::NAME, state.ring.check(&name, &table)));
            }
            if routes {
                let cluster = table.cluster().map(|(cluster, _)| cluster);
                verdicts.push((
                    ForcedRecovery::NAME,
                    state.forced_recovery.check_routing(&name, cluster),
                ));
                verdicts.push((
                    Declares::NAME,
                    state.declares.check_routing(number, &table, full_check),
                ));
            }
        }
        if let Some(changes) = changes {
            self.record("fault", changes);
        }
        for (invariant, verdict) in verdicts {
            self.report_if_failed(invariant, verdict);
        }
    }
}

/// Returns the shards that have a leader, according to `node`.
fn shard_leaders_seen_by(node: &Node) -> BTreeMap<u16, ObservedShard> {
    let table = node.metadata().table().read();
    let ownership = node.queue_leaders(&table);
    let pairs = (0..).zip(ownership.shard_leaders().zip(ownership.preferred()));
    let seen = pairs.filter_map(|(shard, (leader, preferred))| {
        let replicas = table.placement(ShardId(shard))?.replicas.clone();
        let leader = leader?;
        let seen = ObservedShard {
            leader,
            preferred,
            replicas,
        };
        Some((shard, seen))
    });
    seen.collect()
}

/// Returns a node and the members to which it is linked.
fn members_linked_to(node: &Node) -> BTreeSet<NodeId> {
    let members = node.metadata().status().members.into_iter();
    let linked = members.filter(|member| member.linked);
    linked.map(|member| member.node).collect()
}
