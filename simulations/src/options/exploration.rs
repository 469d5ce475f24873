//! The main family of runs. It follows no script: the seed selects a cluster and a subset of all
//! workloads, faults and operations, and the [random operator](crate::random_operator) combines
//! them.

use super::Options;
use super::draws::{drifts, pick};
use super::seeds::{
    EXPLORED_CANCEL_SEEDS, EXPLORED_GROUP_SEEDS, EXPLORED_RESTORE_SEEDS, EXPLORED_UNDO_SEEDS,
    EXPLORED_VHOST_SEEDS, FAST_SCRUB_SEEDS, RESTORE_SEEDS, UNDO_SEEDS,
};
use crate::faults::{self, Fault, FaultKind};
use crate::random_operator::{Operation, SCRUB_INTERVAL};
use crate::workloads::{ConsumeMode, Workload};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::time::Duration;
use warren_consensus::ShardsConfig;
use warren_model::FeatureLevel;
use warren_node::{Settings, ShardLogLimits};

/// The most nodes that a run can have.
pub const HOSTS_MAX: usize = 6;
/// The newest feature level of the latest release.
const RELEASED_LEVEL: FeatureLevel = FeatureLevel(8);
/// The scrub charges at least 64 KiB for a read, so its default rate covers only 64 chunks a second.
/// A run with small logs stores thousands, and `damage-heals` waits for two passes over them.
const FAST_SCRUB_BYTES_PER_SECOND: u64 = 32 << 20;

/// The faults that destroy no data, and may therefore strike at any time. The operator injects the
/// others, when the cluster has enough replicas to survive them.
const SCHEDULED_FAULTS: [FaultKind; 21] = [
    FaultKind::PowerLoss,
    FaultKind::Kill,
    FaultKind::PowerLossOfAll,
    FaultKind::Stop,
    FaultKind::Partition,
    FaultKind::Cut,
    FaultKind::OneWay,
    FaultKind::Hold,
    FaultKind::Pause,
    FaultKind::Loss,
    FaultKind::Garble,
    FaultKind::SlowDisk,
    FaultKind::SlowDisks,
    FaultKind::FailingSync,
    FaultKind::FullDisk,
    FaultKind::MissedRead,
    FaultKind::HungDisk,
    FaultKind::ReadErrors,
    FaultKind::ZoneLoss,
    FaultKind::WrongClock,
    FaultKind::Jump,
];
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

/// The parameters that only runs of this family have.
#[derive(Clone, Debug)]
pub struct Exploration {
    /// The number of hosts, including those that may join.
    pub(crate) hosts: usize,
    /// The number of zones, or 0 if nodes have none.
    pub(crate) zones: usize,
    /// The cluster's initial replica count.
    pub(crate) replicas: u8,
    pub(crate) shards_per_node: u16,
    /// The highest feature level that the initial nodes support.
    pub(crate) level: FeatureLevel,
    pub(crate) snapshot_bytes_per_second: u64,
    pub(crate) append_entries_max: u64,
    /// The operations from which the operator picks.
    pub(crate) operations: Vec<Operation>,
    /// The probability that the operator lets a change complete before it starts the next.
    pub(crate) patience: f64,
    /// Faults that wait, from their start time, for a replica's membership to change.
    pub(crate) triggered_faults: Vec<Fault>,
    /// Whether some clients vanish without closing their sockets.
    pub(crate) has_half_open_connections: bool,
}

