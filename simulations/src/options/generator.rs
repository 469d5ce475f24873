//! The generator, in which every seed can draw every workload, fault and operation.
//!
//! It uses swarm testing: each run has only a subset of them, because a feature that is always on can
//! hide bugs that appear only without it.
//!
//! Most runs have the [random operator](crate::random_operator), which destroys data only when the
//! cluster can survive that. In the others, the schedule itself adds, removes and damages nodes. Their
//! shards always have three replicas, so the oracle can also demand a reason for each change of leader.
//!
//! A few runs are overloaded. Half of those have no other fault, so that the `overload` invariant
//! holds throughout. A few others have no fault at all, and two [tenants](crate::workloads::tenants) on small nodes.

use super::{Draws, HOSTS_MAX, Options, log_limits};
use crate::cluster::roster::zone_name;
use crate::faults::{self, Fault, FaultKind};
use crate::random_operator::{Operation, OperatorPlan};
use crate::workloads::shovel::ShovelScenario;
use crate::workloads::tenants::{SmallNodes, WATERMARK_BYTES};
use crate::workloads::{ConsumeMode, Workload};
use std::time::Duration;
use warren_model::FeatureLevel;

/// An allowance for a silent peer that a few messages exceed.
pub(super) const SMALL_ALLOWANCE_BYTES: u64 = 4 << 10;
/// A time after which replicas move off a node, and which a lasting fault exceeds.
pub(super) const SHORT_ABSENCE: Duration = Duration::from_secs(5);
/// The faults that a cluster must ride out without any node being restarted.
const LASTING_FAULTS: [FaultKind; 8] = [
    FaultKind::HungDisk,
    FaultKind::HungDisk,
    FaultKind::Cut,
    FaultKind::Cut,
    FaultKind::OneWay,
    FaultKind::Kill,
    FaultKind::ZoneLoss,
    FaultKind::WrongClock,
];
/// The faults that interrupt a membership change.
const TRIGGERED_FAULTS: [FaultKind; 5] = [
    FaultKind::Partition,
    FaultKind::Partition,
    FaultKind::Hold,
    FaultKind::Kill,
    FaultKind::PowerLoss,
];
/// The faults of an overloaded run.
const OVERLOADS: [&[FaultKind]; 5] = [
    &[FaultKind::SaturatedDisks],
    &[FaultKind::SaturatedDisks],
    &[FaultKind::Stalls],
    &[FaultKind::Stalls],
    &[FaultKind::SaturatedDisks, FaultKind::Stalls],
];

/// The runs in which the generator schedules a kind of fault.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheduling {
    Always,
    /// The fault needs the operator's roster or the availability check.
    WithOperator,
    /// An operation has the same effect, or the fault needs fixed members.
    WithoutOperator,
    /// The fault destroys a node's data. The operator decides itself when that is safe, and other runs
    /// have one such fault at most.
    Destructive,
    /// The fault has a schedule of its own.
    Separate,
}

impl Scheduling {
    fn of(kind: FaultKind) -> Self {
        use FaultKind::*;
        match kind {
            PowerLoss | Kill | PowerLossOfAll | Stop | Partition | Cut | OneWay | Hold | Pause
            | Loss | Garble | SlowDisk | SlowDisks | FailingSync | FullDisk | MissedRead
            | ThreadPort | Suspend => Self::Always,
            HungDisk | ReadErrors | ZoneLoss | WrongClock => Self::WithOperator,
            Join | Move | Split => Self::WithoutOperator,
            Wipe | Leave | Corruption | OlderDisk => Self::Destructive,
            Jump | Upgrade | Lag | LostState | SaturatedDisks | Stalls => Self::Separate,
        }
    }

    fn kinds(selected: &[Self]) -> Vec<FaultKind> {
        let all = FaultKind::ALL.into_iter();
        all.filter(|kind| selected.contains(&Self::of(*kind)))
            .collect()
    }
}

