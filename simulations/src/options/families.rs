//! The families of runs. Each derives its options from the seed.

use super::Options;
use super::draws::{busiest_schedule, draw_consume_modes, drifts, pick, workloads};
use super::seeds::*;
use crate::faults::FaultKind;
use crate::placement::PlacementScenario;
use crate::workloads::{ConsumeMode, Workload};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use std::time::Duration;
use warren_node::ShardLogLimits;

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

impl Options {
    /// Derives the options from `seed`. `work` overrides the duration of the load and fault phase.
    #[must_use]
    pub fn from_seed(seed: u64, work: Option<Duration>) -> Self {
        Self::of_family(seed, work)
            .with_blocked_threads()
            .with_lagging_node()
    }

    fn of_family(seed: u64, work: Option<Duration>) -> Self {
        if EXPLORATION_SEEDS.contains(&seed) {
            return Self::exploration_run(seed, work);
        }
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
            _ if POWER_LOSS_SEEDS.contains(&seed) => return Self::power_loss_run(seed, work),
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

    pub(super) fn general_run(seed: u64, work: Option<Duration>) -> Self {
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
            exploration: None,
            sabotage: false,
        }
    }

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
            exploration: None,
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

    /// A run whose clients test deduplication and history replay, or message groups, while leaders change.
    fn message_key_run(seed: u64, work: Option<Duration>) -> Self {
        Self {
            workloads: match MESSAGE_GROUP_SEEDS.contains(&seed) {
                true => vec![Workload::MessageGroups; 4],
                false => vec![Workload::Deduplicate, Workload::History, Workload::History],
            },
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

    /// A run in which the only node loses power while it syncs. No replica can hide a confirm that
    /// was sent too early.
    fn power_loss_run(seed: u64, work: Option<Duration>) -> Self {
        let mut options = Self {
            nodes: 1,
            sync_delay: Duration::from_millis(40),
            workloads: vec![Workload::Publish, Workload::Consume],
            think: Duration::from_millis(20),
            consume_modes: vec![ConsumeMode::ManualAck],
            processing_times_ms: vec![50],
            ..Self::queue_run(seed, Some(work.unwrap_or(Duration::from_secs(16))))
        };
        options.use_sequential_faults(FaultKind::PowerLoss);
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
        distinct.extend(super::amqp10::extra_workloads(seed));
        if SHORT_AMQP10_SEEDS.contains(&seed) && !distinct.contains(&Workload::Publish) {
            distinct.push(Workload::DeadLetter);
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
            exploration: None,
            sabotage: false,
        }
    }
}
