//! The oracle: what everybody in a run has seen, and the first invariant that does not hold.
//!
//! Flow: nodes are looked at every few milliseconds ([`Oracle::observe_node`]); clients tell what they ask for and what they are told. Both go on to the invariants.
//! "Disturbed" is whatever may excuse a client's trouble: a fault's beginning or end, a change of the members, a lost lease. Invariants that hold in calm only
//! ask how long ago the last one was.

use crate::invariants::{
    Breach, Declares, Digests, Exclusives, HashRing, Homes, Inspections, Levels, Messages, Moves,
    Role, SeenShard, SettingsChecker, SteadyState, UnackedTracker,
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
use warren_model::{NodeId, ShardId};
use warren_node::Node;

/// A broken invariant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// Its name.
    pub invariant: &'static str,
    /// When.
    pub at: Duration,
    /// The observation that breaks it.
    pub description: String,
}

/// A leader that has lost its majority gives its term up within this time after that is back.
const STEP_DOWN_DELAY: Duration = Duration::from_secs(1);

/// A handle of the run's oracle.
#[derive(Clone)]
pub struct Oracle {
    inner: Rc<Inner>,
}

struct Inner {
    timeline: Timeline,
    /// Simulated time as of the latest step, for those outside of the hosts.
    clock: Cell<Duration>,
    state: RefCell<OracleState>,
}

/// Everything known.
pub(crate) struct OracleState {
    violation: Option<Violation>,
    phase: Phase,
    nodes: Vec<ObservedNode>,
    last_disturbance: Duration,
    publishers: u32,
    clients_done: usize,
    operations: u64,
    pub(crate) digests: Digests,
    pub(crate) declares: Declares,
    pub(crate) messages: Messages,
    pub(crate) homes: Homes,
    pub(crate) ring: HashRing,
    pub(crate) exclusives: Exclusives,
    pub(crate) holds: UnackedTracker,
    pub(crate) inspections: Inspections,
    pub(crate) steady_state: SteadyState,
    pub(crate) moves: Moves,
    /// Nodes that have served a client since the last fault.
    served: BTreeSet<usize>,
    /// The shared traffic's queues are empty.
    drained: bool,
    /// Bytes published to queues that nobody drains.
    pub(crate) kept_bytes: u64,
}

/// Where a run is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Phase {
    /// The cluster comes up for the first time.
    Forming,
    /// Clients work, faults strike.
    Working,
    /// All faults are over; clients still work.
    Healing,
    /// Clients finish.
    Stopping,
    /// Last checks.
    Checking,
}

/// The known state of a node.
#[derive(Default)]
struct ObservedNode {
    node: Option<Arc<Node>>,
    starts: u64,
    /// When its process was last started or ended, or it was paused or went on.
    changed_at: Duration,
    /// Until when a fault of the node, or of one of its links, lasts.
    faulted_until: Duration,
    /// When its process was last killed.
    killed_at: Option<Duration>,
    paused: bool,
    routes: bool,
    /// Since its process began.
    has_routed: bool,
    epoch: u64,
    /// The table's index when it was last looked at.
    index: Option<u64>,
    observations: u64,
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
            digests: Digests::default(),
            declares: Declares::new(nodes),
            messages: Messages::default(),
            homes: Homes,
            ring: HashRing::default(),
            exclusives: Exclusives::default(),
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

