//! One run: hosts, steps, faults on time, and the last checks.
//!
//! Flow: the cluster forms; clients work while faults strike; faults end, every node must serve again soon and clients go on for a while; clients finish; queues
//! are emptied, exclusive queues must be gone, and the tables must have come together.

use crate::certificates::Certificates;
use crate::cluster::{Cluster, NodeCommand};
use crate::faults::FaultDriver;
use crate::invariants::{Digests, Exclusives, Fact, Leaders, Levels, Memory, Space};
use crate::options::{Options, node_name};
use crate::oracle::{Oracle, Phase, Violation};
use crate::timeline::{Detail, Timeline};
use crate::workloads::{Workload, WorkloadContext};
use crate::{drain, panics, probe};
use futures::future::{FutureExt as _, LocalBoxFuture};
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use turmoil::Sim;
use warren_model::{FeatureLevel, ShardId};

/// One step of the simulation.
pub(crate) const TICK: Duration = Duration::from_millis(1);
/// A cluster that comes up for the first time routes within this time.
const FORMING_TIMEOUT: Duration = Duration::from_secs(20);
/// How long clients go on after the last fault: until every node must serve again, and then in calm.
const HEALING_DURATION: Duration = Duration::from_secs(16);
/// Every client ends within this time: a few operations, each within its deadline.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(120);
/// Tables have come together and left-overs are gone within this time after the last client.
const CHECKING_TIMEOUT: Duration = Duration::from_secs(60);

/// The host that all clients are on: each host costs time at every step, whether anything happens on it or not.
pub(crate) const CLIENTS: &str = "clients";

/// How a run went.
#[derive(Clone, Debug)]
pub struct Report {
    /// Its options.
    pub options: Options,
    /// How much time was simulated.
    pub simulated: Duration,
    /// The first invariant that did not hold.
    pub violation: Option<Violation>,
    /// Its events.
    pub timeline: Timeline,
    /// Counts of operations and checks, for people: a run that does nothing proves nothing.
    pub counts: RunCounts,
}

/// The counts of a run's work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RunCounts {
    /// Operations of clients.
    pub operations: u64,
    /// Messages delivered.
    pub deliveries: u64,
    /// Digests of two nodes compared.
    pub digests: u64,
    /// Answered declares held against tables that routed.
    pub declares: u64,
    /// Hash rings compared.
    pub rings: u64,
    /// Names of exclusive queues taken again.
    pub exclusives: u64,
    /// Answers about queues in use held against what is known of them.
    pub inspections: u64,
    /// Confirmed messages looked for at the end.
    pub drained: u64,
    /// Deliveries that were not the first of their message.
    pub repeated_deliveries: u64,
}

/// Runs a seed's simulation. `progress` follows the simulated time, in milliseconds: a run whose time stands still has code that runs without end.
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
        operations: 0,
    };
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
    }
}