impl Options {
    /// Draws the options from `seed`. `work` overrides the duration of the load and fault phase.
    #[must_use]
    pub fn from_seed(seed: u64, work: Option<Duration>) -> Self {
        let draws = Draws(seed);
        let drawn = Duration::from_secs(draws.within("duration", 10..28));
        let mut options = Self::environment(seed, work.unwrap_or(drawn));
        options.shards = draws.pick("shards", &[1, 1, 2, 2, 3, 3, 4, 4, 8, 16]);
        if draws.chance("tenants on small nodes", 0.03) {
            options.nodes = draws.pick("shared nodes", &[1, 3, 3]);
            options.draw_tenants(draws.chance("small disks", 0.3));
            return options;
        }
        options.tuning.grace_period =
            Duration::from_secs(draws.pick("grace period", &[0, 5, 10, 10]));
        options.tuning.may_keep_exchanges = draws.chance("kept exchanges", 0.3);
        if draws.chance("small allowance", 0.2) {
            options.tuning.retained_bytes_max = SMALL_ALLOWANCE_BYTES;
        }
        if draws.chance("early paging", 0.5) {
            options.draw_paging();
        }
        options.draw_workloads();
        let is_overloaded = draws.chance("overload", 0.12);
        if is_overloaded {
            let tenants = std::iter::repeat_n(Workload::Greedy, draws.within("tenants", 1..=2));
            options.workloads.extend(tenants);
        }
        if !is_overloaded || draws.chance("overload beside other faults", 0.5) {
            options.draw_faults();
        }
        if is_overloaded {
            options.add_overload(draws.pick("overload faults", &OVERLOADS));
        }
        options.draw_clock_step();
        options
    }

    /// Draws the operator, if there is one, and all faults other than those of an overload.
    fn draw_faults(&mut self) {
        let draws = self.draws();
        if draws.chance("operator", 0.7) {
            self.draw_operator();
        } else {
            self.draw_faults_without_operator();
        }
        if draws.chance("long pause", 0.2) {
            self.add_long_pause();
        }
        if draws.chance("clock jumps", 0.2) {
            self.add_faults(FaultKind::Jump, 4);
        }
    }

    /// Draws the hardware, the settings and the habits of clients, for a cluster without faults.
    /// Scenarios start from this too.
    pub(super) fn environment(seed: u64, work: Duration) -> Self {
        let (draws, mut options) = (Draws(seed), Self::bench(seed, work));
        options.nodes = draws.pick("nodes", &[3, 3, 3, 5]);
        options.shards = draws.within("shards", 1..=3);
        let latency = Duration::from_micros(draws.pick("latency", &[200, 500, 1000, 2000]));
        // Packets are reordered within the jitter. If it were much wider, QUIC would constantly treat
        // late packets as lost.
        let jitter = Duration::from_millis(draws.pick("jitter", &[1, 2, 5, 10]));
        options.latency = (latency, latency + jitter);
        options.sync_delay = Duration::from_micros(draws.pick("sync", &[0, 150, 1000, 8000]));
        options.time_after_recovery = Duration::from_secs(3);
        let drift_max = draws.pick("drift", &[0.0, 0.0, 0.001, 0.01]);
        for (host, machine) in options.machines.iter_mut().enumerate() {
            machine.threads = draws.pick(&format!("threads {host}"), &[1, 2, 3, 8]);
            machine.drift = drift_max * draws.within(&format!("drift {host}"), 0.0..1.0);
        }
        options.draw_tuning();
        options.draw_habits();
        options
    }

    /// Draws extreme settings, with which light traffic takes the paths that are meant for heavy loads.
    fn draw_tuning(&mut self) {
        let (draws, tuning) = (self.draws(), &mut self.tuning);
        tuning.logs = log_limits(
            draws.pick("checkpoint", &[2 << 10, 32 << 10, 256 << 10, 16 << 20]),
            draws.pick("log", &[64 << 10, 256 << 10, 1 << 20, 64 << 20]),
        );
        let (evictable, shared) = (tuning.evictable_bytes_max, tuning.shared_body_bytes_min);
        tuning.evictable_bytes_max = draws.pick("evictable", &[0, 4 << 10, evictable]);
        let (unreserved, unread) = (tuning.unreserved_bytes_max, tuning.unread_bytes_max);
        tuning.unreserved_bytes_max = draws.pick("unreserved", &[4 << 10, 100 << 10, unreserved]);
        tuning.unread_bytes_max = draws.pick("unread", &[32 << 10, unread]);
        tuning.shared_body_bytes_min = draws.pick("shared bodies", &[1, 1, shared]);
        tuning.entry_records_max =
            draws.pick("large entries", &[1, 4, 16, tuning.entry_records_max]);
        tuning.table_allowance_bytes =
            draws.pick("table allowance", &[1 << 10, tuning.table_allowance_bytes]);
    }

    /// Draws limits with which a few messages of an in-memory queue are paged.
    pub(super) fn draw_paging(&mut self) {
        let (draws, paging) = (self.draws(), &mut self.tuning.paging);
        paging.memory_bytes_max = draws.pick("paging memory", &[1 << 10, 1 << 10, 64 << 10]);
        paging.backlog_bytes_min = draws.pick("paged backlog", &[1, 2 << 10, 32 << 10]);
        paging.file_bytes = draws.pick("page files", &[1 << 10, 16 << 10, 256 << 10]);
    }

