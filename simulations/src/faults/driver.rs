//! Applies and reverts the scheduled faults as simulated time passes. The run calls the driver
//! before each step.

use super::triggers::Triggers;
use super::{
    Conditions, Fault, FaultKind, MIN_BACKUP_AGE, SLOW_SYNC_MIN, lag, split, stalls, suspend,
};
use crate::cluster::{Cluster, NodeCommand};
use crate::coverage::Subject;
use crate::invariants::{LaggingNode, METADATA_GROUP};
use crate::options::{Options, node_name};
use crate::oracle::Oracle;
use crate::run::CLIENTS;
use rand::RngExt;
use rand::rngs::StdRng;
use std::time::Duration;
use warren_model::FeatureLevel;

/// On a lossy link, the probability that a packet is dropped together with all packets in flight.
const LOSS_RATE: f64 = 0.05;
/// How long a fault's effects may outlast it, while links reconnect and leaders return.
const RECOVERY_GRACE: Duration = Duration::from_secs(1);
/// Maximum number of log entries corrupted by one fault.
const MAX_CORRUPTED_ENTRIES: u64 = 20;
const HOUR_MS: i64 = 3_600_000;
/// When all clocks step. The nodes have recorded that before the first scheduled fault.
const CLOCK_STEP_AT: Duration = Duration::from_secs(1);

/// Executes a fault schedule.
pub(crate) struct FaultDriver {
    /// Faults that have not started yet, latest first.
    pending: Vec<Fault>,
    triggers: Triggers,
    clock_step_hours: Option<i64>,
    /// Whether the members change, so that each fault must be aimed when it starts.
    has_operator: bool,
    /// Faults that have started and not yet ended.
    active: Vec<Fault>,
    /// Whether the active split has already swapped sides.
    has_swapped: bool,
    /// The node that an active `stalls` fault has stalled at the moment.
    stalled: Option<usize>,
    /// The node of the active `lag` fault, unless another fault has overlapped it.
    lagging: Option<LaggingNode>,
    /// The simulated time from which the schedule is measured.
    base: Duration,
    /// Decides which writes survive a power loss and which bits are corrupted.
    rng: StdRng,
}

