//! The options of a run, drawn from its seed: cluster, network, disks, workloads and faults.
//!
//! Swarm testing: each run has a part of the workloads and fault kinds switched off, since what is always on hides what only shows without it.

use crate::faults::{Fault, FaultKind};
use crate::workloads::{ConsumeMode, Workload};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::fmt;
use std::ops::Range;
use std::time::Duration;
use warren_node::ShardLogLimits;

/// Seeds from this one on are about replicated queues.
pub const QUEUE_SEEDS: u64 = 1_000_000;
/// Seeds from this one on are about the cluster's metadata.
pub const METADATA_SEEDS: u64 = 2_000_000;
/// Seeds from this one on are about leaders that others take for dead.
pub const LEADER_SEEDS: u64 = 3_000_000;
/// Seeds from this one on are about clusters whose nodes are upgraded one after the other.
pub const UPGRADE_SEEDS: u64 = 4_000_000;
/// Seeds from this one on are about what is asked of queues in use.
pub const INSPECTION_SEEDS: u64 = 5_000_000;
/// Seeds from this one on are short, with a little of everything: many different runs in the time that one of the others takes.
pub const SHORT_SEEDS: u64 = 6_000_000;
/// Seeds from this one on are about the rules of queues, and short as well.
pub const SETTINGS_SEEDS: u64 = 7_000_000;
/// Among those, seeds from this one on try `x-consumer-disconnected-timeout` as well.
const LOST_NODE_SEEDS: u64 = 7_500_000;
/// And these kill nodes for so long that they are marked down.
const LONG_KILL_SEEDS: Range<u64> = 7_600_000..7_700_000;
/// Seeds from this one on are about shards with five voters, and short as well.
pub const VOTER_SEEDS: u64 = 8_000_000;
/// Seeds from this one on are about reads that find nothing. No fresh seed is drawn from here on.
const MISSED_READ_SEEDS: u64 = 9_000_000;
/// Seeds from this one on have very many shards, which makes them dear.
const MANY_SHARD_SEEDS: u64 = 10_000_000;
/// Seeds from this one on are about nodes that take each start for one on a copy.
const BACKUP_SEEDS: u64 = 11_000_000;
/// The first seeds of each sort lack the latest kinds of faults, and so go on meaning what they meant.
const LEGACY_SEED_COUNT: u64 = 100;

/// Faults that make shards change their leader, or that lose what is on its way to it.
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

/// Faults that part a leader from its majority and leave it running.
const ISOLATION_FAULTS: [FaultKind; 3] = [FaultKind::Partition, FaultKind::OneWay, FaultKind::Hold];

/// Faults that give a shard another leader, in good order or not, and leave its queues' consumers on other nodes alone.
const LEADER_REPLACEMENT_FAULTS: [FaultKind; 6] = [
    FaultKind::PowerLoss,
    FaultKind::Kill,
    FaultKind::Stop,
    FaultKind::Partition,
    FaultKind::Hold,
    FaultKind::Move,
];

/// Everything that is drawn before a run begins.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// Nodes of the cluster.
    pub nodes: usize,
    /// Shards that it is founded with.
    pub shards: u16,
    /// Replicas that each queue is to have, if not as many as usual.
    pub replicas: Option<u32>,
    /// Least and greatest latency of a packet.
    pub latency: (Duration, Duration),
    /// How long a disk takes to sync.
    pub sync_delay: Duration,
    /// Workloads, one a client host.
    pub workloads: Vec<Workload>,
    /// Longest pause of a client between two things it does.
    pub think: Duration,
    /// Heartbeat that clients agree on, in seconds; 0: none.
    pub heartbeat_s: u16,
    /// How much of the shards' logs is kept.
    pub logs: ShardLogLimits,
    /// How much faster than the true time each node's clock runs.
    pub drifts: Vec<f64>,
    /// How likely a client cuts its connection in the middle of what it writes, at each write.
    pub disconnect_probability: f64,
    /// How clients take messages from queues: one of these each time.
    pub consume_modes: Vec<ConsumeMode>,
    /// How long consumers take over a message, in milliseconds: one of these each time. Slow ones have queues fill up.
    pub processing_times_ms: Vec<u64>,
    /// Everybody publishes to one queue and consumes from it.
    pub one_queue: bool,
    /// Kinds of faults of this run.
    pub kinds: Vec<FaultKind>,
    /// The faults, in the order of their beginnings.
    pub faults: Vec<Fault>,
    /// How long clients work while faults strike, from when the cluster stands.
    pub work: Duration,
    /// The oracle is told something false, to show that it finds out.
    pub sabotage: bool,
}

