//! [`Options`]: the cluster, network, disks, workloads and faults of one run.
//!
//! `generator` draws them from a seed, and any seed can draw anything. A named [`Scenario`] instead
//! fixes some of them, to reach a case that the generator meets rarely. A seed supplies only
//! randomness, so it has a meaning only together with its commit.

mod draws;
mod generator;
mod scenarios;

pub use draws::hash;
pub(crate) use draws::{Draws, pick};
pub use scenarios::Scenario;

use crate::coverage::Subject;
use crate::faults::{Fault, FaultKind};
use crate::placement::PlacementChecks;
use crate::random_operator::{Operation, OperatorPlan, SCRUB_INTERVAL};
use crate::workloads::rules::Rule;
use crate::workloads::shovel::ShovelScenario;
use crate::workloads::tenants::SmallNodes;
use crate::workloads::{ConsumeMode, Workload, mqtt};
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;
use warren_model::FeatureLevel;
use warren_node::{PagingLimits, RingConfig, Settings, ShardLogLimits};
use warren_transport::RoundTripMax;

/// The most nodes that a run can have.
pub const HOSTS_MAX: usize = 6;

/// All parameters of a run, fixed before it starts.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// Initial number of nodes.
    pub(crate) nodes: usize,
    /// Number of shards that the cluster is bootstrapped with.
    pub shards: u16,
    /// The replica count of a quorum queue that is declared in every shard, if any.
    pub(crate) replicas: Option<u32>,
    /// The highest feature level that the initial nodes support.
    pub(crate) level: FeatureLevel,
    /// The settings of each host.
    pub(crate) machines: Vec<Machine>,
    /// The settings that all nodes share.
    pub(crate) tuning: Tuning,
    /// Set if the nodes have so little memory that a tenant can exhaust it.
    pub(crate) small_nodes: Option<SmallNodes>,
    /// Minimum and maximum packet latency.
    pub(crate) latency: (Duration, Duration),
    /// How long a disk takes to sync.
    pub(crate) sync_delay: Duration,
    /// One workload per client.
    pub(crate) workloads: Vec<Workload>,
    pub(crate) habits: ClientHabits,
    /// The fault schedule, ordered by start time.
    pub(crate) faults: Vec<Fault>,
    /// The plan of the random operator. Without one, only faults change the cluster.
    pub(crate) operator: Option<OperatorPlan>,
    /// The placement that the cluster must reach, if the run checks it.
    pub(crate) placement: Option<PlacementChecks>,
    /// Whether the run is a forced recovery, which has its own phases and clients.
    pub(crate) is_disaster: bool,
    /// How often the whole site is rolled back, before the scheduled faults.
    pub(crate) site_rollbacks: usize,
    /// Whether the disks are so busy that one election may outlast the time in which all must end.
    pub(crate) has_slow_elections: bool,
    /// Duration of the load and fault phase, measured from when the cluster has formed.
    pub(crate) work: Duration,
    /// How long clients continue once the cluster has recovered.
    pub(crate) time_after_recovery: Duration,
    /// The hours by which all wall clocks step under load, before the first fault.
    pub(crate) clock_step_hours: Option<i64>,
    /// Whether to give the oracle a false fact, to test that it reports a violation.
    pub sabotage: bool,
}

/// The settings that differ between hosts.
#[derive(Clone, Debug)]
pub(crate) struct Machine {
    /// The number of shard threads.
    pub(crate) threads: usize,
    /// The fraction by which its clock runs faster than simulated time.
    pub(crate) drift: f64,
    pub(crate) ring: RingConfig,
}

/// The values of the [`Settings`] with the same names.
#[derive(Clone, Debug)]
pub(crate) struct Tuning {
    pub(crate) logs: ShardLogLimits,
    pub(crate) snapshot_bytes_per_second: u64,
    pub(crate) evictable_bytes_max: u64,
    pub(crate) unreserved_bytes_max: u32,
    pub(crate) unread_bytes_max: u64,
    pub(crate) append_entries_max: u64,
    pub(crate) shared_body_bytes_min: usize,
    pub(crate) entry_records_max: usize,
    pub(crate) table_allowance_bytes: u64,
    /// The number of entries after which the metadata log is purged.
    pub(crate) metadata_snapshot_every: u64,
    pub(crate) paging: PagingLimits,
    pub(crate) grace_period: Duration,
    /// Whether each node keeps non-durable exchanges from a random one of its starts on.
    pub(crate) may_keep_exchanges: bool,
    pub(crate) retained_bytes_max: u64,
    pub(crate) restore_replicas_after: Option<Duration>,
    /// Whether nodes treat every start as a possible restore from backup, and so wait for all peers.
    pub(crate) awaits_all: bool,
}