impl Options {
    pub(super) fn exploration_run(seed: u64, work: Option<Duration>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xe8910);
        let rng = &mut rng;
        let drawn = Duration::from_secs(rng.random_range(18..30));
        let work = work.unwrap_or(drawn);
        let nodes = *pick(rng, &[1, 1, 2, 3, 3, 3, 5]);
        let hosts = (nodes + rng.random_range(0..=2)).clamp(3, HOSTS_MAX);
        let mut options = Self::general_run(seed, Some(work));
        options.nodes = nodes;
        options.shards = rng.random_range(1..=4);
        options.drifts = drifts(rng, hosts);
        options.workloads = draw_workloads(rng, seed);
        options.think = Duration::from_millis(*pick(rng, &[60, 150, 300]));
        options.processing_times_ms = pick(rng, &[&[0][..], &[0, 50], &[50, 200]]).to_vec();
        if rng.random_bool(0.5) {
            // A new replica then receives the whole log, in several appends.
            options.logs = ShardLogLimits {
                checkpoint_bytes: 16 << 20,
                log_bytes_max: 64 << 20,
            };
        }
        options.faults = draw_faults(rng, hosts, work);
        let triggered_faults = match rng.random_bool(0.5) {
            true => faults::plan_frequent(rng, &TRIGGERED_FAULTS, hosts, work),
            false => Vec::new(),
        };
        options.kinds = (options.faults.iter().chain(&triggered_faults))
            .map(|fault| fault.kind)
            .collect();
        options.kinds.sort_unstable();
        options.kinds.dedup();
        let has_half_open_connections = rng.random_bool(0.25);
        if has_half_open_connections {
            options.heartbeat_s = 2;
            // A no-ack consumer would lose what is sent to its dead connection.
            options.consume_modes = vec![ConsumeMode::ManualAck, ConsumeMode::Get];
        }
        let mut operations = subset(rng, &Operation::ALL, 0.5);
        // The other workloads have no model of what a loss leaves.
        let models_losses = |workload| {
            matches!(
                workload,
                &Workload::Publish | &Workload::Consume | &Workload::Undo
            )
        };
        if !options.workloads.iter().all(models_losses) {
            operations.retain(|operation| !operation.is_lossy());
        }
        let damage_rng = &mut StdRng::seed_from_u64(seed ^ 0x5ca77e2);
        if damage_rng.random_bool(0.3) {
            operations.extend([Operation::ScatterDamage; 3]);
            // Small logs put the backlogs into chunk files.
            let bytes = *pick(
                damage_rng,
                &[8 << 10, 32 << 10, options.logs.checkpoint_bytes],
            );
            options.logs = ShardLogLimits {
                checkpoint_bytes: bytes,
                log_bytes_max: bytes,
            };
        }
        options.exploration = Some(Exploration {
            hosts,
            zones: *pick(rng, &[0, 0, 2, 3, 3]),
            replicas: *pick(rng, &[1, 3, 3, 3, 3, 5]),
            shards_per_node: *pick(rng, &[0, 0, 1]),
            level: *pick(
                rng,
                &[RELEASED_LEVEL, FeatureLevel::NEWEST, FeatureLevel::NEWEST],
            ),
            snapshot_bytes_per_second: *pick(rng, &[4 << 20, 64 << 20]),
            operations,
            patience: *pick(rng, &[0.3, 0.8, 1.0]),
            triggered_faults,
            has_half_open_connections,
            // A new replica then passes slowly through each earlier membership.
            append_entries_max: *pick(rng, &[4, 32, ShardsConfig::APPEND_ENTRIES_MAX]),
        });
        options
    }

    /// Returns the scrub's interval, if the run damages data that only the scrub may find.
    pub(crate) fn scrub_interval(&self) -> Option<Duration> {
        let operations = &self.exploration.as_ref()?.operations;
        (operations.contains(&Operation::ScatterDamage)).then_some(SCRUB_INTERVAL)
    }

    /// Returns the scrub's rate limit.
    pub(crate) fn scrub_bytes_per_second(&self) -> u64 {
        if self.scrub_interval().is_some() && FAST_SCRUB_SEEDS.contains(&self.seed) {
            FAST_SCRUB_BYTES_PER_SECOND
        } else {
            Settings::default().scrub_bytes_per_second
        }
    }
}