    /// Simulated time since the run began.
    #[must_use]
    pub fn now(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| self.inner.clock.get())
    }

    /// The simulation has come this far.
    pub(crate) fn set_time(&self, to: Duration) {
        self.inner.clock.set(to);
        crate::wall_clock::set_time(to);
        self.inner.timeline.set_time(to);
    }

    /// Adds to the timeline.
    pub fn record(&self, source: &str, text: impl fmt::Display) {
        self.inner.timeline.add_event(self.now(), source, text);
    }

    /// Adds to the timeline where everything is wanted.
    pub(crate) fn trace(&self, source: &str, text: impl fmt::Display) {
        if self.inner.timeline.is_detailed() {
            self.record(source, text);
        }
    }

    /// An invariant is broken. The first one is kept, and ends the run.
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

    /// Passes on what an invariant has found.
    pub fn report_if_failed(&self, invariant: &'static str, verdict: Result<(), String>) {
        if let Err(description) = verdict {
            self.report_violation(invariant, description);
        }
    }

    /// A queue has broken a rule. One that holds only in calm is judged a little later.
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

    /// Where the run is.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.state().phase
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.state().phase = phase;
        self.record("run", format_args!("{phase:?}"));
    }

    /// Whether clients are to finish.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.phase() >= Phase::Stopping
    }

    /// Something happened that may excuse a client's trouble.
    pub(crate) fn record_disturbance(&self, description: impl fmt::Display) {
        self.record("fault", description);
        let now = self.now();
        self.state().last_disturbance = now;
    }

    /// When something last happened that may excuse a client's trouble.
    #[must_use]
    pub fn last_disturbance(&self) -> Duration {
        self.state().last_disturbance
    }

    /// Whether nothing has happened for so long.
    #[must_use]
    pub fn is_steady_for(&self, duration: Duration) -> bool {
        self.last_disturbance() + duration <= self.now()
    }

    /// The number of a new publisher.
    pub(crate) fn new_publisher(&self) -> u32 {
        let mut state = self.state();
        state.publishers += 1;
        state.publishers
    }

    /// A client has done something.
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

    /// These messages were confirmed.
    pub(crate) fn confirmed(&self, ids: &[crate::message::MessageId]) {
        let mut state = self.state();
        ids.iter().for_each(|id| state.messages.confirmed(*id));
    }

    /// These messages were refused.
    pub(crate) fn refused(&self, ids: &[crate::message::MessageId]) {
        for id in ids {
            let verdict =
                self.state()
                    .messages
                    .refused(*id, &traffic::QUEUES, &[traffic::MEMORY_QUEUE]);
            self.report_if_failed(Messages::NAME, verdict);
        }
    }

    /// A node has served a client since the last fault.
    pub(crate) fn mark_served(&self, node: usize) {
        self.state().served.insert(node);
    }

    pub(crate) fn has_served(&self, node: usize) -> bool {
        self.state().served.contains(&node)
    }

    /// The shared queues are empty.
    pub(crate) fn mark_drained(&self) {
        self.state().drained = true;
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.state().drained
    }

    /// A node has a fault, or one of its links, until then.
    pub(crate) fn node_faulted(&self, node: usize, until: Duration) {
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        seen.faulted_until = seen.faulted_until.max(until);
    }

    /// A node is gone for good.
    pub(crate) fn node_gone(&self, node: usize) {
        self.node_faulted(node, Duration::MAX);
    }

    /// Whether a node is gone for good: nobody can expect anything of it.
    pub(crate) fn is_gone(&self, node: usize) -> bool {
        self.state().nodes[node].faulted_until == Duration::MAX
    }

    /// Whether a node has a fault now, or its aftermath.
    pub(crate) fn is_faulted(&self, node: usize) -> bool {
        let now = self.now();
        self.state().nodes[node].faulted_until >= now
    }

    /// Whether a node has had a fault since then, or its aftermath.
    pub(crate) fn was_faulted_since(&self, node: usize, since: Duration) -> bool {
        self.state().nodes[node].faulted_until >= since
    }

    /// Whether a shard may have lost its majority since then, while the cluster had its own.
    pub(crate) fn shard_may_have_lost_quorum_since(&self, since: Duration) -> bool {
        let state = self.state();
        let faulted = state
            .nodes
            .iter()
            .filter(|node| node.faulted_until >= since);
        state.nodes.len() > 3 && faulted.count() >= 2
    }

    /// Judges what had to wait for what comes after it.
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

    /// A process starts on a node. Returns how many have.
    pub(crate) fn node_starts(&self, node: usize) -> u64 {
        self.record(&node_name(node), "process starts");
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[node];
        seen.starts += 1;
        seen.changed_at = now;
        seen.starts
    }

    /// A node accepts clients.
    pub(crate) fn node_up(&self, number: usize, node: Arc<Node>) {
        let now = self.now();
        let mut state = self.state();
        let seen = &mut state.nodes[number];
        *seen = ObservedNode {
            node: Some(node),
            starts: seen.starts,
            changed_at: now,
            faulted_until: seen.faulted_until,
            paused: seen.paused,
            ..ObservedNode::default()
        };
        state.declares.node_up(number);
    }

    /// A node's process is about to end.
    pub(crate) fn node_down(&self, node: usize) {
        let now = self.now();
        // The last handle may go here: not while the state is borrowed.
        let last = {
            let mut state = self.state();
            state.nodes[node].changed_at = now;
            state.nodes[node].routes = false;
            state.nodes[node].node.take()
        };
        if let Some(last) = last {
            self.observe_roles(&last);
        }
    }

    /// A node's process is about to be killed.
    pub(crate) fn node_killed(&self, node: usize) {
        let now = self.now();
        self.state().nodes[node].killed_at = Some(now);
        self.node_down(node);
    }

    /// When a node's process was killed, unless another one accepts clients by now.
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

    /// Whether a client could have talked with a node all the time since then.
    #[must_use]
    pub fn was_reachable_since(&self, node: usize, since: Duration) -> bool {
        let state = self.state();
        let seen = &state.nodes[node];
        seen.node.is_some() && !seen.paused && seen.changed_at < since
    }

    /// Nodes whose processes run.
    pub(crate) fn running(&self) -> Vec<(usize, Arc<Node>)> {
        self.state()
            .nodes
            .iter()
            .enumerate()
            .filter_map(|(number, seen)| Some((number, seen.node.clone()?)))
            .collect()
    }

    /// Whether these nodes run and were seen to route.
    pub(crate) fn all_route(&self, nodes: usize) -> bool {
        self.state()
            .nodes
            .iter()
            .take(nodes)
            .all(|seen| seen.routes)
    }

    /// Looks at who leads the shards, by all nodes that have no fault.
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
        for (shard, seen) in agreed {
            let verdict = {
                let mut state = self.state();
                let OracleState { moves, nodes, .. } = &mut *state;
                // One that has lost its data has no vote until the others have taken it in.
                let is_starting = |seen: &ObservedNode| seen.starts > 0 && !seen.has_routed;
                let absent = |since| {
                    (nodes.iter())
                        .filter(move |seen| seen.faulted_until >= since || is_starting(seen))
                };
                moves.check(now, shard, seen, |leader, since| {
                    let entry = running.iter().find(|(_, node)| node.id() == leader);
                    let led = entry.is_some_and(|(node, _)| nodes[*node].faulted_until < since);
                    // Without a majority nobody leads for long.
                    !led || absent(since.saturating_sub(STEP_DOWN_DELAY)).count() > 1
                })
            };
            self.report_if_failed(Moves::NAME, verdict);
        }
    }

    /// Looks at what a node takes itself for in each shard.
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

    /// An operator gives a shard to a node.
    pub(crate) fn record_shard_move(&self, shard: ShardId, to: NodeId) {
        let now = self.now();
        self.state().moves.record_manual_move(now, shard.0, to);
    }

    /// Looks at a node, on its own host: its lease counts by its own clock.
    pub(crate) fn observe_node(&self, number: usize, node: &Arc<Node>) {
        let routes = node.metadata().may_route();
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
            seen.has_routed |= routes;
            (seen.routes, seen.epoch, seen.index) = (routes, table.epoch(), Some(table.index()));
            if moved {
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

/// The shards that are led, as a node sees them.
fn shard_leaders_seen_by(node: &Node) -> BTreeMap<u16, SeenShard> {
    let table = node.metadata().table().read();
    let ownership = node.queue_leaders(&table);
    let pairs = (0..).zip(ownership.shard_leaders().zip(ownership.preferred()));
    let seen = pairs.filter_map(|(shard, (leader, preferred))| {
        let replicas = table.placement(ShardId(shard))?.replicas.clone();
        let leader = leader?;
        let seen = SeenShard {
            leader,
            preferred,
            replicas,
        };
        Some((shard, seen))
    });
    seen.collect()
}