/// Everything that talks with nodes as a client.
fn clients(
    options: &Options,
    cluster: &Cluster,
    oracle: &Oracle,
) -> Vec<LocalBoxFuture<'static, ()>> {
    let work = |(number, workload): (usize, &Workload)| {
        let ctx = WorkloadContext::new(options, number, cluster.clone(), oracle.clone());
        ctx.run(*workload).boxed_local()
    };
    let probe = |node| probe::run(oracle.clone(), cluster.clone(), node).boxed_local();
    let mut clients: Vec<_> = options.workloads.iter().enumerate().map(work).collect();
    clients.extend((0..options.hosts()).map(probe));
    if options.workloads.contains(&Workload::Publish) {
        clients.push(drain::run(oracle.clone()).boxed_local());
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
        let cluster = Cluster::new(options, certificates);
        cluster.add_hosts(&mut sim, &oracle);
        let clients = clients(options, &cluster, &oracle);
        sim.client(CLIENTS, async move {
            let clients: Vec<_> = clients.into_iter().map(tokio::task::spawn_local).collect();
            for client in clients {
                // One that has panicked has left it with `panics`.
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
        // A phase that fails has said why.
        if self.run_phases().is_none() {
            self.record_shards();
            self.record_links();
        }
        let simulated = self.sim.elapsed();
        // Nodes go before the simulation does; what they say in going is of no matter.
        (0..self.cluster.hosts()).for_each(|node| self.oracle.node_down(node));
        drop(self.sim);
        (self.oracle, simulated)
    }

    fn run_phases(&mut self) -> Option<()> {
        self.step_until(
            "serves-again",
            "the cluster has formed",
            FORMING_TIMEOUT,
            |run| run.oracle.all_route(run.options.nodes),
        )?;
        if self.options.sabotage {
            self.oracle
                .state()
                .declares
                .establish(Fact::Queue("nobody declares this".into()), true);
        }
        if let Some(replicas) = self.options.replicas {
            self.cluster
                .send_command(0, NodeCommand::Replicate(replicas));
        }
        self.oracle.enter(Phase::Working);
        let begins = self.sim.elapsed();
        let mut driver = FaultDriver::new(
            &self.options.faults,
            begins,
            StdRng::seed_from_u64(self.options.seed ^ 0xfa17),
        );
        let (end, mut done) = (begins + self.options.work, false);
        while self.sim.elapsed() < end || !done {
            driver.step(&mut self.sim, &self.cluster, &self.oracle);
            done = driver.is_done();
            self.step()?;
        }
        self.oracle.enter(Phase::Healing);
        let healed = self.sim.elapsed();
        let mut leaders_restored_at = None;
        let mut end = healed + HEALING_DURATION;
        let stored = (0..self.cluster.hosts()).map(|node| self.cluster.disk(node).used_bytes());
        let leader_deadline = healed + Leaders::timeout(stored.max().unwrap_or(0));
        while self.sim.elapsed() < end || leaders_restored_at.is_none() {
            // No fault is left, but a node may just have set damaged data aside.
            driver.step(&mut self.sim, &self.cluster, &self.oracle);
            self.step()?;
            if leaders_restored_at.is_none() && self.is_periodic_check_due() {
                let mismatch = self.leader_mismatch();
                let now = self.sim.elapsed();
                match mismatch {
                    None => leaders_restored_at = Some(now),
                    Some(mismatch) if now > leader_deadline => {
                        self.oracle.report_violation(
                            Leaders::NAME,
                            format_args!("{:?} after the last fault: {mismatch}", now - healed),
                        );
                    }
                    Some(_) => {}
                }
                if leaders_restored_at.is_some() {
                    self.oracle.record(
                        "run",
                        format_args!("preferred leaders lead after {:?}", now - healed),
                    );
                }
            }
            if let Some(extra_time) = self.options.time_after_recovery()
                && leaders_restored_at.is_some()
                && self.all_serve()
            {
                end = end.min(self.sim.elapsed() + extra_time);
            }
        }
        self.oracle.enter(Phase::Stopping);
        let clients = self.options.workloads.len();
        self.step_until(
            "no-hang",
            "all clients have finished",
            STOPPING_TIMEOUT,
            |run| run.oracle.clients_done() == clients,
        )?;
        self.oracle.enter(Phase::Checking);
        self.step_until(
            Exclusives::NAME,
            "exclusive queues are gone",
            CHECKING_TIMEOUT,
            |run| {
                run.all_tables_satisfy(|name, table| {
                    Exclusives::check_none_left(name, table).is_ok()
                })
            },
        )?;
        self.step_until(
            Digests::NAME,
            "all tables have come together",
            CHECKING_TIMEOUT,
            Self::tables_are_equal,
        )?;
        self.step_until(
            Levels::NAME,
            "the cluster has come to the newest level",
            CHECKING_TIMEOUT,
            |run| run.all_tables_satisfy(|_, table| table.level() == FeatureLevel::NEWEST),
        )?;
        while !self.step()? {}
        self.check_resource_usage()
    }

    /// Whether each node has served a client since the last fault.
    fn all_serve(&self) -> bool {
        let members = self.cluster.members();
        members.iter().all(|node| self.oracle.has_served(*node))
    }

    /// Whether it is time for a look that costs something.
    fn is_periodic_check_due(&self) -> bool {
        self.sim.elapsed().as_millis().is_multiple_of(100)
    }

    /// A shard that some node does not know to be led by its preferred leader.
    fn leader_mismatch(&self) -> Option<String> {
        let running = self.oracle.running();
        if running.len() != self.cluster.members().len() {
            return Some("not all nodes run".to_owned());
        }
        let mismatch_on =
            |(_, node): &(usize, Arc<warren_node::Node>)| Leaders::find_mismatch(node);
        running
            .iter()
            .find_map(mismatch_on)
            .map(|mismatch| mismatch.to_string())
    }

    /// Writes down how each node sees each shard.
    fn record_shards(&self) {
        for (number, node) in self.oracle.running() {
            for shard in 0..self.options.shards {
                if let Some(status) = node.shard_status(ShardId(shard)) {
                    self.oracle
                        .record(&node_name(number), format_args!("{status:?}"));
                }
            }
        }
    }

    /// Writes down each node's links: what waits on one that is stuck, for example.
    fn record_links(&self) {
        for (number, node) in self.oracle.running() {
            for link in node.admin().links() {
                self.oracle
                    .record(&node_name(number), format_args!("{link:?}"));
            }
        }
    }

    /// Holds what disks and memory hold against what they may, where all was drained.
    fn check_resource_usage(&mut self) -> Option<()> {
        if !self.oracle.is_drained() {
            return Some(());
        }
        let kept_bytes = self.oracle.state().kept_bytes;
        for (number, node) in self.oracle.running() {
            let space = Space {
                checkpoint_bytes: self.options.logs.checkpoint_bytes,
                log_bytes_max: self.options.logs.log_bytes_max,
                shards: self.options.shards.into(),
                kept_bytes,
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
            let memory = Memory {
                queued_bytes: node.alarms().queued_bytes(),
                link_bytes: links.iter().map(|link| link.queued_bytes as u64).sum(),
                kept_bytes,
            };
            let verdict = memory.check(&node_name(number));
            self.oracle.report_if_failed(Memory::NAME, verdict);
        }
        self.oracle.violation().is_none().then_some(())
    }

    /// Steps until something is so; a violation if it does not come about in time.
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
                    format_args!("not so within {timeout:?}: {awaited}"),
                );
                return None;
            }
            self.step()?;
        }
        Some(())
    }

    /// One tick of everything. None once an invariant is broken; true when all clients are done.
    fn step(&mut self) -> Option<bool> {
        let stepped = self.sim.step();
        self.oracle.set_time(self.sim.elapsed());
        self.oracle.check_suspicions();
        if self.oracle.phase() >= Phase::Working && self.is_periodic_check_due() {
            self.oracle.observe_shards();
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