/// Draws a subset of the workloads. A publisher is always among them, because the final drain of its
/// queues is what detects a loss.
fn draw_workloads(rng: &mut StdRng, seed: u64) -> Vec<Workload> {
    let mut all = Workload::ALL.to_vec();
    all.retain(|workload| *workload != Workload::Vhost || EXPLORED_VHOST_SEEDS.contains(&seed));
    all.retain(|workload| *workload != Workload::Cancel || EXPLORED_CANCEL_SEEDS.contains(&seed));
    all.retain(|workload| *workload != Workload::Backup);
    all.retain(|workload| !matches!(workload, Workload::MessageGroups | Workload::AwaitSettled));
    all.retain(|workload| !matches!(workload, Workload::Undo | Workload::DeadLetter));
    all.retain(|workload| !matches!(workload, Workload::Detach | Workload::DynamicQueue));
    let share = *pick(rng, &[0.0, 0.15, 0.3]);
    let mut workloads = vec![Workload::Publish];
    for workload in subset(rng, &all, share) {
        // These test the interplay of several clients, or need many rounds to cover their cases.
        let clients = match workload {
            Workload::ConsumerGroup | Workload::Contend | Workload::Rules => 3,
            Workload::Topology
            | Workload::Publish
            | Workload::Consume
            | Workload::Exclusive
            | Workload::Hash
            | Workload::Inspect
            | Workload::Deduplicate
            | Workload::History
            | Workload::Shovel
            | Workload::Stream
            | Workload::MessageGroups
            | Workload::AwaitSettled
            | Workload::Vhost
            | Workload::Backup
            | Workload::Undo
            | Workload::DeadLetter
            | Workload::Detach
            | Workload::DynamicQueue
            | Workload::Cancel => 1,
        };
        workloads.extend(std::iter::repeat_n(workload, clients));
    }
    if rng.random_bool(0.5) {
        workloads.push(Workload::Consume);
    }
    let backs_up = StdRng::seed_from_u64(seed ^ 0xbac0).random_bool(0.2);
    if RESTORE_SEEDS.contains(&seed) || EXPLORED_RESTORE_SEEDS.contains(&seed) && backs_up {
        workloads.push(Workload::Backup);
    }
    let group_rng = &mut StdRng::seed_from_u64(seed ^ 0x6209b5);
    if EXPLORED_GROUP_SEEDS.contains(&seed) && group_rng.random_bool(share) {
        workloads.extend([Workload::MessageGroups; 2]);
    }
    if EXPLORED_GROUP_SEEDS.contains(&seed) && group_rng.random_bool(share) {
        workloads.push(Workload::AwaitSettled);
    }
    let undoes = StdRng::seed_from_u64(seed ^ 0x0d0).random_bool(0.3);
    if UNDO_SEEDS.contains(&seed) || EXPLORED_UNDO_SEEDS.contains(&seed) && undoes {
        workloads.push(Workload::Undo);
    }
    workloads.extend(super::amqp10::extra_workloads(seed));
    workloads
}

/// Draws no faults, overlapping faults, frequent short ones or a lasting one.
fn draw_faults(rng: &mut StdRng, hosts: usize, work: Duration) -> Vec<Fault> {
    let mut kinds = subset(rng, &SCHEDULED_FAULTS, 0.2);
    // Jumps need a minimum spacing, which only `plan_one` keeps.
    let has_jumps = kinds.pop_if(|kind| *kind == FaultKind::Jump).is_some();
    let mut schedule = match rng.random_range(0..10) {
        0 => Vec::new(),
        1..4 => faults::plan(rng, &kinds, hosts, work),
        4..6 => faults::plan_frequent(rng, &kinds, hosts, work),
        _ => faults::plan_lasting(rng, &LASTING_FAULTS, hosts, work),
    };
    for _ in 0..if has_jumps { 4 } else { 0 } {
        faults::plan_one(rng, &mut schedule, FaultKind::Jump, hosts, work);
    }
    schedule
}

fn subset<T: Copy>(rng: &mut StdRng, all: &[T], share: f64) -> Vec<T> {
    let all = all.iter().copied();
    all.filter(|_| rng.random_bool(share)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_lossless_operation_meets_every_workload_and_fault() {
        let mut pairs = BTreeSet::new();
        for seed in crate::options::EXPLORED_LINK_SEEDS.take(2000) {
            let options = Options::from_seed(seed, None);
            let workloads = options.workloads.iter().map(|workload| workload.name());
            for other in workloads.chain(options.kinds.iter().map(|kind| kind.name())) {
                let operations = &options.exploration.as_ref().unwrap().operations;
                let operations = operations.iter().filter(|operation| !operation.is_lossy());
                pairs.extend(operations.map(|operation| (*operation, other)));
            }
        }
        // Two operations of `ALL` are lossy, and `ScatterDamage` is not among them. `thread-port` and
        // `lag` are drawn apart from the other faults.
        let others = Workload::ALL.len() + SCHEDULED_FAULTS.len() + 2;
        assert_eq!(pairs.len(), (Operation::ALL.len() - 1) * others);
    }
}
