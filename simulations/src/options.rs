//! Derives the options of a run from its seed: cluster, network, disks, workloads and faults.
//!
//! The seed's range selects a *family* of runs that targets one area, such as metadata or upgrades.
//! Within a family the simulator uses swarm testing: each run disables some workloads and fault
//! kinds, because a feature that is always on can hide bugs that appear only without it.
//!
//! Existing seeds must keep their meaning. Do not change the order or number of random draws; give
//! a new option its own generator.

use crate::faults::{Fault, FaultKind};
use crate::placement::{PLACEMENT_SEEDS, PlacementScenario};
use crate::workloads::{ConsumeMode, Workload};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use warren_node::{Settings, ShardLogLimits};
use warren_transport::RoundTripMax;

/// First seed of the family that targets replicated queues.
pub const QUEUE_SEEDS: u64 = 1_000_000;
/// First seed of the family that targets cluster metadata.
pub const METADATA_SEEDS: u64 = 2_000_000;
/// First seed of the family that isolates leaders until they are replaced.
pub const LEADER_SEEDS: u64 = 3_000_000;
/// First seed of the family that performs rolling upgrades.
pub const UPGRADE_SEEDS: u64 = 4_000_000;
/// First seed of the family that counts, purges and deletes queues while they are in use.
pub const INSPECTION_SEEDS: u64 = 5_000_000;
/// First seed of the family of short general runs. Several of them fit into the time of one
/// ordinary run.
pub const SHORT_SEEDS: u64 = 6_000_000;
/// First seed of the family of short runs that target queue settings.
pub const SETTINGS_SEEDS: u64 = 7_000_000;
/// Seeds of that family from this one on also test `x-consumer-disconnected-timeout`.
const LOST_NODE_SEEDS: u64 = 7_500_000;
/// Seeds of that family that keep killed nodes down until they are marked down.
const LONG_KILL_SEEDS: Range<u64> = 7_600_000..7_700_000;
/// First seed of the family of short runs with five voters per shard.
pub const VOTER_SEEDS: u64 = 8_000_000;
/// First seed of the family in which log reads miss committed entries. Fresh seeds never come from
/// this or a later family.
const MISSED_READ_SEEDS: u64 = 9_000_000;
/// First seed of the family with hundreds of shards. These runs are expensive.
const MANY_SHARD_SEEDS: u64 = 10_000_000;
/// First seed of the family in which nodes treat every start as a possible restore from backup.
const BACKUP_SEEDS: u64 = 11_000_000;
/// First seed of the family in which a node catches up on a backlog through a slow snapshot.
const CATCH_UP_SEEDS: u64 = 12_000_000;
/// The family in which a cluster loses its majority and a new one is forced.
const DISASTER_SEEDS: Range<u64> = 14_000_000..15_000_000;
/// The family of short runs that target deduplication and history replay.
const MESSAGE_KEY_SEEDS: Range<u64> = 15_000_000..16_000_000;
/// The family of short runs that target streams.
const STREAM_SEEDS: Range<u64> = 17_000_000..17_500_000;
/// The seeds of the family whose clients form a consumer group over the stream protocol.
const CONSUMER_GROUP_SEEDS: Range<u64> = 17_500_000..18_000_000;
/// First seed of the family with round-trip times of 2, 50 and 200 ms.
const SLOW_NETWORK_SEEDS: u64 = 18_000_000;
/// The seeds of the family in which the nodes that run shovels fail.
const SHOVEL_SEEDS: Range<u64> = 16_000_000..17_000_000;
/// This many seeds at the start of each family omit the fault kinds that were added later, so that
/// they keep their meaning.
const LEGACY_SEED_COUNT: u64 = 100;

/// Faults that change a shard's leader or drop messages on their way to it.
const LEADER_CHANGE_FAULTS: [FaultKind; 11] = [
    FaultKind::PowerLoss,
    FaultKind::Kill,
    FaultKind::Stop,
    FaultKind::Partition,
    FaultKind::Cut,
    FaultKind::OneWay,
    FaultKind::Hold,
    FaultKind::Pause,
    FaultKind::Loss,
    FaultKind::SlowDisk,
    FaultKind::Move,
];

/// Faults that isolate a leader from its majority without stopping it.
const ISOLATION_FAULTS: [FaultKind; 3] = [FaultKind::Partition, FaultKind::OneWay, FaultKind::Hold];

