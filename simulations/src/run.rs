//! Drives one simulation run through its phases.
//!
//! 1. The cluster forms.
//! 2. Clients run their workloads while faults are injected.
//! 3. Faults end. Every node must soon serve again, and clients continue for a while.
//! 4. Clients finish.
//! 5. The shared queues are drained, exclusive queues and the records of MQTT clients must be gone,
//!    and the routing tables must have converged.

mod disaster;
pub(crate) mod drain;
#[cfg(test)]
mod idle;
mod page_files;
pub(crate) mod panics;
pub(crate) mod probe;
pub(crate) mod shard_probe;
mod site_rollback;

use crate::certificates::Certificates;
use crate::cluster::{Cluster, NodeCommand};
use crate::faults::{FaultDriver, PathDelay};
use crate::invariants::{
    Availability, Balance, CommittedEntries, Digests, Exclusives, Fact, Growth, Leaders, Levels,
    Memory, Overload, Space, discards, mqtt,
};
use crate::options::{Options, node_name};
use crate::oracle::{Oracle, Phase, Violation};
use crate::random_operator;
use crate::timeline::{Detail, Timeline};
use crate::workloads::{Workload, WorkloadContext};
use futures::future::{FutureExt as _, LocalBoxFuture};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use turmoil::Sim;
use warren_model::{FeatureLevel, ShardId};

/// Simulated time per step.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// Time within which a new cluster must be able to route.
const FORMING_TIMEOUT: Duration = Duration::from_secs(20);
/// The longest time that clients continue after the last fault. This covers the recovery timeout and a period of
/// steady state.
const HEALING_DURATION: Duration = Duration::from_secs(16);
/// Time within which all clients must finish. It allows each a few operations that run into their
/// timeouts.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(120);
/// Time after the last client has finished within which tables must converge and leftovers must be
/// removed.
const CHECKING_TIMEOUT: Duration = Duration::from_secs(60);
/// This much jitter reorders a burst so far that QUIC counts a tenth of its packets as lost.
const WIDE_JITTER: Duration = Duration::from_millis(10);

/// The host of all clients. They share one because every host costs time at every step, even when
/// idle.
pub(crate) const CLIENTS: &str = "clients";

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The options of the run.
    pub options: Options,
    /// Total simulated time.
    pub simulated: Duration,
    /// The first violation, if any.
    pub violation: Option<Violation>,
    /// The recorded events.
    pub timeline: Timeline,
    /// Counts of operations and checks, which show whether the run did meaningful work.
    pub counts: RunCounts,
    /// The names of the operations that the random operator performed, in order.
    pub performed: Vec<&'static str>,
}

/// Counts of the operations and checks in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RunCounts {
    /// Client operations.
    pub operations: u64,
    /// Messages delivered.
    pub deliveries: u64,
    /// Digest comparisons between two nodes.
    pub digests: u64,
    /// Acknowledged topology changes checked against the table of a routing node.
    pub declares: u64,
    /// Hash ring comparisons.
    pub rings: u64,
    /// Exclusive queue names that were reclaimed.
    pub exclusives: u64,
    /// Checked responses about queues in use.
    pub inspections: u64,
    /// Confirmed messages checked after the final drain.
    pub drained: u64,
    /// Deliveries of a message that had been delivered before.
    pub repeated_deliveries: u64,
    /// AMQP 1.0 deliveries that were compared with the sent bytes.
    pub bare_messages: u64,
}

/// Runs one simulation.
///
/// `progress` is updated with the simulated time in milliseconds, so that a watchdog can detect
/// code that loops without advancing time.
#[must_use]
pub fn run(
    options: &Options,
    certificates: &Certificates,
    detail: Detail,
    progress: &Arc<AtomicU64>,
) -> Report {
    let timeline = Timeline::new(detail);
    panics::watch();
    let (oracle, simulated) = tracing::subscriber::with_default(timeline.clone(), || {
        Run::new(options, certificates, &timeline, progress).run()
    });
    panics::unwatch();
    let state = oracle.state();
    let counts = RunCounts {
        deliveries: state.messages.deliveries(),
        digests: state.digests.compared(),
        declares: state.declares.checks(),
        rings: state.ring.compared(),
        exclusives: state.exclusives.reclaimed_count(),
        inspections: state.inspections.checks(),
        drained: state.messages.drained(),
        repeated_deliveries: state.holds.repeated_deliveries(),
        bare_messages: state.bare_messages.compared(),
        operations: 0,
    };
    let performed = state
        .performed
        .iter()
        .map(|operation| operation.name())
        .collect();
    drop(state);
    let counts = RunCounts {
        operations: oracle.operations(),
        ..counts
    };
    Report {
        options: options.clone(),
        simulated,
        violation: oracle.violation(),
        timeline,
        counts,
        performed,
    }
}