    /// Puts a hoarder on small nodes, and a client of the modest tenant on each.
    pub(super) fn draw_tenants(&mut self, have_small_disks: bool) {
        self.small_nodes = Some(SmallNodes { have_small_disks });
        self.workloads = Vec::from_iter((0..self.nodes).map(Workload::Modest));
        self.workloads.push(Workload::Hoarder);
        // Wider jitter makes a flood look like packet loss, which is a fault.
        self.latency.1 = self.latency.0 + Duration::from_millis(1);
        self.tuning.logs = log_limits(256 << 10, 1 << 20);
        let (draws, paging) = (self.draws(), &mut self.tuning.paging);
        paging.bytes_max = draws.pick("paging limit", &[0, WATERMARK_BYTES, WATERMARK_BYTES]);
        (paging.backlog_bytes_min, paging.file_bytes) = (64 << 10, 256 << 10);
    }

    fn draw_clock_step(&mut self) {
        // A step counts as downtime if the operator is restarting a node that the majority needs, and it
        // ages a backup, which has Unix times.
        let is_harmless = (self.operator.is_none() || self.nodes > 2)
            && !self.workloads.contains(&Workload::Backup);
        let hours = [None, None, None, Some(-5), Some(5)];
        self.clock_step_hours = self
            .draws()
            .pick("clock step", &hours)
            .filter(|_| is_harmless);
    }

    fn draw_habits(&mut self) {
        use ConsumeMode::{Get, ManualAck, NoAck};
        let (draws, habits) = (self.draws(), &mut self.habits);
        habits.think = Duration::from_millis(draws.pick("think", &[20, 60, 60, 150, 150, 300]));
        habits.heartbeat_s = draws.pick("heartbeat", &[0, 2, 10]);
        habits.disconnect_probability = draws.pick("disconnects", &[0.0, 0.0, 0.0, 0.001, 0.01]);
        // With only manual acks, the oracle tolerates no loss at all.
        let modes: [&[ConsumeMode]; 6] = [
            &[ManualAck],
            &[ManualAck],
            &[ManualAck, NoAck],
            &[ManualAck, Get],
            &[ManualAck, Get, Get],
            &[ManualAck, NoAck, Get],
        ];
        habits.consume_modes = draws.pick("consume modes", &modes).to_vec();
        let times: [&[u64]; 3] = [&[0], &[0, 0, 10, 50], &[20, 50, 200]];
        habits.processing_times_ms = draws.pick("processing", &times).to_vec();
        habits.has_lasting_consumers = draws.chance("lasting consumers", 0.5);
        habits.shovels = vec![draws.pick("shovel", &ShovelScenario::ALL)];
    }

    /// Draws a subset of the workloads. A publisher is always among them, because the final drain of
    /// its queues is what detects a loss.
    fn draw_workloads(&mut self) {
        let draws = self.draws();
        let share = draws.pick("workload share", &[0.0, 0.12, 0.12, 0.25]);
        self.workloads = vec![Workload::Publish];
        if draws.chance("consumer", 0.6) {
            self.workloads.push(Workload::Consume);
        }
        for workload in draws.subset("workload", &Workload::ALL, share) {
            self.workloads
                .extend(std::iter::repeat_n(workload, workload.clients()));
        }
        if draws.chance("publish quota", share / 2.0) {
            self.workloads.push(Workload::Quota);
        }
        // These are the only other workloads that can run beside the operations that lose data.
        if share == 0.0 && draws.chance("undo beside losses", 0.3) {
            self.workloads.push(Workload::Undo);
        }
        if share == 0.0 && draws.chance("follow beside losses", 0.3) {
            self.workloads.push(Workload::Follow);
        }
        self.habits.amqp10_share = draws.pick("AMQP 1.0", &[0.0, 0.5, 0.5, 1.0]);
        if self.workloads.iter().any(|w| w.needs_amqp10()) {
            self.habits.amqp10_share = self.habits.amqp10_share.max(0.5);
        }
        // Some guarantees hold only in steady state.
        self.time_after_recovery = Duration::from_secs(draws.pick("steady state", &[3, 3, 3, 9]));
        if draws.chance("half-open connections", 0.2) {
            self.habits.has_half_open_connections = true;
            self.habits.heartbeat_s = 2;
            // A no-ack consumer would lose what is sent to its dead connection.
            self.habits.consume_modes = vec![ConsumeMode::ManualAck, ConsumeMode::Get];
            // Such a connection keeps its messages until its heartbeats time out.
            self.time_after_recovery = self.time_after_recovery.max(Duration::from_secs(6));
        }
    }