/// Faults that replace a shard's leader, gracefully or not, without affecting consumers on other
/// nodes.
const LEADER_REPLACEMENT_FAULTS: [FaultKind; 6] = [
    FaultKind::PowerLoss,
    FaultKind::Kill,
    FaultKind::Stop,
    FaultKind::Partition,
    FaultKind::Hold,
    FaultKind::Move,
];

/// All parameters of a run, fixed before it starts.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// Initial number of nodes.
    pub nodes: usize,
    /// Number of shards that the cluster is bootstrapped with.
    pub shards: u16,
    /// Replicas per queue, or `None` for the default.
    pub replicas: Option<u32>,
    /// Minimum and maximum packet latency.
    pub latency: (Duration, Duration),
    /// How long a disk takes to sync.
    pub sync_delay: Duration,
    /// One workload per client.
    pub workloads: Vec<Workload>,
    /// Maximum think time between two operations of a client.
    pub think: Duration,
    /// AMQP heartbeat interval in seconds; 0 disables heartbeats.
    pub heartbeat_s: u16,
    /// Size limits of the shard logs.
    pub logs: ShardLogLimits,
    /// The fraction by which each node's clock runs faster than simulated time.
    pub drifts: Vec<f64>,
    /// Probability, per write, that a client drops its connection partway through the write.
    pub disconnect_probability: f64,
    /// The modes from which a consumer picks for each connection.
    pub consume_modes: Vec<ConsumeMode>,
    /// The per-message processing times, in milliseconds, from which a consumer picks. Slow
    /// consumers let queues fill up.
    pub processing_times_ms: Vec<u64>,
    /// Whether all clients publish to and consume from a single queue.
    pub one_queue: bool,
    /// The fault kinds enabled in this run.
    pub kinds: Vec<FaultKind>,
    /// The fault schedule, ordered by start time.
    pub faults: Vec<Fault>,
    /// Duration of the load and fault phase, measured from when the cluster has formed.
    pub work: Duration,
    /// Whether to give the oracle a false fact, to test that it reports a violation.
    pub sabotage: bool,
}

impl Options {
    /// Returns the weight of the `x-consumer-disconnected-timeout` scenario relative to the others.
    /// It is high because most attempts see no kill, and zero for lower seeds so that they keep
    /// their meaning.
    pub(crate) fn lost_node_weight(&self) -> usize {
        match self.seed {
            seed if LONG_KILL_SEEDS.contains(&seed) => 100,
            LOST_NODE_SEEDS.. => 3,
            ..LOST_NODE_SEEDS => 0,
        }
    }

    /// Returns how long a short run continues once the cluster has recovered, or `None` for a
    /// full-length run. Queue settings need longer, because some of their guarantees hold only in
    /// steady state.
    pub(crate) fn time_after_recovery(&self) -> Option<Duration> {
        match self.seed {
            SETTINGS_SEEDS..VOTER_SEEDS => Some(Duration::from_secs(9)),
            SHORT_SEEDS.. => Some(Duration::from_secs(3)),
            ..SHORT_SEEDS => None,
        }
    }

    /// Returns whether nodes treat every start as a possible restore from backup, and so wait for
    /// all peers.
    pub(crate) fn awaits_all(&self) -> bool {
        (BACKUP_SEEDS..CATCH_UP_SEEDS).contains(&self.seed)
    }

    /// Returns whether the run is a forced recovery, which has its own phases and clients.
    pub(crate) fn is_disaster(&self) -> bool {
        DISASTER_SEEDS.contains(&self.seed)
    }

    /// Returns the rate limit for snapshots. A low one makes a small backlog take many parts and
    /// several seconds.
    pub(crate) fn snapshot_bytes_per_second(&self) -> u64 {
        match self.seed {
            _ if self.is_disaster() => Settings::default().snapshot_bytes_per_second,
            seed if MESSAGE_KEY_SEEDS.contains(&seed) => 16 << 20,
            seed if PLACEMENT_SEEDS.contains(&seed) => {
                Settings::default().snapshot_bytes_per_second
            }
            seed if STREAM_SEEDS.contains(&seed) => 16 << 20,
            CATCH_UP_SEEDS.. => 256 << 10,
            ..CATCH_UP_SEEDS => Settings::default().snapshot_bytes_per_second,
        }
    }

    /// Returns the smallest round-trip setting that covers the run's latency.
    pub(crate) fn round_trip_max(&self) -> RoundTripMax {
        RoundTripMax::from_millis(2 * self.latency.0.as_millis() as u64).unwrap_or_default()
    }