/// Returns the futures of all AMQP clients: the workloads, the probes and the final drain.
fn clients(
    options: &Options,
    cluster: &Cluster,
    oracle: &Oracle,
) -> Vec<LocalBoxFuture<'static, ()>> {
    if options.is_disaster {
        return disaster::clients(options, oracle);
    }
    let work = |number| {
        let ctx = WorkloadContext::new(options, number, cluster.clone(), oracle.clone());
        ctx.run().boxed_local()
    };
    let probe = |node| probe::run(oracle.clone(), cluster.clone(), node).boxed_local();
    let mut clients: Vec<_> = (0..options.workloads.len()).map(work).collect();
    clients.extend((0..options.hosts()).map(probe));
    let operator = random_operator::run(options.clone(), cluster.clone(), oracle.clone());
    clients.push(operator.boxed_local());
    if options.workloads.contains(&Workload::Publish) {
        clients.push(drain::run(oracle.clone(), cluster.spans()).boxed_local());
    }
    clients
}

struct Run<'a> {
    options: &'a Options,
    sim: Sim<'static>,
    cluster: Cluster,
    oracle: Oracle,
    progress: Arc<AtomicU64>,
}

impl<'a> Run<'a> {
    fn new(
        options: &'a Options,
        certificates: &Certificates,
        timeline: &Timeline,
        progress: &Arc<AtomicU64>,
    ) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(options.seed)
            .enable_random_order()
            .tick_duration(TICK)
            .min_message_latency(options.latency.0)
            .max_message_latency(options.latency.1)
            .udp_capacity(65_536)
            .tcp_capacity(1_024)
            .simulation_duration(Duration::from_secs(86_400))
            .build();
        let oracle = Oracle::new(options.hosts(), timeline.clone());
        oracle.state().has_operator = options.operator.is_some();
        // An operator's shards may have one replica, so a restart can take away a letter's target.
        if options.operator.is_some() {
            oracle.state().retry_loops.record_failure();
        }
        let cluster = Cluster::new(options, certificates);
        if let Some(small) = options.small_nodes {
            (0..options.hosts())
                .for_each(|node| cluster.disk(node).set_capacity(small.disk_capacity()));
        }
        cluster.add_hosts(&mut sim, &oracle);
        let clients = clients(options, &cluster, &oracle);
        sim.client(CLIENTS, async move {
            let clients: Vec<_> = clients.into_iter().map(tokio::task::spawn_local).collect();
            for client in clients {
                // The panic hook has already recorded any panic.
                let _ = client.await;
            }
            Ok(())
        });
        Self {
            options,
            sim,
            cluster,
            oracle,
            progress: progress.clone(),
        }
    }

    fn run(mut self) -> (Oracle, Duration) {
        // A failed phase has already reported its violation.
        if self.run_phases().is_none() {
            self.record_shards();
            self.record_links();
        }
        let simulated = self.sim.elapsed();
        // Release the nodes before the simulation is dropped. Their output during shutdown is
        // irrelevant.
        (0..self.cluster.hosts()).for_each(|node| self.oracle.node_down(node));
        drop(self.sim);
        (self.oracle, simulated)
    }

    fn run_phases(&mut self) -> Option<()> {
        self.step_until(
            "serves-again",
            "the cluster to form",
            FORMING_TIMEOUT,
            |run| run.oracle.all_route(run.options.nodes),
        )?;
        if self.options.sabotage {
            self.oracle
                .state()
                .declares
                .establish(Fact::Queue("nobody declares this".into()), true);
        }
        if self.options.is_disaster {
            return self.run_disaster();
        }
        if let Some(replicas) = self.options.replicas {
            self.cluster
                .send_command(0, NodeCommand::Replicate(replicas));
        }
        let placement = self.options.placement;
        if let Some(to) = placement.and_then(|checks| checks.pinned_to) {
            self.cluster.send_command(0, NodeCommand::Pin(to));
        }
        if self.options.has_fixed_placement() {
            self.oracle.state().overload.begin();
        }
        self.oracle.enter(Phase::Working);
        self.roll_back_site()?;
        let begins = self.sim.elapsed();
        let mut driver = FaultDriver::new(self.options, begins);
        let (end, mut done) = (begins + self.options.work, false);
        while self.sim.elapsed() < end || !done {
            driver.step(&mut self.sim, &self.cluster, &self.oracle);
            done = driver.is_done() && !self.cluster.is_operating();
            self.step()?;
        }
        self.oracle.enter(Phase::Healing);
        let healed = self.sim.elapsed();
        let mut leaders_restored_at = None;
        let mut end = healed + HEALING_DURATION;
        let stored = (0..self.cluster.hosts()).map(|node| self.cluster.disk(node).used_bytes());
        let leader_timeout = Leaders::timeout(stored.max().unwrap_or(0));
        let mut leader_deadline = healed + leader_timeout;
        while self.sim.elapsed() < end || leaders_restored_at.is_none() {
            // All faults have ended, but a node may have just quarantined its data and need a
            // restart.
            driver.step(&mut self.sim, &self.cluster, &self.oracle);
            self.step()?;
            if leaders_restored_at.is_none() && self.is_periodic_check_due() {
                let mismatch = self.leader_mismatch();
                let now = self.sim.elapsed();
                if now < healed + leader_timeout && is_any_held_down(&self.oracle.running()) {
                    leader_deadline = now + leader_timeout;
                }
                match mismatch {
                    None => leaders_restored_at = Some(now),
                    Some(mismatch) if now > leader_deadline => {
                        self.oracle.report_violation(
                            Leaders::NAME,
                            format_args!("{:?} after the last fault: {mismatch}", now - healed),
                        );
                    }
                    Some(_) => self.pause_jitter_if_lossy(),
                }
                if leaders_restored_at.is_some() {
                    self.sim.set_max_message_latency(self.options.latency.1);
                    self.oracle.record(
                        "run",
                        format_args!("preferred leaders restored after {:?}", now - healed),
                    );
                }
            }
            if leaders_restored_at.is_some() && self.all_serve() {
                end = end.min(
                    self.sim
                        .elapsed()
                        .saturating_add(self.options.time_after_recovery),
                );
            }
        }
        self.oracle.enter(Phase::Stopping);
        let clients = self.options.workloads.len();
        self.step_until(
            "no-hang",
            "all clients to finish",
            STOPPING_TIMEOUT,
            |run| run.oracle.clients_done() == clients,
        )?;
        self.oracle.enter(Phase::Checking);
        self.step_until(
            Exclusives::NAME,
            "exclusive queues to be deleted",
            CHECKING_TIMEOUT,
            |run| {
                run.all_tables_satisfy(|name, table| {
                    Exclusives::check_none_left(name, table).is_ok()
                })
            },
        )?;
        self.await_on_all_nodes(mqtt::NAME, |node| {
            mqtt::check_no_records(&node.metadata().table().read())
        })?;
        self.step_until(
            Digests::NAME,
            "all routing tables to converge",
            CHECKING_TIMEOUT,
            Self::tables_are_equal,
        )?;
        self.step_until(
            Levels::NAME,
            "the cluster to reach the newest feature level",
            CHECKING_TIMEOUT,
            |run| run.all_tables_satisfy(|_, table| table.level() == FeatureLevel::NEWEST),
        )?;
        if let Some(checks) = placement {
            self.await_on_all_nodes(Growth::NAME, |node| {
                Growth::check(node, checks.shards_per_node)
            })?;
            self.await_on_all_nodes(Balance::NAME, Balance::check)?;
        }
        while !self.step()? {}
        for (_, node) in self.oracle.running() {
            let verdict = discards::check(node.counters().discarded(), self.options);
            self.oracle.report_if_failed(discards::NAME, verdict);
        }
        self.check_resource_usage()?;
        self.check_page_files()?;
        self.await_on_all_nodes(Memory::NAME, |node| {
            Memory::check_released(&node.alarms().memory)
        })
    }

    /// Steps until `check` passes on every node. Reports its last failure on timeout.
    fn await_on_all_nodes(
        &mut self,
        invariant: &'static str,
        check: impl Fn(&warren_node::Node) -> Result<(), String>,
    ) -> Option<()> {
        let end = self.sim.elapsed() + CHECKING_TIMEOUT;
        while let Err(failure) = self
            .oracle
            .running()
            .iter()
            .try_for_each(|(_, node)| check(node))
        {
            if self.sim.elapsed() > end {
                self.oracle.report_violation(invariant, failure);
            }
            self.step()?;
        }
        Some(())
    }

    /// Returns whether every node has served a client since the last fault.
    fn all_serve(&self) -> bool {
        let members = self.cluster.members();
        members.iter().all(|node| self.oracle.has_served(*node))
    }

    /// Returns whether the expensive checks, which run every 100 ms, are due.
    fn is_periodic_check_due(&self) -> bool {
        self.sim.elapsed().as_millis().is_multiple_of(100)
    }

    /// Describes a shard that, according to some node, is not led by its preferred leader.
    fn leader_mismatch(&self) -> Option<String> {
        let running = self.oracle.running();
        if running.len() != self.cluster.members().len() {
            return Some("not all nodes are running".to_owned());
        }
        let mismatch_on =
            |(_, node): &(usize, Arc<warren_node::Node>)| Leaders::find_mismatch(node);
        running
            .iter()
            .find_map(mismatch_on)
            .map(|mismatch| mismatch.to_string())
    }

    /// QUIC counts a few percent of the packets as lost under wide jitter. That keeps a lossy link from
    /// recovering, so the jitter pauses until the leaders have returned.
    fn pause_jitter_if_lossy(&self) {
        if is_any_lossy(&self.oracle.running()) {
            self.sim.set_max_message_latency(self.options.latency.0);
        }
    }

    /// Records every node's status of every shard in the timeline.
    fn record_shards(&self) {
        for (number, node) in self.oracle.running() {
            let shards = node.metadata().table().read().shard_count();
            for shard in 0..shards.max(self.options.shards) {
                if let Some(status) = node.shard_status(ShardId(shard)) {
                    self.oracle
                        .record(&node_name(number), format_args!("{status:?}"));
                }
            }
        }
    }

    /// Records every node's peer links in the timeline, which shows for example the backlog of a
    /// stuck link.
    fn record_links(&self) {
        for (number, node) in self.oracle.running() {
            for link in node.admin().links() {
                self.oracle
                    .record(&node_name(number), format_args!("{link:?}"));
            }
        }
    }

    /// Checks disk and memory usage against their bounds, if the queues have been drained.
    fn check_resource_usage(&mut self) -> Option<()> {
        if !self.oracle.is_drained() {
            return Some(());
        }
        let kept_bytes = self.oracle.state().kept_bytes;
        for (number, node) in self.oracle.running() {
            let shards = node.metadata().table().read().shard_count();
            let space = Space {
                checkpoint_bytes: self.options.tuning.logs.checkpoint_bytes,
                log_bytes_max: self.options.tuning.logs.log_bytes_max,
                shards: shards.into(),
                kept_bytes: kept_bytes + self.oracle.state().large_entry_bytes,
                commands: node.metadata().table().read().index(),
            };
            let used = self.cluster.disk(number).used_bytes();
            self.oracle.record(
                "run",
                format_args!("the disk of {} holds {used} bytes", node_name(number)),
            );
            let verdict = space.check(&node_name(number), used);
            self.oracle.report_if_failed(Space::NAME, verdict);
            let links = node.admin().links();
            let ledger = &node.alarms().memory;
            let memory = Memory {
                queued_bytes: Memory::queued_bytes(ledger),
                link_bytes: links.iter().map(|link| link.queued_bytes as u64).sum(),
                kept_bytes,
            };
            let verdict = memory.check(&node_name(number));
            self.oracle.report_if_failed(Memory::NAME, verdict);
        }
        self.oracle.violation().is_none().then_some(())
    }

    /// Steps until `condition` holds. Reports a violation of `invariant` on timeout.
    fn step_until(
        &mut self,
        invariant: &'static str,
        awaited: &str,
        timeout: Duration,
        condition: impl Fn(&Self) -> bool,
    ) -> Option<()> {
        let end = self.sim.elapsed() + timeout;
        while !condition(self) {
            if self.sim.elapsed() > end {
                self.oracle.report_violation(
                    invariant,
                    format_args!("timed out after {timeout:?} waiting for {awaited}"),
                );
                return None;
            }
            self.step()?;
        }
        Some(())
    }

    /// Advances the simulation by one tick. Returns `None` after a violation, and otherwise whether
    /// all clients have finished.
    fn step(&mut self) -> Option<bool> {
        let stepped = self.sim.step();
        self.oracle.set_time(self.sim.elapsed());
        self.oracle.check_suspicions();
        if self.oracle.phase() >= Phase::Working && self.is_periodic_check_due() {
            self.oracle.observe_shards();
            self.oracle.check_deletions(&self.cluster);
            self.check_replicas();
            self.observe_slow_paths();
            for (_, node) in self.oracle.running() {
                let verdict = Memory::check_limits(&node.alarms().memory);
                self.oracle.report_if_failed(Memory::NAME, verdict);
            }
        }
        self.progress.store(
            u64::try_from(self.sim.elapsed().as_millis()).unwrap_or(u64::MAX),
            Ordering::Relaxed,
        );
        for panic in panics::take() {
            self.oracle.report_violation("no-panic", panic);
        }
        match stepped {
            Ok(done) if self.oracle.violation().is_none() => Some(done),
            Ok(_) => None,
            Err(error) => {
                self.oracle.report_violation("no-panic", error);
                None
            }
        }
    }

    /// Checks the invariants that compare the replicas of all nodes.
    fn check_replicas(&self) {
        let running = self.oracle.running();
        // A forced recovery may replace committed entries.
        for (number, node) in running.iter().filter(|_| !self.options.is_disaster) {
            let disk = self.cluster.disk(*number);
            let verdict = self
                .oracle
                .state()
                .committed_entries
                .observe(*number, node, &disk);
            self.oracle
                .report_if_failed(CommittedEntries::NAME, verdict);
        }
        let verdict = {
            let state = &mut *self.oracle.state();
            let (overload, now) = (&mut state.overload, self.sim.elapsed());
            let (fastest, slowest) = self.options.latency;
            if slowest - fastest >= WIDE_JITTER {
                let lossy = running.iter().filter(|(_, node)| node.health().is_lossy());
                lossy.for_each(|(_, node)| overload.record_loss(node.id(), now));
            }
            let elections = match self.options.has_slow_elections {
                true => Ok(()),
                false => overload.check_elections(&running, &state.conditions, now),
            };
            elections.and_then(|()| overload.check_commits(&running, now))
        };
        self.oracle.report_if_failed(Overload::NAME, verdict);
        if self.options.operator.is_some() && !self.oracle.is_stopping() {
            let (now, mut conditions) =
                (self.sim.elapsed(), self.oracle.state().conditions.clone());
            // The fault may have struck the node with the only intact copy.
            conditions.may_stall |=
                conditions.has_faults && self.oracle.state().has_scattered_damage;
            let verdict = self
                .oracle
                .state()
                .availability
                .check(&running, &conditions, now);
            self.oracle.report_if_failed(Availability::NAME, verdict);
        }
    }

    fn observe_slow_paths(&self) {
        let (running, state) = (self.oracle.running(), &mut *self.oracle.state());
        for (_, node) in &running {
            let delay = PathDelay::of(node, &running, &state.conditions);
            state.messages.observe_path_delay(delay.all);
        }
    }

    fn all_tables_satisfy(&self, predicate: impl Fn(&str, &warren_routing::Table) -> bool) -> bool {
        let running = self.oracle.running();
        running.len() == self.cluster.members().len()
            && running.iter().all(|(number, node)| {
                predicate(&node_name(*number), &node.metadata().table().read())
            })
    }

    fn tables_are_equal(&self) -> bool {
        let running = self.oracle.running();
        let tables: Vec<_> = running
            .iter()
            .map(|(_, node)| {
                (
                    node.metadata().table().read().index(),
                    node.metadata().table().read().digest(),
                )
            })
            .collect();
        tables.len() == self.cluster.members().len()
            && tables.windows(2).all(|pair| pair[0] == pair[1])
    }
}

/// Returns whether a node hands its shards over because of packet loss.
fn is_any_lossy(running: &[(usize, Arc<warren_node::Node>)]) -> bool {
    running.iter().any(|(_, node)| node.health().is_lossy())
}

/// Returns whether a node asks for no shard yet. It holds a disk alarm for some seconds, and a fault
/// that has recurred for up to 16 s.
fn is_any_held_down(running: &[(usize, Arc<warren_node::Node>)]) -> bool {
    let mut nodes = running.iter().map(|(_, node)| node);
    nodes.any(|node| node.alarms().low().disk || node.health().stance().is_recovering())
}