    fn draw_operator(&mut self) {
        let draws = self.draws();
        self.nodes = draws.pick("nodes", &[1, 1, 2, 3, 3, 3, 3, 5]);
        self.shards = self.shards.min(4);
        let hosts = (self.nodes + draws.within("spare hosts", 0..=2)).clamp(3, HOSTS_MAX);
        let newest = FeatureLevel::NEWEST;
        self.level = draws.pick("level", &[FeatureLevel::OLDEST_SERVED, newest, newest]);
        let zones = draws.pick("zones", &[0, 0, 2, 3, 3]);
        for (host, machine) in self.machines.iter_mut().enumerate() {
            machine.ring.profile.zone = host.checked_rem(zones).map(zone_name);
            machine.ring.replicas = Some(draws.pick("replicas", &[1, 3, 3, 3, 3, 5]));
            machine.ring.shards_per_node = Some(draws.pick("shards per node", &[0, 0, 1]));
        }
        let tuning = &mut self.tuning;
        tuning.snapshot_bytes_per_second = draws.pick("snapshot rate", &[4 << 20, 64 << 20]);
        // A new replica then receives the whole log, and passes slowly through each earlier membership.
        if draws.chance("long logs", 0.4) {
            tuning.logs = log_limits(16 << 20, 64 << 20);
        }
        tuning.append_entries_max = draws.pick("append", &[4, 32, tuning.append_entries_max]);
        if draws.chance("short absence", 0.3) {
            tuning.restore_replicas_after = Some(SHORT_ABSENCE);
        }

        let mut operations = draws.subset("operation", &Operation::ALL, 0.5);
        if !self.workloads.iter().all(|w| w.models_losses()) {
            operations.retain(|operation| !operation.is_lossy());
        }
        if operations.contains(&Operation::ScatterDamage) {
            // Small logs put the backlogs into chunk files.
            let sizes = [8 << 10, 32 << 10, tuning.logs.checkpoint_bytes];
            let bytes = draws.pick("logs for damage", &sizes);
            tuning.logs = log_limits(bytes, bytes);
        }
        let mut triggered_faults = Vec::new();
        if draws.chance("has triggered faults", 0.5) {
            let rng = &mut draws.stream("triggered faults");
            triggered_faults = faults::plan_frequent(rng, &TRIGGERED_FAULTS, hosts, self.work);
        }
        self.operator = Some(OperatorPlan {
            hosts,
            operations,
            first: None,
            lost_nodes_return: false,
            wait_probability: draws.pick("wait probability", &[0.3, 0.8, 1.0]),
            triggered_faults,
        });
        self.draw_faults_with_operator(hosts);
    }

    /// Draws no faults, several or a lasting one. In some runs a node also lags.
    fn draw_faults_with_operator(&mut self, hosts: usize) {
        let draws = self.draws();
        let lasting = |kinds: &[FaultKind], name| {
            faults::plan_lasting(&mut draws.stream(name), kinds, hosts, self.work)
        };
        let mut schedule = Vec::new();
        if draws.chance("has a lasting fault", 0.65) {
            schedule = lasting(&LASTING_FAULTS, "lasting fault");
        }
        if draws.chance("has a lasting disk alarm", 0.08) {
            let rng = &mut draws.stream("lasting disk alarm");
            schedule = faults::plan_disk_alarm(rng, hosts, self.work);
        }
        if schedule.is_empty() && draws.chance("has faults", 0.85) {
            let kinds = Scheduling::kinds(&[Scheduling::Always, Scheduling::WithOperator]);
            schedule = self.draw_schedule(&draws.subset("fault", &kinds, 0.2), hosts);
        }
        if draws.chance("has a lagging node", 0.3) {
            schedule.extend(lasting(&[FaultKind::Lag], "lagging node"));
        }
        schedule.sort_by_key(|fault| fault.at);
        self.faults = schedule;
    }