    /// Returns a node's number of shard threads. They differ within a cluster.
    pub(crate) fn threads(&self, node: usize) -> usize {
        [1, 2, 3, 8][(self.seed as usize + node) % 4]
    }

    /// Returns the number of node hosts: the initial nodes, plus one if a node may join.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.nodes + usize::from(self.kinds.contains(&FaultKind::Join))
    }
}

/// Returns the name of a node, which is also its host name.
#[must_use]
pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

impl Options {
    /// Derives the options from `seed`. `work` overrides the duration of the load and fault phase.
    #[must_use]
    pub fn from_seed(seed: u64, work: Option<Duration>) -> Self {
        if CONSUMER_GROUP_SEEDS.contains(&seed) {
            return Self::consumer_group_run(seed, work);
        }
        if let Some(scenario) = PlacementScenario::from_seed(seed) {
            let work = work.unwrap_or(Duration::from_secs(12));
            return scenario.apply(Self::queue_run(seed, Some(work)));
        }
        let options = match seed {
            _ if DISASTER_SEEDS.contains(&seed) => return Self::disaster_run(seed, work),
            seed if STREAM_SEEDS.contains(&seed) => Self::stream_run(seed, work),
            SLOW_NETWORK_SEEDS.. => return Self::slow_network_run(seed, work),
            seed if MESSAGE_KEY_SEEDS.contains(&seed) => Self::message_key_run(seed, work),
            seed if SHOVEL_SEEDS.contains(&seed) => return Self::shovel_run(seed, work),
            CATCH_UP_SEEDS.. => return Self::catch_up_run(seed, work),
            // The faults added below could destroy the data of a second node.
            BACKUP_SEEDS.. => return Self::backup_run(seed, work).with_more_replicas(),
            MANY_SHARD_SEEDS.. => Self::many_shard_run(seed, work),
            MISSED_READ_SEEDS.. => Self::missed_read_run(seed, work),
            VOTER_SEEDS.. => Self::voter_run(seed, work),
            SETTINGS_SEEDS.. => Self::settings_run(seed, work),
            SHORT_SEEDS.. => Self::short_run(seed, work),
            INSPECTION_SEEDS.. => Self::inspection_run(seed, work),
            UPGRADE_SEEDS.. => Self::upgrade_run(seed, work),
            LEADER_SEEDS.. => Self::leader_run(seed, work),
            METADATA_SEEDS.. => Self::metadata_run(seed, work),
            QUEUE_SEEDS.. => Self::queue_run(seed, work),
            ..QUEUE_SEEDS => Self::general_run(seed, work),
        };
        options
            .with_newer_faults()
            .with_slow_disks()
            .with_more_replicas()
    }