/// How the clients of a run behave.
#[derive(Clone, Debug)]
pub(crate) struct ClientHabits {
    /// Maximum think time between two operations.
    pub(crate) think: Duration,
    /// How long the first consumers of the freeze workload stay frozen, if not briefly.
    pub(crate) first_freeze: Option<Duration>,
    /// AMQP heartbeat interval in seconds; 0 disables heartbeats.
    pub(crate) heartbeat_s: u16,
    /// Probability, per write, that a client drops its connection partway through the write.
    pub(crate) disconnect_probability: f64,
    /// Whether some clients vanish without closing their sockets.
    pub(crate) has_half_open_connections: bool,
    /// The modes from which a consumer picks for each connection.
    pub(crate) consume_modes: Vec<ConsumeMode>,
    /// The per-message processing times, in milliseconds, from which a consumer picks. Slow
    /// consumers let queues fill up.
    pub(crate) processing_times_ms: Vec<u64>,
    /// Whether all clients publish to and consume from a single queue.
    pub(crate) one_queue: bool,
    /// The probability that a connection uses AMQP 1.0 if its workload allows it.
    pub(crate) amqp10_share: f64,
    /// Whether the dead letter workload keeps its connection and a consumer through the faults.
    pub(crate) has_lasting_consumers: bool,
    /// The rules from which the `rules` workload picks.
    pub(crate) rules: Vec<Rule>,
    /// The difficulties that the clients' shovels meet, in turn.
    pub(crate) shovels: Vec<ShovelScenario>,
    /// The roles that the MQTT clients take in turn.
    pub(crate) mqtt_roles: Vec<mqtt::Role>,
}