impl Options {
    /// How much more often than another rule `x-consumer-disconnected-timeout` is tried: most of its
    /// tries see no kill. Lower seeds go on meaning what they meant.
    pub(crate) fn lost_node_weight(&self) -> usize {
        match self.seed {
            seed if LONG_KILL_SEEDS.contains(&seed) => 100,
            LOST_NODE_SEEDS.. => 3,
            ..LOST_NODE_SEEDS => 0,
        }
    }

    /// How long a short run goes on once all is well again. Some rules of queues hold only in calm.
    pub(crate) fn time_after_recovery(&self) -> Option<Duration> {
        match self.seed {
            SETTINGS_SEEDS..VOTER_SEEDS => Some(Duration::from_secs(9)),
            SHORT_SEEDS.. => Some(Duration::from_secs(3)),
            ..SHORT_SEEDS => None,
        }
    }

    /// Whether nodes take each start for one on a copy of their data.
    pub(crate) fn awaits_all(&self) -> bool {
        self.seed >= BACKUP_SEEDS
    }

    /// Nodes that there may be: those that found the cluster, and one that may join.
    #[must_use]
    pub fn hosts(&self) -> usize {
        self.nodes + usize::from(self.kinds.contains(&FaultKind::Join))
    }
}

/// Name of a node, and of its host.
#[must_use]
pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

impl Options {
    /// The options of a seed. Faults strike for `work`, or for as long as the seed says.
    #[must_use]
    pub fn from_seed(seed: u64, work: Option<Duration>) -> Self {
        let options = match seed {
            // The faults that are drawn later would take a second node's disk.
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

    /// In a part of the runs bits rot, and in a part clocks leap.
    fn with_newer_faults(mut self) -> Self {
        if self.seed % QUEUE_SEEDS < LEGACY_SEED_COUNT {
            return self;
        }
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x1a7e57);
        let (corrupts, jumps) = (rng.random_bool(0.25), rng.random_bool(0.25));
        // A run takes the disk of one node at most.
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

    /// In a part of the runs somebody puts a backup of a node's disk back.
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

    /// Half of the clusters of five nodes have five replicas of each queue: what is on two of them
    /// may be lost and may be committed.
    fn with_more_replicas(mut self) -> Self {
        let mut rng = StdRng::seed_from_u64(self.seed ^ 0x5e7);
        if self.nodes == 5 && self.seed % QUEUE_SEEDS >= LEGACY_SEED_COUNT && rng.random_bool(0.5) {
            self.replicas = Some(5);
        }
        self
    }

    /// In a part of the runs all disks are very slow for a while.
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
            // Packets overtake each other within this: much more, and QUIC takes all the time for lost what is only late.
            latency_min + Duration::from_millis(*pick(&mut rng, &[1, 2, 5, 10])),
        );
        let mut kinds: Vec<FaultKind> = FaultKind::ALL
            .iter()
            .copied()
            .filter(|kind| !kind.is_drawn_later())
            .filter(|kind| rng.random_bool(0.35) && kind.fits(nodes))
            .collect();
        let mut faults = crate::faults::plan(&mut rng, &kinds, nodes, work);
        // Options added later draw from a generator of their own, so that seeds go on meaning what
        // they meant.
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
    /// A run that is all about replicated queues: few shards, many who publish and take, and faults close to each other that make leaders change.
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

    /// A run that is all about metadata: many changes at once, through leaders that lose their majority while they are proposed.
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

    /// A run whose leaders are parted from the others, one at a time and for long, while queues are full, and some consumers slow: what two that both take
    /// themselves for a shard's leader would deliver shows.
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
        // The queue fills up, and the consumers of one leader get ahead of the other's.
        options.processing_times_ms = vec![20, 200, 400];
        options.one_queue = true;
        options
    }