    /// Adds log corruption, clock jumps and a restored backup, each to a fraction of the runs.
    fn with_newer_faults(mut self) -> Self {
        if self.seed % QUEUE_SEEDS < LEGACY_SEED_COUNT {
            return self;
        }
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x1a7e57);
        let (corrupts, jumps) = (rng.random_bool(0.25), rng.random_bool(0.25));
        // A run may destroy the data of at most one node.
        let loses_data =
            self.kinds.contains(&FaultKind::Wipe) || self.kinds.contains(&FaultKind::Leave);
        let corruptions =
            usize::from(corrupts && !loses_data && FaultKind::Corruption.fits(self.nodes));
        let jumps = if jumps { rng.random_range(1..=8) } else { 0 };
        for (kind, times) in [
            (FaultKind::Corruption, corruptions),
            (FaultKind::Jump, jumps),
        ] {
            for _ in 0..times {
                let (faults, nodes) = (&mut self.faults, self.nodes);
                if crate::faults::plan_one(&mut rng, faults, kind, nodes, self.work)
                    && !self.kinds.contains(&kind)
                {
                    self.kinds.push(kind);
                }
            }
        }
        self.with_older_disk()
    }

    /// Restores an older backup of one node's disk in a fraction of the runs.
    fn with_older_disk(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x01dd15c);
        let loses_data = [FaultKind::Wipe, FaultKind::Leave, FaultKind::Corruption]
            .iter()
            .any(|kind| self.kinds.contains(kind));
        let (kind, nodes) = (FaultKind::OlderDisk, self.nodes);
        if rng.random_bool(0.25)
            && !loses_data
            && kind.fits(nodes)
            && crate::faults::plan_one(&mut rng, &mut self.faults, kind, nodes, self.work)
        {
            self.kinds.push(kind);
        }
        self
    }

    /// Gives half of the five-node clusters five replicas per queue. An entry that is on two of
    /// them may then be either lost or committed.
    fn with_more_replicas(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x5e7);
        if self.nodes == 5 && self.seed % QUEUE_SEEDS >= LEGACY_SEED_COUNT && rng.random_bool(0.5) {
            self.replicas = Some(5);
        }
        self
    }

    /// Makes all disks very slow for a while in a fraction of the runs.
    fn with_slow_disks(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x510d);
        if self.seed % QUEUE_SEEDS >= LEGACY_SEED_COUNT && rng.random_bool(0.2) {
            let (kind, faults) = (FaultKind::SlowDisks, &mut self.faults);
            if crate::faults::plan_one(&mut rng, faults, kind, self.nodes, self.work) {
                self.kinds.push(kind);
            }
        }
        self
    }

    fn general_run(seed: u64, work: Option<Duration>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = Duration::from_secs(rng.random_range(15..50));
        let work = work.unwrap_or(drawn);
        let nodes = *pick(&mut rng, &[1, 3, 3, 3, 3, 3, 3, 3, 5, 5]);
        let latency_min = Duration::from_micros(*pick(&mut rng, &[200, 500, 1000, 2000]));
        let latency = (
            latency_min,
            // Packets are reordered within this window. If it were much wider, QUIC would
            // constantly treat late packets as lost.
            latency_min + Duration::from_millis(*pick(&mut rng, &[1, 2, 5, 10])),
        );
        let mut kinds: Vec<FaultKind> = FaultKind::ALL
            .iter()
            .copied()
            .filter(|kind| !kind.is_drawn_later())
            .filter(|kind| rng.random_bool(0.35) && kind.fits(nodes))
            .collect();
        let mut faults = crate::faults::plan(&mut rng, &kinds, nodes, work);
        // Options that were added later use their own generator, so that existing seeds keep their
        // meaning.
        let mut later = StdRng::seed_from_u64(seed ^ 0x1a7e);
        let leaves = later.random_bool(0.2) && FaultKind::Leave.fits(nodes);
        if leaves
            && !kinds.contains(&FaultKind::Wipe)
            && crate::faults::plan_one(&mut later, &mut faults, FaultKind::Leave, nodes, work)
        {
            kinds.push(FaultKind::Leave);
        }
        Self {
            seed,
            nodes,
            shards: if rng.random_bool(0.5) {
                *pick(&mut rng, &[1, 3, 16])
            } else {
                rng.random_range(1..=16)
            },
            replicas: None,
            latency,
            sync_delay: Duration::from_micros(*pick(&mut rng, &[0, 150, 1000, 8000])),
            workloads: workloads(&mut rng),
            think: Duration::from_millis(*pick(&mut rng, &[5, 20, 100, 300])),
            heartbeat_s: *pick(&mut rng, &[0, 2, 10]),
            logs: ShardLogLimits {
                checkpoint_bytes: *pick(&mut rng, &[2 << 10, 32 << 10, 256 << 10, 16 << 20]),
                log_bytes_max: *pick(&mut rng, &[64 << 10, 256 << 10, 1 << 20, 64 << 20]),
            },
            drifts: drifts(&mut rng, nodes),
            disconnect_probability: *pick(&mut rng, &[0.0, 0.0, 0.0, 0.001, 0.01]),
            consume_modes: draw_consume_modes(&mut StdRng::seed_from_u64(seed ^ 0x7a4e)),
            processing_times_ms: vec![0],
            one_queue: false,
            kinds,
            faults,
            work,
            sabotage: false,
        }
    }
}