impl FaultDriver {
    pub(crate) fn new(options: &Options, base: Duration) -> Self {
        let operator = options.operator.as_ref();
        Self {
            triggers: Triggers::new(operator.map_or(&[], |plan| &plan.triggered_faults)),
            clock_step_hours: options.clock_step_hours,
            has_operator: operator.is_some(),
            pending: options.faults.iter().rev().copied().collect(),
            active: Vec::new(),
            has_swapped: false,
            stalled: None,
            lagging: None,
            base,
            rng: options.draws().stream("fault effects"),
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.pending.is_empty() && self.active.is_empty()
    }

    /// Starts and ends the faults that are due, and restarts nodes that exited to recover their
    /// data.
    pub(crate) fn step(&mut self, sim: &mut turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        let now = sim.elapsed().saturating_sub(self.base);
        if let Some(hours) = self.clock_step_hours.take_if(|_| now >= CLOCK_STEP_AT) {
            oracle.record_disturbance(format_args!("step of all clocks by {hours} h"));
            crate::cluster::wall_clock::step_all(hours * HOUR_MS);
        }
        while let Some(fault) = self.pending.pop_if(|fault| fault.at <= now) {
            let fault = split::target_leader(fault, cluster.hosts(), oracle);
            if let Some(fault) = self.aim(fault, cluster) {
                self.inject(fault, sim, cluster, oracle);
            }
        }
        let triggered = (cluster.is_operating() && !cluster.holds_faults())
            .then(|| self.triggers.poll(now, oracle, &mut self.rng))
            .flatten();
        for fault in triggered.into_iter().chain(cluster.take_requested_faults()) {
            self.inject(Fault { at: now, ..fault }, sim, cluster, oracle);
        }
        self.swap_sides(sim, cluster, oracle);
        while let Some(index) = self
            .active
            .iter()
            .position(|fault| fault.at + fault.duration <= now)
        {
            let fault = self.active.remove(index);
            oracle.record_disturbance(format_args!("end of {fault}"));
            self.revert(fault, sim, cluster, oracle);
            self.publish_conditions(sim, cluster, oracle);
        }
        self.continue_stalls(now, sim, cluster, oracle);
        if let Some(node) = cluster.to_forget().filter(|n| oracle.is_awaited_alone(*n)) {
            oracle.record_disturbance(format_args!("an empty node replaces {}", node_name(node)));
            oracle.node_replaced(node, sim.elapsed() + RECOVERY_GRACE);
            cluster.replace_lost(node);
        }
        for node in cluster.take_pending_restarts() {
            self.start(node, sim, cluster);
        }
    }

    /// Selects the nodes of a scheduled fault. Returns `None` if the cluster cannot have it now.
    fn aim(&self, fault: Fault, cluster: &Cluster) -> Option<Fault> {
        if !self.has_operator {
            return Some(fault);
        }
        let mut fault = fault
            .among(&cluster.members())
            .filter(|_| !cluster.holds_faults())?;
        if fault.kind == FaultKind::ZoneLoss {
            fault.parameter = cluster.roster().zone_of(fault.node);
        }
        // The right clocks must remain a majority.
        let is_wrong_clock = |fault: &Fault| fault.kind == FaultKind::WrongClock;
        (!is_wrong_clock(&fault) || !self.active.iter().any(is_wrong_clock)).then_some(fault)
    }

    fn publish_conditions(&self, sim: &turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        oracle.state().conditions = Conditions::of(&self.active, cluster.hosts(), sim.elapsed());
    }

    /// Once per split, moves the majority's newly elected leader to the old leader's side.
    fn swap_sides(&mut self, sim: &mut turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        let Some(fault) = self
            .active
            .iter_mut()
            .find(|fault| fault.kind == FaultKind::Split)
        else {
            return self.has_swapped = false;
        };
        if !self.has_swapped
            && let Some(rival) = split::majority_leader(fault, oracle)
        {
            (fault.other, self.has_swapped) = (rival, true);
            oracle.record_disturbance(format_args!("split changes to {fault}"));
            self.set_links(sim, cluster, oracle);
        }
    }

    /// Begins or ends a stall, if one is due.
    fn continue_stalls(
        &mut self,
        now: Duration,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        let fault = self.active.iter().find(|f| f.kind == FaultKind::Stalls);
        let stalled = fault.and_then(|fault| stalls::stalled_node(fault, now, &cluster.members()));
        if std::mem::replace(&mut self.stalled, stalled) == stalled {
            return;
        }
        if let Some(node) = stalled {
            oracle.record_disturbance(format_args!("{} stalls", node_name(node)));
        }
        self.set_links(sim, cluster, oracle);
    }

    /// Marks all nodes as faulted while a disk alarm may block their publishers. One full disk of
    /// three blocks none, unless there is another fault.
    fn record_blocking_alarms(&self, is_alone: bool, cluster: &Cluster, oracle: &Oracle) {
        let spares_majority = is_alone
            && !self.has_operator
            && cluster.members().len() > 2
            && oracle.have_all_joined();
        let alarms = self.active.iter().filter(|fault| fault.reserve_bytes() > 0);
        for fault in alarms.filter(|_| !spares_majority) {
            let until = self.base + fault.at + fault.duration + RECOVERY_GRACE;
            (0..cluster.hosts()).for_each(|node| oracle.node_faulted(node, until));
        }
    }

    fn inject(
        &mut self,
        fault: Fault,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        let is_alone = self.active.is_empty() && oracle.is_steady_for(RECOVERY_GRACE);
        self.lagging = (fault.kind == FaultKind::Lag && is_alone)
            .then(|| LaggingNode::watch(fault.node, oracle))
            .flatten();
        let is_evident = fault.kind == FaultKind::OlderDisk
            && is_alone
            && fault.duration >= MIN_BACKUP_AGE
            && oracle.have_all_joined();
        cluster.set_evident_rollback(is_evident.then_some(fault.node));
        oracle.record_disturbance(format_args!("{fault}"));
        // Taking a backup has no effect, and its restore may be skipped.
        if fault.kind != FaultKind::OlderDisk {
            oracle.cover(Subject::Fault(fault.kind));
        }
        self.active.push(fault);
        self.publish_conditions(sim, cluster, oracle);
        let until = sim.elapsed() + fault.duration + RECOVERY_GRACE;
        oracle.state().steady_state.extend_disturbance(until);
        if !matches!(fault.kind, FaultKind::Stop | FaultKind::Upgrade) {
            oracle.state().deletions.stops.record_fault(until);
        }
        if matches!(fault.kind, FaultKind::SlowDisks | FaultKind::SaturatedDisks) {
            oracle.state().moves.disks_are_slow(until);
        }
        if !fault.kind.is_overload() {
            oracle.state().overload.end();
        }
        if !fault.kind.is_planned() {
            oracle.state().retry_loops.record_failure();
        }
        self.record_blocking_alarms(is_alone, cluster, oracle);
        (0..cluster.hosts())
            .filter(|node| fault.affects(*node))
            .for_each(|node| oracle.node_faulted(node, until));
        let node = fault.node;
        match fault.kind {
            FaultKind::PowerLoss => self.crash(node, true, sim, cluster, oracle),
            FaultKind::Kill => self.crash(node, false, sim, cluster, oracle),
            FaultKind::PowerLossOfAll | FaultKind::ZoneLoss => (0..cluster.hosts())
                .filter(|node| fault.affects(*node))
                .for_each(|node| self.crash(node, true, sim, cluster, oracle)),
            FaultKind::WrongClock => {
                crate::cluster::wall_clock::set_error(node, fault.clock_error_hours() * HOUR_MS);
            }
            FaultKind::Stop => cluster.send_command(node, NodeCommand::Stop),
            FaultKind::Upgrade => {
                cluster.roster().nodes[node].level = FeatureLevel::NEWEST;
                cluster.send_command(node, NodeCommand::Stop);
            }
            FaultKind::Wipe => {
                self.crash(node, true, sim, cluster, oracle);
                cluster.replace_disk(node);
            }
            FaultKind::LostState => {
                self.crash(node, false, sim, cluster, oracle);
                if fault.parameter.is_multiple_of(3) {
                    cluster.lose_binding(node);
                    oracle.set_table_damaged(node, true);
                } else {
                    cluster.lose_state(node, &mut |below| self.rng.random_range(0..below));
                }
            }
            FaultKind::Leave => {
                self.crash(node, true, sim, cluster, oracle);
                cluster.mark_lost(node);
                oracle.node_gone(node);
            }
            FaultKind::Join => {
                cluster.roster().nodes[cluster.hosts() - 1].is_member = true;
                sim.bounce(node_name(cluster.hosts() - 1));
            }
            FaultKind::Move => cluster.send_command(
                node,
                NodeCommand::Move {
                    shard: fault.parameter,
                    to: fault.other,
                },
            ),
            FaultKind::Corruption => {
                let restarts = fault.parameter.is_multiple_of(2);
                if restarts {
                    self.crash(node, false, sim, cluster, oracle);
                }
                let entries = 1 + fault.parameter / 2 % MAX_CORRUPTED_ENTRIES;
                cluster.corrupt_log(node, entries, &mut |below| self.rng.random_range(0..below));
                if restarts {
                    self.start(node, sim, cluster);
                }
            }
            FaultKind::Jump => {
                oracle.state().clock_jumps += fault.jump_size();
                cluster.send_command(node, NodeCommand::Jump(fault.jump_size()));
            }
            FaultKind::Lag => {
                cluster.slow_down(Some(sim.lookup(node_name(node))));
                lag::propose_large_entry(&fault, cluster, oracle);
            }
            FaultKind::Suspend => {
                self.set_links(sim, cluster, oracle);
                suspend::advance_lease_clock(&fault);
                oracle.state().conditions.suspended = (self.active.len() == 1).then_some(node);
            }
            FaultKind::OlderDisk => cluster.back_up_disk(node),
            FaultKind::FailingSync => cluster.disk(node).fail_syncs(1),
            FaultKind::MissedRead => cluster.disk(node).miss_read(Some(METADATA_GROUP)),
            FaultKind::SlowDisk
            | FaultKind::FullDisk
            | FaultKind::HungDisk
            | FaultKind::ReadErrors => self.set_disk(node, cluster),
            FaultKind::SlowDisks | FaultKind::SaturatedDisks => self.set_disks(cluster),
            // `continue_stalls` follows the active faults.
            FaultKind::Stalls => {}
            FaultKind::Garble | FaultKind::ThreadPort => self.set_packets(node, cluster),
            FaultKind::Partition
            | FaultKind::Cut
            | FaultKind::OneWay
            | FaultKind::Hold
            | FaultKind::Pause
            | FaultKind::Loss
            | FaultKind::Split => self.set_links(sim, cluster, oracle),
        }
    }

    fn revert(
        &mut self,
        fault: Fault,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        let node = fault.node;
        match fault.kind {
            FaultKind::PowerLoss | FaultKind::Kill | FaultKind::Wipe | FaultKind::LostState => {
                self.start(node, sim, cluster)
            }
            FaultKind::PowerLossOfAll | FaultKind::ZoneLoss => (0..cluster.hosts())
                .filter(|node| fault.affects(*node))
                .for_each(|node| self.start(node, sim, cluster)),
            FaultKind::WrongClock => crate::cluster::wall_clock::set_error(node, 0),
            FaultKind::Lag => {
                cluster.slow_down(None);
                if let Some(lagging) = self.lagging.take() {
                    oracle.report_if_failed(LaggingNode::NAME, lagging.check(&oracle.running()));
                }
            }
            FaultKind::Leave => cluster.forget_gone(),
            FaultKind::Stop | FaultKind::Upgrade => {
                if sim.is_host_running(node_name(node)) {
                    self.crash(node, false, sim, cluster, oracle);
                }
                self.start(node, sim, cluster);
            }
            FaultKind::FailingSync => {
                cluster.disk(node).fail_syncs(0);
                self.crash(node, true, sim, cluster, oracle);
                self.start(node, sim, cluster);
            }
            FaultKind::MissedRead => {
                cluster.disk(node).miss_read(None);
                self.crash(node, false, sim, cluster, oracle);
                self.start(node, sim, cluster);
            }
            FaultKind::FullDisk
                if fault.recovers_in_place() && has_working_storage(node, oracle) =>
            {
                self.set_disk(node, cluster);
            }
            FaultKind::FullDisk | FaultKind::ReadErrors => {
                self.set_disk(node, cluster);
                self.crash(node, false, sim, cluster, oracle);
                self.start(node, sim, cluster);
            }
            FaultKind::SlowDisk | FaultKind::HungDisk => self.set_disk(node, cluster),
            FaultKind::SlowDisks | FaultKind::SaturatedDisks => self.set_disks(cluster),
            // `continue_stalls` follows the active faults.
            FaultKind::Stalls => {}
            FaultKind::Garble | FaultKind::ThreadPort => self.set_packets(node, cluster),
            FaultKind::Corruption => {
                if cluster.repair_log(node) {
                    self.crash(node, false, sim, cluster, oracle);
                    self.start(node, sim, cluster);
                }
            }
            // Only reachable peers can report the rollback to the node. An operator must therefore
            // restore a backup only while all nodes are up, unless the node itself waits for all of
            // them.
            FaultKind::OlderDisk
                if !cluster.awaits_all()
                    && self.active.iter().any(|other| other.affects_any(cluster)) => {}
            FaultKind::OlderDisk => {
                oracle.cover(Subject::Fault(fault.kind));
                oracle.node_faulted(node, sim.elapsed() + RECOVERY_GRACE);
                self.crash(node, true, sim, cluster, oracle);
                cluster.restore_disk(node);
                self.start(node, sim, cluster);
            }
            FaultKind::Join | FaultKind::Move | FaultKind::Jump => {}
            FaultKind::Partition
            | FaultKind::Cut
            | FaultKind::OneWay
            | FaultKind::Hold
            | FaultKind::Pause
            | FaultKind::Suspend
            | FaultKind::Loss
            | FaultKind::Split => self.set_links(sim, cluster, oracle),
        }
    }

    /// Kills a node's process. If the node is already down, a power loss can still discard its
    /// unsynced writes.
    fn crash(
        &mut self,
        node: usize,
        power_loss: bool,
        sim: &mut turmoil::Sim<'_>,
        cluster: &Cluster,
        oracle: &Oracle,
    ) {
        oracle.node_killed(node);
        if power_loss {
            cluster
                .disk(node)
                .crash(&mut |below| self.rng.random_range(0..below));
        }
        sim.crash(node_name(node));
    }

    /// Restarts a node unless another fault keeps it down.
    fn start(&self, node: usize, sim: &mut turmoil::Sim<'_>, cluster: &Cluster) {
        let keeps_down = |fault: &Fault| fault.kind.keeps_node_down() && fault.affects(node);
        let stays_down = !cluster.members().contains(&node) || self.active.iter().any(keeps_down);
        if !stays_down && !sim.is_host_running(node_name(node)) {
            sim.bounce(node_name(node));
        }
    }

    fn active_fault(&self, node: usize, kind: FaultKind) -> Option<&Fault> {
        self.active
            .iter()
            .find(|fault| fault.kind == kind && fault.node == node)
    }

    fn set_disks(&self, cluster: &Cluster) {
        (0..cluster.hosts()).for_each(|node| self.set_disk(node, cluster));
    }

    /// Sets a disk's behaviour according to the active faults.
    fn set_disk(&self, node: usize, cluster: &Cluster) {
        let disk = cluster.disk(node);
        let of_all = self
            .active
            .iter()
            .filter(|fault| fault.kind == FaultKind::SlowDisks);
        let of_all = of_all.map(Fault::slow_sync).max();
        let own = self
            .active_fault(node, FaultKind::SlowDisk)
            .map(|_| SLOW_SYNC_MIN);
        match of_all.max(own) {
            Some(slow) => disk.set_sync_delay(slow),
            None => cluster.reset_disk(node),
        }
        let saturations = self
            .active
            .iter()
            .filter(|fault| fault.kind == FaultKind::SaturatedDisks);
        disk.set_bandwidth(saturations.map(Fault::bandwidth).min());
        disk.hang_syncs(self.active_fault(node, FaultKind::HungDisk).is_some());
        disk.fail_reads(self.active_fault(node, FaultKind::ReadErrors).is_some());
        let full = self.active_fault(node, FaultKind::FullDisk);
        let reserve = full.map_or(0, Fault::reserve_bytes);
        disk.set_reserve(reserve);
        disk.hide_capacity(reserve == 0);
        disk.set_capacity(full.map(|fault| disk.used_bytes() + reserve + fault.parameter % 20_000));
    }

    fn set_packets(&self, node: usize, cluster: &Cluster) {
        let garbled = self.active_fault(node, FaultKind::Garble);
        cluster.garble(node, garbled.map(|fault| fault.parameter));
        let blocks = |fault: &&Fault| fault.kind == FaultKind::ThreadPort && fault.node == node;
        let blocked = self.active.iter().filter(blocks);
        cluster.block_threads(node, blocked.map(|fault| fault.parameter));
    }

    /// Sets the state of every link according to the active faults.
    fn set_links(&self, sim: &mut turmoil::Sim<'_>, cluster: &Cluster, oracle: &Oracle) {
        let nodes = cluster.hosts();
        for a in 0..nodes {
            for b in a + 1..nodes {
                self.set_link(a, b, sim);
            }
        }
        for node in 0..nodes {
            let paused = self.active.iter().any(|fault| {
                matches!(fault.kind, FaultKind::Pause | FaultKind::Suspend) && fault.node == node
            });
            if paused || self.stalled == Some(node) {
                sim.hold(node_name(node), CLIENTS);
            } else {
                sim.release(node_name(node), CLIENTS);
            }
            oracle.node_paused(node, paused);
        }
    }

    fn set_link(&self, a: usize, b: usize, sim: &mut turmoil::Sim<'_>) {
        let involves = |fault: &Fault| fault.node == a || fault.node == b;
        let between = |fault: &Fault| involves(fault) && (fault.other == a || fault.other == b);
        let (mut cut, mut stalled, mut lossy, mut muted) = (false, false, false, Vec::new());
        for fault in &self.active {
            match fault.kind {
                FaultKind::Partition => cut |= involves(fault),
                FaultKind::Cut => cut |= between(fault),
                FaultKind::Split => {
                    let apart = |node| node == fault.node || node == fault.other;
                    cut |= apart(a) != apart(b);
                }
                FaultKind::OneWay if involves(fault) => muted.push(fault.node),
                FaultKind::Hold | FaultKind::Pause | FaultKind::Suspend => {
                    stalled |= involves(fault)
                }
                FaultKind::Stalls => stalled |= [Some(a), Some(b)].contains(&self.stalled),
                FaultKind::Loss => lossy |= between(fault),
                FaultKind::OneWay
                | FaultKind::PowerLoss
                | FaultKind::Kill
                | FaultKind::PowerLossOfAll
                | FaultKind::Stop
                | FaultKind::Garble
                | FaultKind::ThreadPort
                | FaultKind::SlowDisk
                | FaultKind::FailingSync
                | FaultKind::MissedRead
                | FaultKind::FullDisk
                | FaultKind::Wipe
                | FaultKind::Join
                | FaultKind::Move
                | FaultKind::Leave
                | FaultKind::Corruption
                | FaultKind::Jump
                | FaultKind::Upgrade
                | FaultKind::SlowDisks
                | FaultKind::SaturatedDisks
                | FaultKind::HungDisk
                | FaultKind::ReadErrors
                | FaultKind::ZoneLoss
                | FaultKind::WrongClock
                | FaultKind::LostState
                | FaultKind::Lag
                | FaultKind::OlderDisk => {}
            }
        }
        let (from, to) = (node_name(a), node_name(b));
        sim.set_link_fail_rate(
            from.as_str(),
            to.as_str(),
            if lossy { LOSS_RATE } else { 0.0 },
        );
        // Release held packets before applying the new state.
        sim.release(from.as_str(), to.as_str());
        sim.repair(from.as_str(), to.as_str());
        if cut {
            sim.partition(from.as_str(), to.as_str());
        } else if !muted.is_empty() {
            for node in muted {
                let other = if node == a { b } else { a };
                sim.partition_oneway(node_name(node), node_name(other));
            }
        } else if stalled {
            sim.hold(from.as_str(), to.as_str());
        }
    }
}

/// Returns whether a node is running, and none of its writes has failed.
fn has_working_storage(number: usize, oracle: &Oracle) -> bool {
    let mut running = oracle.running().into_iter();
    running.any(|(other, node)| other == number && node.storage_failure().is_none())
}
