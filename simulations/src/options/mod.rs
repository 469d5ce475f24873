//! Derives the options of a run from its seed: cluster, network, disks, workloads and faults.
//!
//! The seed's range selects a *family* of runs. The main one combines everything at random, and each
//! of the others targets one area, such as metadata or upgrades.
//! Within a family the simulator uses swarm testing: each run disables some workloads and fault
//! kinds, because a feature that is always on can hide bugs that appear only without it.
//!
//! Existing seeds must keep their meaning. Do not change the order or number of random draws; give
//! a new option its own generator.

mod amqp10;
mod draws;
mod exploration;
mod extra_faults;
mod families;
mod seeds;

pub(crate) use amqp10::{amqp10_share, has_lasting_consumers, has_link_operations};
pub(crate) use draws::pick;
pub use exploration::{Exploration, HOSTS_MAX};
pub use seeds::*;

use crate::faults::{Fault, FaultKind};
use crate::placement::PLACEMENT_SEEDS;
use crate::workloads::shovel::ShovelScenario;
use crate::workloads::{ConsumeMode, Workload};
use std::fmt;
use std::time::Duration;
use warren_model::FeatureLevel;
use warren_node::{Settings, ShardLogLimits};
use warren_transport::RoundTripMax;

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
    /// The parameters of the main family, if the run belongs to it.
    pub exploration: Option<Exploration>,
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

    /// Returns the weight of the scenario that deletes a queue with pending dead letters.
    pub(crate) fn deleted_source_weight(&self) -> usize {
        let is_supported = (self.exploration.as_ref())
            .is_some_and(|run| run.level >= FeatureLevel::DEAD_LETTER_SOURCES);
        match self.seed {
            seed if DELETED_SOURCE_SEEDS.contains(&seed) => 100,
            seed if EXPLORED_DELETED_SOURCE_SEEDS.contains(&seed) && is_supported => 4,
            _ => 0,
        }
    }

    /// Returns how long a short run continues once the cluster has recovered, or `None` for a
    /// full-length run. Queue settings need longer, because some of their guarantees hold only in
    /// steady state.
    pub(crate) fn time_after_recovery(&self) -> Option<Duration> {
        match self.seed {
            // A half-open connection keeps its messages until its heartbeats time out.
            _ if self.has_half_open_connections() => Some(Duration::from_secs(6)),
            SETTINGS_SEEDS..VOTER_SEEDS => Some(Duration::from_secs(9)),
            SHORT_SEEDS.. => Some(Duration::from_secs(3)),
            ..SHORT_SEEDS => None,
        }
    }

    /// Returns whether some clients vanish without closing their sockets.
    pub(crate) fn has_half_open_connections(&self) -> bool {
        (self.exploration.as_ref()).is_some_and(|run| run.has_half_open_connections)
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
        if let Some(exploration) = &self.exploration {
            return exploration.snapshot_bytes_per_second;
        }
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

    /// Returns the memory that idle stream readers may keep. With little, they read their batches
    /// again.
    pub(crate) fn evictable_bytes_max(&self) -> u64 {
        [0, 4 << 10, Settings::default().evictable_bytes_max][(self.seed % 3) as usize]
    }

    /// Returns the most entries in one append to a shard.
    pub(crate) fn append_entries_max(&self) -> u64 {
        let default = Settings::default().append_entries_max;
        (self.exploration.as_ref()).map_or(default, |run| run.append_entries_max)
    }

    /// Returns the smallest run of messages that shards share. Three in four runs of the main family
    /// share every message.
    pub(crate) fn shared_body_bytes_min(&self) -> usize {
        match self.exploration.is_some() && !self.seed.is_multiple_of(4) {
            true => 1,
            false => Settings::default().shared_body_bytes_min,
        }
    }

    /// Returns the fewest messages in flight with which publishes are held. In a third of the main
    /// family's runs, every connection counts as busy.
    pub(crate) fn coalescing_items_min(&self) -> usize {
        match self.exploration.is_some() && self.seed.is_multiple_of(3) {
            true => 0,
            false => Settings::default().coalescing_items_min,
        }
    }

    /// Returns the size of a stripe. A small one spreads even a run's light traffic over the thread
    /// links: with 1, each message takes another.
    pub(crate) fn stripe_bytes(&self) -> usize {
        let default = Settings::default().stripe_bytes;
        if !self.tests_striping() {
            return default;
        }
        [1, 1, 1, 1_500, default][(self.seed % 5) as usize]
    }

    fn tests_striping(&self) -> bool {
        EXPLORED_STRIPING_SEEDS.contains(&self.seed)
            || STRIPING_OFFSETS.contains(&(self.seed % QUEUE_SEEDS))
    }

    /// Returns the scenario of a client's shovel.
    pub(crate) fn shovel_scenario(&self, client: usize) -> ShovelScenario {
        match self.seed {
            seed if VARIED_SHOVEL_SEEDS.contains(&seed)
                || EXPLORED_SHOVEL_SEEDS.contains(&seed) =>
            {
                match seed % 3 {
                    0 => ShovelScenario::SharedConnection,
                    1 => ShovelScenario::Policymaker,
                    _ => ShovelScenario::FailingDestination,
                }
            }
            seed if KEPT_ROUTE_SEEDS.contains(&seed) && client == 1 => ShovelScenario::KeptRoute,
            seed if FULL_DESTINATION_SEEDS.contains(&seed) => ShovelScenario::FullDestination,
            seed if FAILING_DESTINATION_SEEDS.contains(&seed) && client == 1 => {
                ShovelScenario::StreamSource
            }
            seed if FAILING_DESTINATION_SEEDS.contains(&seed)
                || EXPLORED_FAILURE_SEEDS.contains(&seed) =>
            {
                ShovelScenario::FailingDestination
            }
            _ => ShovelScenario::Plain,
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

    /// Returns the number of node hosts: the initial nodes, and those that may join.
    #[must_use]
    pub fn hosts(&self) -> usize {
        let joining = usize::from(self.kinds.contains(&FaultKind::Join));
        (self.exploration.as_ref()).map_or(self.nodes + joining, |run| run.hosts)
    }
}

/// Returns the name of a node, which is also its host name.
#[must_use]
pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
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
        if amqp10_share(self.seed) > 0.0 {
            write!(f, ", with AMQP 1.0")?;
        }
        if let Some(run) = &self.exploration {
            let (replicas, zones, level) = (run.replicas, run.zones, run.level);
            write!(f, ", {replicas} replicas, {zones} zones, level {level}")?;
            let operations = names(&mut run.operations.iter().map(|o| format!("{o:?}")));
            write!(f, ", operations {operations}")?;
        }
        write!(f, ", {workloads}, {kinds}")
    }
}