impl Options {
    /// A run that targets replicated queues: few shards, many publishers and consumers, and
    /// frequent faults that change leaders.
    fn queue_run(seed: u64, work: Option<Duration>) -> Self {
        use Workload::{Consume, Publish};
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = Duration::from_secs(rng.random_range(10..25));
        let work = work.unwrap_or(drawn);
        let nodes = *pick(&mut rng, &[3, 3, 3, 3, 5]);
        let latency_min = Duration::from_micros(*pick(&mut rng, &[200, 500, 2000]));
        let latency = (
            latency_min,
            latency_min + Duration::from_millis(*pick(&mut rng, &[1, 2, 10])),
        );
        let kinds: Vec<FaultKind> = LEADER_CHANGE_FAULTS
            .iter()
            .copied()
            .filter(|_| rng.random_bool(0.5))
            .collect();
        let faults = busiest_schedule(&mut rng, &kinds, nodes, work);
        let workloads = std::iter::repeat_n(Publish, rng.random_range(1..=3))
            .chain(std::iter::repeat_n(Consume, rng.random_range(2..=5)))
            .collect();
        Self {
            seed,
            nodes,
            shards: rng.random_range(1..=3),
            replicas: None,
            latency,
            sync_delay: Duration::from_micros(*pick(&mut rng, &[0, 150, 1000, 8000])),
            workloads,
            think: Duration::from_millis(*pick(&mut rng, &[5, 20, 100])),
            heartbeat_s: *pick(&mut rng, &[0, 2, 10]),
            logs: ShardLogLimits {
                checkpoint_bytes: *pick(&mut rng, &[2 << 10, 32 << 10, 16 << 20]),
                log_bytes_max: *pick(&mut rng, &[64 << 10, 1 << 20, 64 << 20]),
            },
            drifts: drifts(&mut rng, nodes),
            disconnect_probability: *pick(&mut rng, &[0.0, 0.0, 0.001, 0.01]),
            consume_modes: draw_consume_modes(&mut rng),
            processing_times_ms: pick(&mut rng, &[&[0][..], &[0, 0, 10, 50], &[20, 50, 200]])
                .to_vec(),
            one_queue: false,
            kinds,
            faults,
            work,
            sabotage: false,
        }
    }

    /// A run that targets metadata: many concurrent changes, proposed through leaders that lose
    /// their majority.
    fn metadata_run(seed: u64, work: Option<Duration>) -> Self {
        use Workload::{Contend, Exclusive, Topology};
        let mut rng = StdRng::seed_from_u64(seed);
        let mut options = Self::queue_run(seed, work);
        options.shards = 1;
        let also = options
            .kinds
            .iter()
            .copied()
            .filter(|_| rng.random_bool(0.3));
        options.kinds = ISOLATION_FAULTS.into_iter().chain(also).collect();
        options.faults = busiest_schedule(&mut rng, &options.kinds, options.nodes, options.work);
        options.workloads = (0..rng.random_range(4..=7))
            .map(|_| *pick(&mut rng, &[Contend, Contend, Topology, Exclusive]))
            .collect();
        options.think = Duration::from_millis(*pick(&mut rng, &[5, 20]));
        options
    }

    /// A run that isolates one node at a time for seconds while the queue is full and some
    /// consumers are slow. It exposes deliveries from a stale leader.
    fn leader_run(seed: u64, work: Option<Duration>) -> Self {
        use Workload::{Consume, Publish};
        let mut options = Self::queue_run(seed, work);
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = Duration::from_secs(rng.random_range(25..45));
        options.work = work.unwrap_or(drawn);
        options.shards = 1;
        let kinds = ISOLATION_FAULTS.iter().filter(|_| rng.random_bool(0.6));
        options.kinds = kinds.copied().collect();
        let (kinds, nodes) = (&options.kinds, options.nodes);
        options.faults = crate::faults::plan_sequential(&mut rng, kinds, nodes, options.work);
        options.workloads = std::iter::repeat_n(Publish, rng.random_range(2..=3))
            .chain(std::iter::repeat_n(Consume, rng.random_range(5..=8)))
            .collect();
        options.think = Duration::from_millis(*pick(&mut rng, &[5, 20]));
        options.consume_modes = vec![ConsumeMode::ManualAck];
        // The queue fills up, and one leader's consumers get ahead of the other's.
        options.processing_times_ms = vec![20, 200, 400];
        options.one_queue = true;
        options
    }