    fn draw_faults_without_operator(&mut self) {
        let draws = self.draws();
        self.nodes = draws.pick("nodes", &[1, 3, 3, 3, 3, 3, 5, 5]);
        // An entry that is on two of five replicas may be either lost or committed.
        self.replicas = (self.nodes == 5 && draws.chance("five replicas", 0.5)).then_some(5);
        let kinds = Scheduling::kinds(&[Scheduling::Always, Scheduling::WithoutOperator]);
        let mut kinds = draws.subset("fault", &kinds, 0.3);
        kinds.retain(|kind| kind.fits(self.nodes));
        self.faults = self.draw_schedule(&kinds, self.nodes);
        if draws.chance("destroys data", 0.6) {
            let kinds = Scheduling::kinds(&[Scheduling::Destructive]);
            self.add_faults(draws.pick("destructive fault", &kinds), 1);
        }
        if draws.chance("upgrade", 0.2) {
            self.add_upgrade();
        }
    }

    /// Draws overlapping faults, or frequent short ones.
    fn draw_schedule(&self, kinds: &[FaultKind], nodes: usize) -> Vec<Fault> {
        let rng = &mut self.draws().stream("faults");
        match self.draws().chance("overlapping faults", 0.6) {
            true => faults::plan_overlapping(rng, kinds, nodes, self.work),
            false => faults::plan_frequent(rng, kinds, nodes, self.work),
        }
    }

    /// Adds up to `count` faults of one kind at random times, if the cluster can have them.
    pub(super) fn add_faults(&mut self, kind: FaultKind, count: usize) {
        let rng = &mut self.draws().stream(kind.name());
        for _ in (0..count).filter(|_| kind.fits(self.nodes)) {
            faults::plan_one(rng, &mut self.faults, kind, self.nodes, self.work);
        }
    }

    /// Adds one fault of each kind, for as much of the run as possible.
    pub(super) fn add_overload(&mut self, kinds: &[FaultKind]) {
        for kind in kinds.iter().filter(|kind| kind.fits(self.nodes)) {
            let rng = &mut self.draws().stream(kind.name());
            self.faults
                .extend(faults::plan_throughout(rng, *kind, self.nodes, self.work));
        }
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// Pauses a machine for somewhat less or more than the grace period, if the run is long enough.
    pub(super) fn add_long_pause(&mut self) {
        let rng = &mut self.draws().stream("time of the long pause");
        let grace = self.tuning.grace_period.max(Duration::from_secs(3));
        let duration = grace.mul_f64(self.draws().within("length of the long pause", 0.5..1.3));
        self.faults.extend(faults::plan_for(
            duration,
            rng,
            &[FaultKind::Pause],
            self.nodes,
            self.work,
        ));
        self.faults.sort_by_key(|fault| fault.at);
    }

    /// Starts the nodes on the previous release, and upgrades them one at a time.
    pub(super) fn add_upgrade(&mut self) {
        self.level = FeatureLevel::OLDEST_SERVED;
        let rng = &mut self.draws().stream("upgrade order");
        faults::plan_upgrades(rng, &mut self.faults, self.nodes, self.work);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coverage::{Coverage, Subject};
    use std::collections::BTreeSet;

    fn plans(seeds: impl Iterator<Item = u64>) -> Vec<Coverage> {
        let plan = |seed| Coverage::planned(&Options::from_seed(seed, None));
        seeds.map(plan).collect()
    }

    #[test]
    fn seeds_from_anywhere_plan_every_workload_fault_and_operation() {
        for first in [0, 6_000_000, 20_000_000, u64::MAX - 500] {
            let mut all = Coverage::default();
            plans(first..first + 500).iter().for_each(|p| all.add(p));
            assert_eq!(all.missing(&Subject::drawable()), [], "from seed {first}");
        }
    }

    /// The operator upgrades every node before it finishes.
    #[test]
    fn operator_starts_at_every_served_level() {
        let runs = Vec::from_iter((0..500).map(|seed| Options::from_seed(seed, None)));
        for level in [FeatureLevel::OLDEST_SERVED, FeatureLevel::NEWEST] {
            let starts_there = |run: &Options| run.level == level && run.operator.is_some();
            assert!(runs.iter().any(starts_there), "level {level}");
        }
    }

    #[test]
    fn every_workload_meets_every_fault_and_lossless_operation() {
        let mut pairs = BTreeSet::new();
        for plan in plans(0..10_000) {
            let workloads = Workload::ALL
                .into_iter()
                .filter(|w| plan.has(Subject::Workload(*w)));
            pairs.extend(workloads.flat_map(|w| plan.subjects().map(move |other| (w, other))));
        }
        for workload in Workload::ALL {
            for other in Subject::drawable() {
                let is_lossy = matches!(other, Subject::Operation(o) if o.is_lossy());
                let can_meet = !is_lossy || workload.models_losses();
                assert_eq!(
                    pairs.contains(&(workload, other)),
                    can_meet,
                    "{workload:?} and {other}"
                );
            }
        }
    }
}