impl Options {
    /// Returns whether the schedule has a fault of this kind.
    #[must_use]
    pub fn schedules(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Returns whether the initial cluster has the nodes and replicas for `subject`.
    #[must_use]
    pub fn suits(&self, subject: Subject) -> bool {
        let has_one_replica = self.machines.iter().any(|m| m.ring.replicas == Some(1));
        match subject {
            Subject::Fault(kind) => kind.fits(self.nodes) && !has_one_replica,
            // The shard must lose its majority while the metadata group keeps its own.
            Subject::Operation(Operation::LoseShard) => self.nodes > 2 && has_one_replica,
            Subject::Workload(_) | Subject::Operation(_) | Subject::Rule(_) | Subject::Case(_) => {
                true
            }
        }
    }

    /// Returns the options of the speed benchmark: three nodes with default settings, 16 shards, no
    /// faults, and 200 messages per second through queues on all nodes.
    #[must_use]
    pub fn bench(seed: u64, work: Duration) -> Self {
        use Workload::{Consume, Publish};
        let defaults = Settings::default();
        let machine = |threads| Machine {
            threads,
            drift: 0.0,
            ring: RingConfig {
                shards_per_node: Some(0),
                ..RingConfig::default()
            },
        };
        let threads: [usize; HOSTS_MAX] = [2, 3, 8, 1, 2, 3];
        Self {
            seed,
            nodes: 3,
            shards: 16,
            replicas: None,
            level: FeatureLevel::NEWEST,
            machines: threads.map(machine).to_vec(),
            tuning: Tuning {
                logs: log_limits(256 << 10, 1 << 20),
                snapshot_bytes_per_second: defaults.snapshot_bytes_per_second,
                evictable_bytes_max: defaults.evictable_bytes_max,
                unreserved_bytes_max: defaults.unreserved_bytes_max,
                unread_bytes_max: defaults.unread_bytes_max,
                append_entries_max: defaults.append_entries_max,
                shared_body_bytes_min: defaults.shared_body_bytes_min,
                entry_records_max: defaults.entry_records_max,
                table_allowance_bytes: defaults.table_allowance_bytes,
                metadata_snapshot_every: defaults.metadata_snapshot_every,
                paging: defaults.paging,
                grace_period: defaults.grace_period,
                may_keep_exchanges: false,
                retained_bytes_max: defaults.retained_bytes_max,
                restore_replicas_after: defaults.restore_replicas_after,
                awaits_all: false,
            },
            small_nodes: None,
            latency: (Duration::from_micros(500), Duration::from_millis(2)),
            sync_delay: Duration::from_millis(1),
            workloads: vec![Publish, Publish, Consume, Consume, Consume],
            habits: ClientHabits {
                // Each publisher sends 4.5 messages on average, and then pauses for 45 ms on average.
                think: Duration::from_millis(70),
                first_freeze: None,
                heartbeat_s: 10,
                disconnect_probability: 0.0,
                has_half_open_connections: false,
                consume_modes: vec![ConsumeMode::ManualAck],
                processing_times_ms: vec![0],
                one_queue: false,
                amqp10_share: 0.0,
                has_lasting_consumers: false,
                rules: Rule::weighted(),
                shovels: vec![ShovelScenario::Plain],
                mqtt_roles: mqtt::Role::ALL.to_vec(),
            },
            faults: Vec::new(),
            operator: None,
            placement: None,
            is_disaster: false,
            site_rollbacks: 0,
            has_slow_elections: false,
            work,
            time_after_recovery: Duration::MAX,
            clock_step_hours: None,
            sabotage: false,
        }
    }

    pub(crate) fn draws(&self) -> Draws {
        Draws(self.seed)
    }

    /// Returns the kinds of the scheduled and the triggered faults.
    pub(crate) fn fault_kinds(&self) -> BTreeSet<FaultKind> {
        let triggered = self.operator.iter().flat_map(|plan| &plan.triggered_faults);
        let all = self.faults.iter().chain(triggered);
        all.map(|fault| fault.kind).collect()
    }

    /// Returns the operations from which the random operator picks.
    pub(crate) fn operations(&self) -> &[Operation] {
        self.operator.as_ref().map_or(&[], |plan| &plan.operations)
    }

    /// Returns whether only a fault can change the members or move a replica.
    pub(crate) fn has_fixed_placement(&self) -> bool {
        let operates = |plan: &OperatorPlan| !plan.operations.is_empty() || plan.first.is_some();
        self.placement.is_none() && !self.operator.as_ref().is_some_and(operates)
    }

    /// Returns the scrub's interval, if the run damages data that only the scrub may find.
    pub(crate) fn scrub_interval(&self) -> Option<Duration> {
        self.operations()
            .contains(&Operation::ScatterDamage)
            .then_some(SCRUB_INTERVAL)
    }

    /// Returns the smallest round-trip setting that covers the run's latency.
    pub(crate) fn round_trip_max(&self) -> RoundTripMax {
        RoundTripMax::from_millis(2 * self.latency.0.as_millis() as u64).unwrap_or_default()
    }

    /// Returns the number of node hosts: the initial nodes, and those that may join.
    pub(crate) fn hosts(&self) -> usize {
        let joins = || {
            self.faults
                .iter()
                .any(|fault| fault.kind == FaultKind::Join)
        };
        let without_operator = || self.nodes + usize::from(joins());
        self.operator
            .as_ref()
            .map_or_else(without_operator, |plan| plan.hosts)
    }
}

fn log_limits(checkpoint_bytes: u64, log_bytes_max: u64) -> ShardLogLimits {
    ShardLogLimits {
        checkpoint_bytes,
        log_bytes_max,
    }
}

/// Returns the name of a node, which is also its host name.
#[must_use]
pub fn node_name(node: usize) -> String {
    format!("n{}", node + 1)
}

impl fmt::Display for Options {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |names: &mut dyn Iterator<Item = &str>| names.collect::<Vec<_>>().join("+");
        let (logs, habits) = (self.tuning.logs, &self.habits);
        write!(
            f,
            "{} node{} at level {}, {} shards of {} and {} KiB, packets {:?} to {:?}, syncs {:?}",
            self.nodes,
            if self.nodes == 1 { "" } else { "s" },
            self.level,
            self.shards,
            logs.checkpoint_bytes >> 10,
            logs.log_bytes_max >> 10,
            self.latency.0,
            self.latency.1,
            self.sync_delay
        )?;
        let default_replicas = self.machines[0].ring.replicas.map(u32::from);
        if let Some(replicas) = self.replicas.or(default_replicas) {
            write!(f, ", {replicas} replicas")?;
        }
        let drift = self.machines.iter().map(|m| m.drift).fold(0.0, f64::max);
        if drift > 0.0 {
            write!(f, ", clock drift up to {:.2} %", drift * 100.0)?;
        }
        if habits.disconnect_probability > 0.0 {
            let probability = habits.disconnect_probability;
            write!(f, ", disconnect probability {probability}")?;
        }
        let traits = [
            (self.machines[0].ring.profile.zone.is_some(), "zones"),
            (habits.has_half_open_connections, "half-open connections"),
            (
                habits.consume_modes.contains(&ConsumeMode::NoAck),
                "no-ack consumers",
            ),
            (
                habits.consume_modes.contains(&ConsumeMode::Get),
                "basic.get",
            ),
            (habits.amqp10_share > 0.0, "AMQP 1.0"),
            (
                self.tuning.paging.memory_bytes_max < u64::MAX,
                "early paging",
            ),
            (self.small_nodes.is_some(), "little memory"),
            (
                self.small_nodes.is_some_and(|nodes| nodes.have_small_disks),
                "small disks",
            ),
            (self.operator.is_some(), "an operator"),
            (self.site_rollbacks > 0, "rollbacks of the site"),
        ];
        for (_, name) in traits.iter().filter(|(is_present, _)| *is_present) {
            write!(f, ", with {name}")?;
        }
        let workloads = join(&mut self.workloads.iter().map(|workload| workload.name()));
        let kinds = join(&mut self.fault_kinds().into_iter().map(FaultKind::name));
        match self.faults.len() {
            _ if self.is_disaster => write!(f, ", {workloads}, a forced recovery"),
            _ if kinds.is_empty() => write!(f, ", {workloads}, no faults"),
            count => write!(f, ", {workloads}, {count} scheduled faults of {kinds}"),
        }
    }
}