    /// A general run whose nodes start on an older release and are upgraded one at a time.
    fn upgrade_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self::general_run(seed, work);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x1e7e1);
        let (faults, nodes) = (&mut options.faults, options.nodes);
        crate::faults::plan_upgrades(&mut rng, faults, nodes, options.work);
        options.kinds.push(FaultKind::Upgrade);
        options
    }

    /// A run whose clients count, purge and delete queues that have a consumer on another node,
    /// while leaders change.
    fn inspection_run(seed: u64, work: Option<Duration>) -> Self {
        use Workload::{Consume, Inspect, Publish};
        let mut options = Self::queue_run(seed, work);
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = Duration::from_secs(rng.random_range(15..30));
        options.work = work.unwrap_or(drawn);
        options.shards = rng.random_range(1..=2);
        let kinds = LEADER_REPLACEMENT_FAULTS
            .iter()
            .filter(|_| rng.random_bool(0.6));
        options.kinds = kinds.copied().collect();
        let (kinds, nodes) = (&options.kinds, options.nodes);
        options.faults = crate::faults::plan_frequent(&mut rng, kinds, nodes, options.work);
        let others = *pick(&mut rng, &[0, 0, 1]);
        options.workloads = std::iter::repeat_n(Inspect, rng.random_range(3..=5))
            .chain(std::iter::repeat_n(Publish, others))
            .chain(std::iter::repeat_n(Consume, others))
            .collect();
        options.think = Duration::from_millis(*pick(&mut rng, &[5, 20, 50]));
        options.disconnect_probability = *pick(&mut rng, &[0.0, 0.0, 0.0, 0.001]);
        options
    }

    /// A run whose clients join and leave a consumer group. In half of them, nodes are isolated for
    /// long enough to be marked down.
    fn consumer_group_run(seed: u64, work: Option<Duration>) -> Self {
        let options = match seed % 2 {
            0 => Self::inspection_run(seed, Some(work.unwrap_or(Duration::from_secs(12)))),
            _ => Self::leader_run(seed, work),
        };
        Self {
            workloads: vec![Workload::ConsumerGroup; 5],
            ..options
        }
    }

    /// A run whose clients test queue settings while leaders change.
    fn settings_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self {
            // With three shards, a queue and its dead-letter queue usually have different leaders.
            shards: 3,
            workloads: vec![Workload::Rules; 8],
            ..Self::inspection_run(seed, Some(work.unwrap_or(Duration::from_secs(15))))
        };
        if LONG_KILL_SEEDS.contains(&seed) {
            options.use_sequential_faults(FaultKind::Kill);
        }
        options
    }

    /// A run whose clients test deduplication and history replay while leaders change.
    fn message_key_run(seed: u64, work: Option<Duration>) -> Self {
        Self {
            workloads: vec![Workload::Deduplicate, Workload::History, Workload::History],
            think: Duration::from_millis(100),
            ..Self::inspection_run(seed, Some(work.unwrap_or(Duration::from_secs(12))))
        }
    }

    /// A run with one shard whose five voters are split repeatedly. An entry that is on two of them
    /// is overwritten on one and still gets committed.
    fn voter_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self {
            nodes: 5,
            shards: 1,
            replicas: Some(5),
            workloads: vec![Workload::Publish, Workload::Consume, Workload::Consume],
            think: Duration::from_millis(20),
            drifts: drifts(&mut StdRng::seed_from_u64(seed), 5),
            ..Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(14))))
        };
        options.use_sequential_faults(FaultKind::Split);
        options
    }

    /// A run in which nodes fail to read metadata entries that they need to apply.
    fn missed_read_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self::metadata_run(seed, Some(work.unwrap_or(Duration::from_secs(14))));
        options.use_sequential_faults(FaultKind::MissedRead);
        options
    }

    /// A fault-free run in which each node leads more shards than tokio's cooperative budget of 128
    /// operations per poll. One task sends the heartbeats for all of them.
    fn many_shard_run(seed: u64, work: Option<Duration>) -> Self {
        Self {
            shards: 450,
            think: Duration::from_millis(300),
            ..Self::bench(seed, work.unwrap_or(Duration::from_secs(3)))
        }
    }

    /// A short queue run that repeatedly restores backups of one node's disk, regardless of other
    /// faults and of how recent the backup is.
    fn backup_run(seed: u64, work: Option<Duration>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xc091e5);
        let mut options = Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(14))));
        options.think = Duration::from_millis(*pick(&mut rng, &[10, 30]));
        options.workloads.push(Workload::Topology);
        crate::faults::plan_restores(&mut rng, &mut options.faults, options.nodes, options.work);
        options.kinds.push(FaultKind::OlderDisk);
        options
    }

    /// A run in which one node is down while a queue grows and the log is purged. It then catches
    /// up under load, and is interrupted once.
    fn catch_up_run(seed: u64, work: Option<Duration>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xca7c4);
        let mut options = Self {
            nodes: 3,
            shards: 1,
            workloads: vec![Workload::Publish, Workload::Consume],
            think: Duration::from_millis(100),
            logs: ShardLogLimits {
                checkpoint_bytes: 32 << 10,
                log_bytes_max: 64 << 10,
            },
            disconnect_probability: 0.0,
            consume_modes: vec![ConsumeMode::ManualAck],
            processing_times_ms: vec![200],
            one_queue: true,
            ..Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(28))))
        };
        options.faults = crate::faults::plan_catch_up(&mut rng, options.nodes, options.work);
        options.kinds = options.faults.iter().map(|fault| fault.kind).collect();
        options.kinds.dedup();
        options
    }

    /// A run in which one node of three survives, or two of five if the seed is odd.
    fn disaster_run(seed: u64, work: Option<Duration>) -> Self {
        let nodes = if seed % 2 == 1 { 5 } else { 3 };
        Self {
            nodes,
            shards: 4,
            workloads: vec![Workload::Publish],
            drifts: vec![0.0; nodes],
            disconnect_probability: 0.0,
            consume_modes: vec![ConsumeMode::ManualAck],
            kinds: Vec::new(),
            faults: Vec::new(),
            ..Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(4))))
        }
    }

    /// A run that kills one node at a time, at a round-trip time that the seed selects.
    fn slow_network_run(seed: u64, work: Option<Duration>) -> Self {
        let one_way = Duration::from_millis([1, 25, 100][(seed % 3) as usize]);
        let mut options = Self {
            latency: (one_way, one_way + Duration::from_millis(1)),
            shards: 3,
            think: Duration::from_millis(100),
            ..Self::bench(seed, work.unwrap_or(Duration::from_secs(20)))
        };
        options.use_sequential_faults(FaultKind::Kill);
        options
    }

    /// A run in which each node owns a shovel, and one node at a time fails for long enough to be
    /// marked down.
    fn shovel_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self {
            nodes: 3,
            shards: 3,
            workloads: vec![Workload::Shovel; 3],
            think: Duration::from_millis(60),
            disconnect_probability: 0.0,
            ..Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(15))))
        };
        let kinds = [
            FaultKind::Kill,
            FaultKind::Partition,
            FaultKind::Hold,
            FaultKind::PowerLoss,
        ];
        options.use_sequential_faults(kinds[seed as usize % kinds.len()]);
        options
    }

    /// A run whose clients use streams while leaders change. With an even seed, nodes stay down for
    /// so long that they need incremental snapshots.
    fn stream_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self {
            shards: 3,
            workloads: vec![Workload::Stream; 3],
            think: Duration::from_millis(150),
            logs: ShardLogLimits {
                checkpoint_bytes: 16 << 10,
                log_bytes_max: 32 << 10,
            },
            ..Self::inspection_run(seed, Some(work.unwrap_or(Duration::from_secs(16))))
        };
        if seed.is_multiple_of(2) {
            options.use_sequential_faults(FaultKind::Kill);
        }
        options
    }

    /// Replaces the fault schedule with long, non-overlapping faults of one kind.
    fn use_sequential_faults(&mut self, kind: FaultKind) {
        let mut rng = StdRng::seed_from_u64(self.seed);
        self.kinds = vec![kind];
        self.faults = crate::faults::plan_sequential(&mut rng, &self.kinds, self.nodes, self.work);
    }

    /// A short run with at most one client per workload, few shards and frequent faults.
    fn short_run(seed: u64, work: Option<Duration>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xb21ef);
        let drawn = Duration::from_secs(rng.random_range(5..14));
        let mut options = Self::general_run(seed, Some(work.unwrap_or(drawn)));
        options.shards = rng.random_range(1..=3);
        options.kinds.retain(|kind| !kind.is_drawn_later());
        let (kinds, nodes) = (&options.kinds, options.nodes);
        options.faults = busiest_schedule(&mut rng, kinds, nodes, options.work);
        let mut distinct = Vec::new();
        for workload in options.workloads {
            if !distinct.contains(&workload) {
                distinct.push(workload);
            }
        }
        options.workloads = distinct;
        // Faster clients would add little coverage and cost time that is better spent on another
        // run.
        options.think = Duration::from_millis(*pick(&mut rng, &[30, 100, 300]));
        options
    }

    /// Returns the options of the speed benchmark: three nodes, 16 shards, no faults, and 200
    /// messages per second through queues on all nodes.
    #[must_use]
    pub fn bench(seed: u64, work: Duration) -> Self {
        use Workload::{Consume, Publish};
        Self {
            seed,
            nodes: 3,
            shards: 16,
            replicas: None,
            latency: (Duration::from_micros(500), Duration::from_millis(2)),
            sync_delay: Duration::from_millis(1),
            workloads: vec![Publish, Publish, Consume, Consume, Consume],
            // Each publisher sends 4.5 messages on average, and then pauses for 45 ms on average.
            think: Duration::from_millis(70),
            heartbeat_s: 10,
            logs: ShardLogLimits {
                checkpoint_bytes: 256 << 10,
                log_bytes_max: 1 << 20,
            },
            drifts: vec![0.0; 4],
            disconnect_probability: 0.0,
            consume_modes: vec![ConsumeMode::ManualAck],
            processing_times_ms: vec![0],
            one_queue: false,
            kinds: Vec::new(),
            faults: Vec::new(),
            work,
            sabotage: false,
        }
    }
}

