//! The fault scheduler: injects and heals faults, waits for recovery, and drains the queues at the
//! end of a round.
//!
//! It runs on the main thread while the clients run on theirs. Every wait also checks for Ctrl-C
//! and for nodes that have exited unexpectedly. Such an exit is recorded as an incident, and the
//! node is restarted. With an operator, [`operations`] decides when faults occur.

mod operations;

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;

use crate::connection::AmqpConnection;
use crate::faults::{FaultPlan, PlannedFault};
use crate::history::{FaultKind, FaultLog, Incident, IncidentKind, Micros};
use crate::network::{NODES, NODES_MAX};
use crate::nodes::{Nodes, describe_exit, name};
use crate::operator::OperatorPlan;
use crate::shared::{Phase, RoundState, micros};
use warren_test_support::Interrupt;

const TICK: Duration = Duration::from_millis(10);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum time for which the load continues after the last recovery.
const FINAL_LOAD: Duration = Duration::from_secs(2);
/// The queues are presumed empty after this long without a delivery.
const IDLE_AFTER: Micros = 4_000_000;
/// Ready messages count as stuck after this long without a delivery.
const STUCK_AFTER: Micros = 15_000_000;
/// Time allowed for draining the queues, in addition to the hang limit.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Controls the nodes and executes the fault plan.
pub struct FaultScheduler {
    /// The node processes.
    pub nodes: Nodes,
    /// The faults of the current round.
    pub faults: Vec<FaultLog>,
    /// The incidents of the current round.
    pub incidents: Vec<Incident>,
    /// The number of operations completed in all rounds.
    pub operations: usize,
    plan: FaultPlan,
    operator: Option<OperatorPlan>,
    interrupt: Interrupt,
    epoch: Instant,
    hang_limit: Duration,
    last_progress: Instant,
}

impl FaultScheduler {
    /// Creates a scheduler. `epoch` is the start of the run.
    pub fn new(
        nodes: Nodes,
        plan: FaultPlan,
        operator: Option<OperatorPlan>,
        interrupt: Interrupt,
        epoch: Instant,
        hang_limit: Duration,
    ) -> Self {
        Self {
            nodes,
            faults: Vec::new(),
            incidents: Vec::new(),
            operations: 0,
            plan,
            operator,
            interrupt,
            epoch,
            hang_limit,
            last_progress: epoch,
        }
    }

    /// Starts the first members and waits until they are ready. This bootstraps the cluster.
    pub fn start(&mut self, timeout: Duration) -> Result<()> {
        for node in self.nodes.members.clone() {
            self.nodes.start(node)?;
        }
        let deadline = Instant::now() + timeout;
        while !self.all_ready() {
            self.interrupt.check()?;
            for node in 0..NODES_MAX {
                if let Some(status) = self.nodes.take_exit_status(node)? {
                    anyhow::bail!(
                        "{} {}:\n      {}",
                        name(node),
                        describe_exit(status),
                        self.nodes.log_tail(node)
                    );
                }
            }
            anyhow::ensure!(
                Instant::now() < deadline,
                "not all nodes were ready within {} s; last lines of node1's log:\n      {}",
                timeout.as_secs(),
                self.nodes.log_tail(0)
            );
            std::thread::sleep(TICK);
        }
        Ok(())
    }

