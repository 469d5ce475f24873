//! Configuration and error types of the metadata group.

use std::sync::Arc;
use std::time::Duration;

use warren_model::{Command, FeatureLevel, Incarnation, NodeId};
use warren_storage::StorageError;
use warren_transport::{PeerAddress, RoundTripMax, Timing};

use crate::health::NodeHealth;
use crate::raft::blocking::BlockingPool;
use crate::raft::entry::Malformed;
use crate::raft::leadership::heartbeat_schedule::HeartbeatSchedule;
use crate::raft::leadership::lease_clock::LeaseClock;

/// Configuration of this node's member of the metadata group.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id.
    pub node: NodeId,
    /// The incarnation of this process. Must be greater than all earlier ones, including those set
    /// by `renew_incarnation`.
    pub incarnation: Incarnation,
    /// This node's name, unique in the cluster.
    pub name: String,
    /// `host:port` at which peers reach this node's transport.
    pub address: String,
    /// `host:port` of the AMQP listener, for display.
    pub amqp: String,
    /// `host:port` of the HTTP listener, for display.
    pub http: String,
    /// The configured nodes, which may include this one. Used to discover the cluster, or to
    /// bootstrap it if none exists.
    pub seeds: Vec<PeerAddress>,
    /// Whether this node belonged to a cluster and lost its data. It then rejoins with a new id and
    /// never bootstraps.
    pub rejoins: bool,
    /// Whether the data may be a restored backup. The node then participates in Raft only after all
    /// other nodes have reported their Raft positions.
    pub may_be_restored: bool,
    /// Whether this node is fenced. It then neither stands for election nor gets a lease, even as the
    /// only voter.
    pub is_fenced: bool,
    /// Number of shards, if this node bootstraps the cluster.
    pub shards: u16,
    /// The highest feature level that this node supports. Lower than [`FeatureLevel::NEWEST`] only to
    /// emulate the previous release.
    pub max_level: FeatureLevel,
    /// Interval between the leader's heartbeats.
    pub heartbeat: Duration,
    /// Minimum and maximum time without a leader before a node starts an election.
    pub election_timeout: (Duration, Duration),
    /// How long a node may route after the leader last renewed its lease. An unresponsive node
    /// delays declares by up to this long.
    pub lease: Duration,
    /// The clock on which this node measures its own leases.
    pub lease_clock: LeaseClock,
    /// Time after a node's lease expires until the node is marked as silent.
    pub node_down_after: Duration,
    /// How long a node that stays in contact may lag behind the log until it is marked down.
    pub lag_max: Duration,
    /// How long a node may be silent, from its last contact, until it is marked down.
    pub grace_period: Duration,
    /// Whether non-durable exchanges survive a restart of all nodes. One node with this setting suffices.
    pub keep_non_durable_exchanges: bool,
    /// Number of entries after which a snapshot is taken and the log before it is purged.
    pub snapshot_every: u64,
    /// Number of entries kept before a snapshot, for nodes that lag slightly.
    pub log_kept: u64,
    /// An entry that may visit more records than this is applied to a clone of the table, on
    /// [`Self::blocking`].
    /// It is also the step size that this node, as the leader, sets for the sweep of large deletions.
    pub entry_records_max: usize,
    /// Where reads and writes of the storage run.
    pub blocking: BlockingPool,
    /// The partial failures that the node has detected.
    pub health: Arc<NodeHealth>,
    /// The node heartbeats of the shard groups, which this group's periodic work joins.
    pub schedule: Arc<HeartbeatSchedule>,
    /// Seed of all randomness. In production it is chosen at random at each start.
    pub seed: u64,
    /// Commands that the bootstrapping node proposes together with the cluster's identity.
    pub first_commands: Vec<Command>,
}

impl Config {
    /// The default of [`Self::entry_records_max`]. So many records take a few milliseconds.
    pub const ENTRY_RECORDS_MAX: usize = 2048;
    /// The default of [`Self::snapshot_every`].
    pub const SNAPSHOT_EVERY: u64 = 50_000;

    /// Returns a configuration with default timings and this node as the only seed.
    #[must_use]
    pub fn new(
        node: NodeId,
        incarnation: Incarnation,
        name: impl Into<String>,
        address: impl Into<String>,
        seed: u64,
    ) -> Self {
        let (name, address) = (name.into(), address.into());
        let timing = Timing::default();
        Self {
            node,
            incarnation,
            seeds: vec![PeerAddress {
                name: name.clone(),
                address: address.clone(),
            }],
            name,
            address,
            amqp: String::new(),
            http: String::new(),
            rejoins: false,
            may_be_restored: false,
            is_fenced: false,
            shards: 12,
            max_level: FeatureLevel::NEWEST,
            heartbeat: timing.metadata_heartbeat,
            election_timeout: timing.metadata_election,
            lease: timing.routing_lease,
            node_down_after: timing.node_down_after,
            lag_max: Timing::LAG_MAX,
            grace_period: Timing::GRACE_PERIOD,
            keep_non_durable_exchanges: false,
            snapshot_every: Self::SNAPSHOT_EVERY,
            log_kept: 5_000,
            entry_records_max: Self::ENTRY_RECORDS_MAX,
            lease_clock: LeaseClock::SYSTEM,
            blocking: BlockingPool::Threads,
            health: Arc::default(),
            schedule: Arc::default(),
            seed,
            first_commands: Vec::new(),
        }
    }