    /// A run with whatever there is, whose nodes begin as an older release and are upgraded one after the other.
    fn upgrade_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self::general_run(seed, work);
        let mut rng = StdRng::seed_from_u64(seed ^ 0x1e7e1);
        let (faults, nodes) = (&mut options.faults, options.nodes);
        crate::faults::plan_upgrades(&mut rng, faults, nodes, options.work);
        options.kinds.push(FaultKind::Upgrade);
        options
    }

    /// A run whose clients ask about queues in use, at another node than their consumers', while leaders come and go.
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

    /// A run whose clients try the rules of queues while leaders come and go.
    fn settings_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self {
            // A queue and its dead-letter queue are mostly led apart.
            shards: 3,
            workloads: vec![Workload::Rules; 8],
            ..Self::inspection_run(seed, Some(work.unwrap_or(Duration::from_secs(15))))
        };
        if LONG_KILL_SEEDS.contains(&seed) {
            options.use_sequential_faults(FaultKind::Kill);
        }
        options
    }

    /// A run whose one shard has five voters that are split again and again, so that entries which
    /// two of them have are overwritten on one, and committed all the same.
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

    /// A run whose nodes do not find entries of the metadata that they are to apply.
    fn missed_read_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self::metadata_run(seed, Some(work.unwrap_or(Duration::from_secs(14))));
        options.use_sequential_faults(FaultKind::MissedRead);
        options
    }

    /// A run without faults whose nodes lead more shards than the 128 operations that tokio lets a
    /// task do in a turn: one task sends the heartbeats of all.
    fn many_shard_run(seed: u64, work: Option<Duration>) -> Self {
        Self {
            shards: 450,
            think: Duration::from_millis(300),
            ..Self::bench(seed, work.unwrap_or(Duration::from_secs(3)))
        }
    }

    /// A short run about queues in which copies of one node's disk are put back, whatever else is
    /// going on, and however little they lack.
    fn backup_run(seed: u64, work: Option<Duration>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed ^ 0xc091e5);
        let mut options = Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(14))));
        options.think = Duration::from_millis(*pick(&mut rng, &[10, 30]));
        options.workloads.push(Workload::Topology);
        crate::faults::plan_restores(&mut rng, &mut options.faults, options.nodes, options.work);
        options.kinds.push(FaultKind::OlderDisk);
        options
    }

    /// The run's faults are of one kind, one at a time, and long.
    fn use_sequential_faults(&mut self, kind: FaultKind) {
        let mut rng = StdRng::seed_from_u64(self.seed);
        self.kinds = vec![kind];
        self.faults = crate::faults::plan_sequential(&mut rng, &self.kinds, self.nodes, self.work);
    }

    /// A short run with one client of a sort at most, few shards, and faults close to each other.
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
        // A client that does more in a moment shows little more, and takes the time of another run.
        options.think = Duration::from_millis(*pick(&mut rng, &[30, 100, 300]));
        options
    }

    /// The run that the simulator's speed is measured by: three nodes, 16 shards, no faults, and
    /// 200 messages a second through queues on all of them.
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

/// The one of a few plans with the most to bear.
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

/// Clocks of the nodes, and of one that may join.
fn drifts(rng: &mut StdRng, nodes: usize) -> Vec<f64> {
    let most = *pick(rng, &[0.0, 0.0, 0.001, 0.01]);
    let drift = |_| most * rng.random_range(0.0..1.0);
    (0..=nodes).map(drift).collect()
}

/// A third of the runs have acknowledgements only, as it excuses nothing; the others mix.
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

/// Between three and seven clients, of one to four sorts.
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

/// One of these.
pub(crate) fn pick<'a, T>(rng: &mut StdRng, from: &'a [T]) -> &'a T {
    &from[rng.random_range(0..from.len())]
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |names: &mut dyn Iterator<Item = String>| names.collect::<Vec<_>>().join("+");
        let workloads = names(&mut self.workloads.iter().map(|w| w.name().to_owned()));
        let kinds = match self.kinds.len() {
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
            write!(f, ", clocks apart by {:.2} %", drift * 100.0)?;
        }
        if self.disconnect_probability > 0.0 {
            write!(f, ", cuts of {}", self.disconnect_probability)?;
        }
        if self.consume_modes.contains(&ConsumeMode::NoAck) {
            write!(f, ", some need not acknowledge")?;
        }
        if self.consume_modes.contains(&ConsumeMode::Get) {
            write!(f, ", some get one by one")?;
        }
        write!(f, ", {workloads}, {kinds}")
    }
}
