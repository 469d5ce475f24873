//! The oracle: collects the observations of a run and records the first invariant violation.
//!
//! Each node is observed every few milliseconds, and clients report their requests and the
//! responses. The oracle passes both on to the invariants.
//!
//! A *disturbance* is any event that can explain a client-visible failure: the start or end of a
//! fault, a membership change, or a lost lease. Invariants that hold only in steady state check how
//! long ago the last disturbance was.

mod deletions;
mod nodes;
mod positions;
mod shards;
mod tables;

use crate::coverage::Subject;
use crate::faults::Conditions;
use crate::invariants::{
    Availability, BareMessages, Breach, CommittedEntries, Declares, Deletions, Digests, Exclusives,
    ForcedRecovery, HashRing, Homes, Inspections, Messages, Moves, Overload, Positions, RetryLoops,
    SettingsChecker, SlowEntries, SteadyState, UnackedTracker,
};
use crate::timeline::Timeline;
use crate::workloads::traffic;
use std::cell::{Cell, RefCell, RefMut};
use std::collections::BTreeSet;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use warren_model::FeatureLevel;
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
    pub(crate) positions: Positions,
    pub(crate) inspections: Inspections,
    pub(crate) steady_state: SteadyState,
    pub(crate) slow_entries: SlowEntries,
    pub(crate) moves: Moves,
    pub(crate) overload: Overload,
    pub(crate) retry_loops: RetryLoops,
    /// The sum of the forward jumps of all monotonic clocks.
    pub(crate) clock_jumps: Duration,
    /// Nodes that have served a client since the last fault.
    served: BTreeSet<usize>,
    /// Whether the shared queues have been drained.
    drained: bool,
    /// The private queues that are drained with them.
    pub(crate) private_queues: BTreeSet<String>,
    /// Bytes published to queues that are never drained.
    pub(crate) kept_bytes: u64,
    /// The size of the entries that `lag` faults have proposed. A retry appends one to the log again.
    pub(crate) large_entry_bytes: u64,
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
    started_at: Duration,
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
    /// The last time at which a node with a damaged table reached no majority with intact ones.
    unopposed_at: Duration,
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
            positions: Positions::default(),
            inspections: Inspections::default(),
            steady_state: SteadyState::default(),
            slow_entries: SlowEntries::default(),
            moves: Moves::default(),
            overload: Overload::default(),
            retry_loops: RetryLoops::default(),
            clock_jumps: Duration::ZERO,
            served: BTreeSet::new(),
            drained: false,
            private_queues: BTreeSet::new(),
            kept_bytes: 0,
            large_entry_bytes: 0,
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
        crate::cluster::wall_clock::set_time(to);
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

    /// Returns whether a node is running, and every running node has received its cluster's table.
    pub(crate) fn have_all_joined(&self) -> bool {
        self.level() >= FeatureLevel::OLDEST_SERVED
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

    /// Reports a lost connection or a nack, unless a fault other than overload explains it.
    pub(crate) fn check_overload(&self, failure: impl fmt::Display) {
        let verdict = self.state().overload.check_failure(failure);
        self.report_if_failed(Overload::NAME, verdict);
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

    /// Forgets what was observed at each log index and term, because the whole site has been rolled back.
    pub(crate) fn forget_history(&self) {
        let mut state = self.state();
        state.committed_entries = CommittedEntries::default();
        state.digests = Digests::default();
        state.positions = Positions::default();
        state.deletions.table = Default::default();
        state.moves = Moves::default();
        state.overload.end();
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

    /// Returns whether the bandwidth of the disks is limited. A write may then take any time.
    pub(crate) fn has_saturated_disks(&self) -> bool {
        self.state().conditions.has_saturated_disks
    }

    /// Returns whether reads from a node's disk fail. Its queues may then be unable to deliver.
    pub(crate) fn has_read_errors(&self, node: usize) -> bool {
        self.state().conditions.unreadable.contains(&node)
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

    /// Evaluates the suspected violations whose waiting period has ended.
    pub(crate) fn check_suspicions(&self) {
        self.observe_positions();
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
}