/// Generates three fault schedules and returns the one with the longest total fault duration.
fn busiest_schedule(
    rng: &mut StdRng,
    kinds: &[FaultKind],
    nodes: usize,
    work: Duration,
) -> Vec<Fault> {
    let mut plan = || crate::faults::plan(rng, kinds, nodes, work);
    let plans: Vec<Vec<Fault>> = (0..3).map(|_| plan()).collect();
    let weight = |plan: &Vec<Fault>| plan.iter().map(|fault| fault.duration).sum::<Duration>();
    plans.into_iter().max_by_key(weight).unwrap_or_default()
}

/// Draws the clock drift of each node, including one that may join.
fn drifts(rng: &mut StdRng, nodes: usize) -> Vec<f64> {
    let most = *pick(rng, &[0.0, 0.0, 0.001, 0.01]);
    let drift = |_| most * rng.random_range(0.0..1.0);
    (0..=nodes).map(drift).collect()
}

/// Draws the consume modes. A third of the runs use only manual acks, where no message loss is
/// tolerated; the others mix modes.
fn draw_consume_modes(rng: &mut StdRng) -> Vec<ConsumeMode> {
    use ConsumeMode::{Get, ManualAck, NoAck};
    let of: [&[ConsumeMode]; 6] = [
        &[ManualAck],
        &[ManualAck],
        &[ManualAck, NoAck],
        &[ManualAck, Get],
        &[ManualAck, Get, Get],
        &[ManualAck, NoAck, Get],
    ];
    pick(rng, &of).to_vec()
}