    /// Declares the queues, given as (name, type). Retries because a new cluster may not be ready
    /// yet.
    pub fn declare(&mut self, queues: &[(String, &'static str)]) -> Result<()> {
        let deadline = Instant::now() + self.hang_limit;
        loop {
            let attempt = self.try_declare(queues);
            match attempt {
                Ok(()) => return Ok(()),
                Err(error) if Instant::now() > deadline => {
                    return Err(error).context("failed to declare the queues");
                }
                Err(_) => self.wait(Duration::from_millis(200), None, None)?,
            }
        }
    }

    fn try_declare(&self, queues: &[(String, &'static str)]) -> Result<()> {
        let mut wire =
            AmqpConnection::open(self.nodes.network().addresses(0).amqp, "crash conductor")?;
        for (queue, kind) in queues {
            wire.declare(queue, kind, false)?;
        }
        Ok(wire.close()?)
    }

    /// Runs one round: injects faults under load until `until`, then waits for recovery and drains
    /// the queues.
    pub fn round(&mut self, shared: &RoundState, until: Instant) -> Result<()> {
        match self.operator.take() {
            Some(mut plan) => {
                let result = self.operate(&mut plan, shared, until);
                self.operator = Some(plan);
                result?;
            }
            None => self.load(shared, until)?,
        }
        self.drain(shared)
    }

    fn load(&mut self, shared: &RoundState, until: Instant) -> Result<()> {
        let mut next = self.plan.draw();
        // The first fault of a round has no predecessor to overlap.
        let mut overlaps_previous = false;
        while let Some(fault) = next {
            if !overlaps_previous {
                let pause = fault
                    .pause
                    .min(until.saturating_duration_since(Instant::now()));
                self.wait(pause, None, Some(shared))?;
            }
            if Instant::now() + fault.duration >= until {
                break;
            }
            self.inject(&fault, overlaps_previous, shared)?;
            next = self.plan.draw();
            overlaps_previous = next.is_some_and(|next| {
                next.overlaps_previous && Instant::now() + next.duration < until
            });
            if !overlaps_previous && !self.wait_for_recovery(shared)? {
                return Ok(());
            }
        }
        self.wait_for_recovery(shared)?;
        let left = until.saturating_duration_since(Instant::now());
        self.wait(left.max(FINAL_LOAD), None, Some(shared))
    }

    /// Injects a fault, waits for its duration and heals it.
    fn inject(
        &mut self,
        fault: &PlannedFault,
        overlaps_previous: bool,
        shared: &RoundState,
    ) -> Result<()> {
        let PlannedFault { kind, node, .. } = *fault;
        let begin = self.now();
        println!(
            "{:9.3} s  {:9} {}, for {:.2} s{}{}",
            begin as f64 / 1e6,
            kind.name(),
            name(node),
            fault.duration.as_secs_f64(),
            if fault.isolates_clients {
                ", including its clients"
            } else {
                ""
            },
            if overlaps_previous {
                ", before recovery from the previous fault"
            } else {
                ""
            }
        );
        self.faults.push(FaultLog {
            kind,
            node,
            begin,
            healed: None,
            recovered: None,
            overlaps_previous,
        });
        let index = self.faults.len() - 1;
        match kind {
            FaultKind::Kill => {
                self.nodes.kill(node)?;
                self.wait(fault.duration, None, Some(shared))?;
                self.nodes.start(node)?;
            }
            FaultKind::Stop => {
                self.nodes.signal(node, Signal::SIGSTOP)?;
                self.wait(fault.duration, None, Some(shared))?;
                self.nodes.signal(node, Signal::SIGCONT)?;
            }
            FaultKind::Partition => {
                self.nodes.network().cut(node, fault.isolates_clients)?;
                self.wait(fault.duration, None, Some(shared))?;
                self.nodes.network().heal(node)?;
            }
            FaultKind::Restart => {
                self.stop(node, Some(shared))?;
                self.wait(fault.duration, None, Some(shared))?;
                self.nodes.start(node)?;
            }
        }
        self.faults[index].healed = Some(self.now());
        Ok(())
    }

    /// Stops a node gracefully. If it does not exit in time, records an incident and kills it.
    fn stop(&mut self, node: usize, shared: Option<&RoundState>) -> Result<()> {
        self.nodes.signal(node, Signal::SIGTERM)?;
        let deadline = Instant::now() + self.hang_limit;
        loop {
            if let Some(status) = self.nodes.take_exit_status(node)? {
                if !status.success() {
                    self.record_incident(
                        IncidentKind::Died,
                        format!("{} {} after SIGTERM", name(node), describe_exit(status)),
                    );
                }
                return Ok(());
            }
            if Instant::now() > deadline {
                self.record_incident(
                    IncidentKind::Hung,
                    format!("{} did not exit after SIGTERM", name(node)),
                );
                return self.nodes.kill(node);
            }
            self.wait(TICK, Some(node), shared)?;
        }
    }

    /// Waits until all nodes are ready again. Returns false if the hang limit expires first.
    fn wait_for_recovery(&mut self, shared: &RoundState) -> Result<bool> {
        let begin = Instant::now();
        while !self.all_ready() {
            if begin.elapsed() > self.hang_limit {
                let late: Vec<usize> = self
                    .nodes
                    .members
                    .iter()
                    .copied()
                    .filter(|node| !self.nodes.is_ready(*node))
                    .collect();
                for node in late {
                    let tail = self.nodes.log_tail(node);
                    let text = format!(
                        "{} did not become ready again; last lines of its log:\n      {tail}",
                        name(node)
                    );
                    self.record_incident(IncidentKind::Hung, text);
                }
                return Ok(false);
            }
            self.wait(TICK, None, Some(shared))?;
        }
        let now = self.now();
        // The outage of a node with clients lasts until it has joined again.
        let has_returned = |node: usize| node >= NODES || self.nodes.members.contains(&node);
        for fault in self
            .faults
            .iter_mut()
            .filter(|fault| has_returned(fault.node))
        {
            fault.recovered.get_or_insert(now);
        }
        Ok(true)
    }

    fn all_ready(&self) -> bool {
        self.nodes
            .members
            .iter()
            .all(|node| self.nodes.is_ready(*node))
    }

    /// Waits until publishers have received their confirms and consumers have emptied the queues.
    fn drain(&mut self, shared: &RoundState) -> Result<()> {
        shared.enter(Phase::Drain);
        let (begin, began) = (Instant::now(), self.now());
        loop {
            self.wait(Duration::from_millis(100), None, Some(shared))?;
            let counter = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
            let idle = self.now() - counter(&shared.last_delivery).max(began);
            let awaiting_confirms =
                counter(&shared.unconfirmed) > 0 && begin.elapsed() < self.hang_limit;
            if idle > IDLE_AFTER && !awaiting_confirms && counter(&shared.unacked) == 0 {
                let ready = self.ready_counts(shared);
                let left: u64 = ready.iter().map(|(_, count)| u64::from(*count)).sum();
                if left == 0 {
                    return Ok(());
                }
                if idle > STUCK_AFTER {
                    for (queue, count) in ready.iter().filter(|(_, count)| *count > 0) {
                        let text = format!(
                            "{queue} has {count} ready messages that are not being delivered"
                        );
                        self.record_incident(IncidentKind::Hung, text);
                    }
                    return Ok(());
                }
            }
            if begin.elapsed() > self.hang_limit + DRAIN_TIMEOUT {
                let text = format!(
                    "queues are not empty after {} s: {} deliveries unacked, last delivery {:.1} s ago",
                    begin.elapsed().as_secs(),
                    counter(&shared.unacked),
                    idle as f64 / 1e6
                );
                self.record_incident(IncidentKind::Hung, text);
                return Ok(());
            }
        }
    }

    /// Returns the number of ready messages in each queue. A queue that cannot be queried counts as
    /// having one, so that the caller retries.
    fn ready_counts(&self, shared: &RoundState) -> Vec<(String, u32)> {
        let opened =
            AmqpConnection::open(self.nodes.network().addresses(0).amqp, "crash conductor");
        let Ok(mut wire) = opened else {
            return vec![("(no connection to node1)".to_owned(), 1)];
        };
        let mut ready = Vec::new();
        for queue in &shared.queues {
            let count = wire.declare(queue, "", true).unwrap_or(1);
            ready.push((queue.clone(), count));
        }
        let _ = wire.close();
        ready
    }

    /// Stops all nodes gracefully.
    pub fn finish(&mut self) -> Result<()> {
        for node in self.nodes.members.clone() {
            self.stop(node, None)?;
        }
        Ok(())
    }

    /// Kills all nodes, including paused ones.
    pub fn kill_all(&mut self) {
        for node in 0..NODES_MAX {
            let _ = self.nodes.kill(node);
        }
    }

    fn record_incident(&mut self, kind: IncidentKind, text: String) {
        println!("{:9.3} s  {text}", self.now() as f64 / 1e6);
        let at = self.now();
        self.incidents.push(Incident { at, kind, text });
    }

    fn now(&self) -> Micros {
        micros(self.epoch.elapsed())
    }

    /// Sleeps for `duration` while monitoring the nodes. The node `leaving` is expected to exit and
    /// is ignored.
    fn wait(
        &mut self,
        duration: Duration,
        leaving: Option<usize>,
        shared: Option<&RoundState>,
    ) -> Result<()> {
        let deadline = Instant::now() + duration;
        loop {
            self.interrupt.check()?;
            for node in (0..NODES_MAX).filter(|node| leaving != Some(*node)) {
                if let Some(status) = self.nodes.take_exit_status(node)? {
                    self.handle_unexpected_exit(node, &describe_exit(status))?;
                }
            }
            if let Some(shared) = shared {
                self.monitor_progress(shared);
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            std::thread::sleep(left.min(TICK));
        }
    }

    fn handle_unexpected_exit(&mut self, node: usize, how: &str) -> Result<()> {
        let tail = self.nodes.log_tail(node);
        let text = format!(
            "{} {how} unexpectedly; last lines of its log:\n      {tail}",
            name(node)
        );
        self.record_incident(IncidentKind::Died, text);
        // Record the exit as a kill, because it affects the node's clients in the same way.
        let begin = self.now();
        self.faults.push(FaultLog {
            kind: FaultKind::Kill,
            node,
            begin,
            healed: Some(begin),
            recovered: None,
            overlaps_previous: true,
        });
        self.nodes.start(node)
    }

    fn monitor_progress(&mut self, shared: &RoundState) {
        let counter = |counter: &std::sync::atomic::AtomicU64| counter.load(Ordering::Relaxed);
        let idle = self.now().saturating_sub(counter(&shared.last_delivery));
        if idle > IDLE_AFTER && counter(&shared.unacked) == 0 && shared.estimated_backlog() > 0 {
            shared.write_off();
        }
        if self.last_progress.elapsed() > PROGRESS_INTERVAL {
            self.last_progress = Instant::now();
            println!(
                "{:9.3} s  published {}, confirmed {}, delivered {}; {} clients connected",
                self.now() as f64 / 1e6,
                counter(&shared.published),
                counter(&shared.confirmed),
                counter(&shared.delivered),
                counter(&shared.connected)
            );
        }
    }
}