    /// Sets the timers for a network with this round-trip time.
    #[must_use]
    pub fn with_round_trip_max(self, round_trip_max: RoundTripMax) -> Self {
        let timing = Timing::new(round_trip_max);
        Self {
            heartbeat: timing.metadata_heartbeat,
            election_timeout: timing.metadata_election,
            lease: timing.routing_lease,
            node_down_after: timing.node_down_after,
            ..self
        }
    }

    /// Returns how long a node that is looking for a cluster waits for a peer's reply.
    pub(crate) fn probe_timeout(&self) -> Duration {
        self.heartbeat * 5
    }

    pub(crate) fn validate(&self) -> Result<(), OpenError> {
        let invalid = |reason: String| Err(OpenError::Config(reason));
        let (min_timeout, max_timeout) = self.election_timeout;
        if self.name.is_empty() {
            return invalid("the node name must not be empty".into());
        }
        if self.shards == 0 {
            return invalid("the number of shards must be at least 1".into());
        }
        if self.heartbeat < Duration::from_millis(10)
            || min_timeout < self.heartbeat * 3
            || max_timeout <= min_timeout
        {
            return invalid(format!(
                "heartbeat {:?} and election timeout {min_timeout:?} to {max_timeout:?}: the heartbeat must be at least 10 ms, the minimum timeout at least three heartbeats, and the maximum longer than the minimum",
                self.heartbeat
            ));
        }
        if self.lease < self.heartbeat * 4 {
            return invalid(format!(
                "a lease of {:?} is shorter than four heartbeats of {:?}",
                self.lease, self.heartbeat
            ));
        }
        Ok(())
    }

    /// Returns the sorted names of the configured nodes, including this one.
    pub(crate) fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self
            .seeds
            .iter()
            .map(|peer| peer.name.clone())
            .chain([self.name.clone()])
            .collect();
        names.sort();
        names.dedup();
        names
    }
}

/// Error returned when the metadata group cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The configuration is invalid.
    #[error("invalid metadata group configuration: {0}")]
    Config(String),
    /// The data belongs to another member.
    #[error(transparent)]
    WrongName(#[from] super::WrongName),
    /// The storage failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Stored data could not be decoded.
    #[error(
        "failed to read stored metadata: {0}; keep the data directory, and see \"Stored data is corrupt\" in the manual"
    )]
    Malformed(String),
    /// The stored routing table is inconsistent.
    #[error(
        "failed to read the stored routing table: {0}; keep the data directory, and see \"Stored data is corrupt\" in the manual"
    )]
    Table(String),
    /// openraft failed to start.
    #[error("failed to start the metadata group: {0}")]
    Raft(String),
}

impl From<Malformed> for OpenError {
    fn from(error: Malformed) -> Self {
        OpenError::Malformed(error.to_string())
    }
}

/// Why the metadata group refuses a link.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerRefusal {
    /// The peer runs on the data of another member.
    #[error(transparent)]
    WrongName(#[from] super::WrongName),
    /// The peer belongs to another cluster.
    #[error(
        "node '{peer}' belongs to cluster {theirs:032x}, but node '{node}' belongs to cluster {ours:032x}; wipe the data directory of the node that should join the other cluster"
    )]
    OtherCluster {
        /// The peer's name.
        peer: String,
        /// The peer's cluster.
        theirs: u128,
        /// This node's name.
        node: String,
        /// This node's cluster.
        ours: u128,
    },
    /// The peer does not support the cluster's feature level.
    #[error(
        "node '{peer}' runs a release that supports only feature level {supported}, but the cluster is at level {level}; upgrade it to the cluster's release"
    )]
    OldRelease {
        /// The peer's name.
        peer: String,
        /// The highest feature level that the peer supports.
        supported: FeatureLevel,
        /// The cluster's feature level.
        level: FeatureLevel,
    },
}

/// Error returned when a proposal is not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// No leader was reachable in time: the cluster has no quorum, or this node is partitioned from
    /// it. The change was not applied.
    #[error("no majority of the cluster could be reached within {waited:?}; nothing was changed")]
    NoQuorum {
        /// The timeout that elapsed.
        waited: Duration,
    },
    /// A leader may have received the proposal but did not respond in time. The change may or may
    /// not be applied.
    #[error("the cluster did not respond within {waited:?}; the change may or may not be applied")]
    TimedOut {
        /// The timeout that elapsed.
        waited: Duration,
    },
    /// The change will never be applied: it does not fit in an entry, or another process is running
    /// with this node's id.
    #[error("the change was refused: {reason}")]
    Refused {
        /// Human-readable reason.
        reason: String,
    },
    /// The command needs a higher feature level than the cluster has reached. Nothing was proposed.
    #[error(
        "this operation requires feature level {needed}, but the cluster is at level {level}: some nodes run an older release; upgrade them all"
    )]
    Level {
        /// The feature level that the command requires.
        needed: FeatureLevel,
        /// The cluster's feature level, according to this node's table.
        level: FeatureLevel,
    },
    /// The metadata group has stopped on this node.
    #[error("this node is shutting down")]
    Stopped,
}

impl ProposeError {
    /// Whether it is certain that the change was not applied and never will be.
    #[must_use]
    pub fn changed_nothing(&self) -> bool {
        match self {
            Self::Refused { .. } | Self::Level { .. } | Self::NoQuorum { .. } => true,
            Self::TimedOut { .. } | Self::Stopped => false,
        }
    }
}