/// Draws three to seven clients from a random subset of the workloads. Adds a publisher if there
/// are consumers without one.
fn workloads(rng: &mut StdRng) -> Vec<Workload> {
    let mut all = Workload::ALL.to_vec();
    all.retain(|workload| !workload.is_drawn_later());
    let mut distinct: Vec<Workload> = all
        .iter()
        .copied()
        .filter(|_| rng.random_bool(0.55))
        .collect();
    if distinct.is_empty() {
        distinct.push(*pick(rng, &all));
    }
    let clients = rng.random_range(3..=7).max(distinct.len());
    let mut all = distinct.clone();
    while all.len() < clients {
        all.push(*pick(rng, &distinct));
    }
    if all.contains(&Workload::Consume) && !all.contains(&Workload::Publish) {
        all.push(Workload::Publish);
    }
    all
}

/// Picks a random element of `from`.
pub(crate) fn pick<'a, T>(rng: &mut StdRng, from: &'a [T]) -> &'a T {
    &from[rng.random_range(0..from.len())]
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |names: &mut dyn Iterator<Item = String>| names.collect::<Vec<_>>().join("+");
        let workloads = names(&mut self.workloads.iter().map(|w| w.name().to_owned()));
        let kinds = match self.kinds.len() {
            0 if self.is_disaster() => "a forced recovery".to_owned(),
            0 => "no faults".to_owned(),
            _ => format!(
                "{} faults of {}",
                self.faults.len(),
                names(&mut self.kinds.iter().map(|k| k.name().to_owned()))
            ),
        };
        write!(
            f,
            "{} node{}, {} shards of {} and {} KiB, packets {:?} to {:?}, syncs {:?}",
            self.nodes,
            if self.nodes == 1 { "" } else { "s" },
            self.shards,
            self.logs.checkpoint_bytes >> 10,
            self.logs.log_bytes_max >> 10,
            self.latency.0,
            self.latency.1,
            self.sync_delay
        )?;
        if let Some(replicas) = self.replicas {
            write!(f, ", {replicas} replicas")?;
        }
        let drift = self.drifts.iter().copied().fold(0.0, f64::max);
        if drift > 0.0 {
            write!(f, ", clock drift up to {:.2} %", drift * 100.0)?;
        }
        if self.disconnect_probability > 0.0 {
            write!(
                f,
                ", disconnect probability {}",
                self.disconnect_probability
            )?;
        }
        if self.consume_modes.contains(&ConsumeMode::NoAck) {
            write!(f, ", with no-ack consumers")?;
        }
        if self.consume_modes.contains(&ConsumeMode::Get) {
            write!(f, ", with basic.get")?;
        }
        write!(f, ", {workloads}, {kinds}")
    }
}
