//! Configuration and error types of the shard groups.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use warren_memory::pools::REPLAY_READS;
use warren_model::{NodeId, ShardId};
use warren_storage::StorageError;
use warren_transport::{RoundTripMax, ShardThreads, Timing};

use crate::health::NodeHealth;
use crate::raft::blocking::BlockingPool;
use crate::raft::leadership::heartbeat_schedule::HeartbeatSchedule;
use crate::raft::leadership::lease_clock::LeaseClock;
use crate::raft::shared_bodies::BodyCache;

/// Settings shared by all shard groups on a node.
#[derive(Clone, Debug)]
pub struct ShardsConfig {
    /// This node's id.
    pub node: NodeId,
    /// Interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// How long after a leader's last message a follower refuses to vote for another node.
    pub lease: Duration,
    /// The longest time from the end of that lease until a follower stands for election.
    pub election_delay_max: Duration,
    /// The clock on which this node measures its own leases.
    pub lease_clock: LeaseClock,
    /// The longest round-trip time at which a leader keeps its lease.
    pub usable_round_trip: Duration,
    /// Time after which an append is resent. Leader failure is detected by heartbeats, not by this
    /// timeout.
    pub append_timeout: Duration,
    /// The most entries in one append.
    pub append_entries_max: u64,
    /// Time allowed for new replicas to catch up.
    pub catch_up_timeout: Duration,
    /// Rate limit for all snapshots that this node sends; 0 means unlimited.
    pub snapshot_bytes_per_second: u64,
    /// Where the groups run. With `None`, they run on the runtime that creates [`crate::Shards`].
    pub threads: Option<ShardThreads>,
    /// Where disk reads and checksums run.
    pub blocking: BlockingPool,
    /// The partial failures that the node has detected.
    pub health: Arc<NodeHealth>,
    /// Limits the shards that read committed entries from the disk at a time.
    pub replay_reads: Arc<Semaphore>,
    /// Where the node heartbeats are announced.
    pub schedule: Arc<HeartbeatSchedule>,
    /// The message bodies that several shards replicate.
    pub bodies: Arc<BodyCache>,
    /// Seed of all randomness. In production it is chosen at random at each start.
    pub seed: u64,
}

impl ShardsConfig {
    /// The default of `append_entries_max`.
    pub const APPEND_ENTRIES_MAX: u64 = 1024;

    /// Returns a configuration with default timings.
    #[must_use]
    pub fn new(node: NodeId, seed: u64) -> Self {
        let timing = Timing::default();
        Self {
            node,
            heartbeat: timing.shard_heartbeat,
            lease: timing.shard_lease,
            election_delay_max: timing.election_delay_max,
            usable_round_trip: timing.usable_round_trip,
            append_timeout: Timing::APPEND_TIMEOUT,
            append_entries_max: Self::APPEND_ENTRIES_MAX,
            catch_up_timeout: Duration::from_secs(600),
            snapshot_bytes_per_second: 0,
            threads: None,
            lease_clock: LeaseClock::SYSTEM,
            blocking: BlockingPool::Threads,
            health: Arc::default(),
            replay_reads: Arc::new(Semaphore::new(REPLAY_READS)),
            schedule: Arc::default(),
            bodies: Arc::default(),
            seed,
        }
    }

    /// Sets the timers for a network with this round-trip time.
    #[must_use]
    pub fn with_round_trip_max(self, round_trip_max: RoundTripMax) -> Self {
        let timing = Timing::new(round_trip_max);
        Self {
            heartbeat: timing.shard_heartbeat,
            lease: timing.shard_lease,
            election_delay_max: timing.election_delay_max,
            usable_round_trip: timing.usable_round_trip,
            ..self
        }
    }

    /// Records that a running node has sent no heartbeat for `silence`, which may delay elections.
    pub(super) fn record_silence(&self, silence: Duration) {
        let delay = &self.health.election_delay;
        delay.record_silence(silence, self.lease, self.election_delay_max);
    }

    /// Builds openraft's configuration for `shard`.
    pub(super) fn raft(&self, shard: ShardId) -> Result<openraft::Config, ShardOpenError> {
        let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let invalid = |reason: String| ShardOpenError::Raft { shard, reason };
        if self.heartbeat < Duration::from_millis(10) || self.lease < self.heartbeat * 3 {
            return Err(invalid(format!(
                "heartbeat {:?} and lease {:?}: the heartbeat must be at least 10 ms, and the lease at least three heartbeats",
                self.heartbeat, self.lease
            )));
        }
        let raft = openraft::Config {
            cluster_name: format!("shard {}", shard.0),
            // One task sends the heartbeats of all groups, so openraft's own are disabled. openraft
            // checks its election timers five times per `heartbeat_interval`, which is most of an
            // idle cluster's cost. The interval plus one such tick must be shorter than the minimum
            // election timeout.
            enable_heartbeat: false,
            enable_tick: false,
            // `ElectionGate` enables elections.
            enable_elect: false,
            heartbeat_interval: millis(self.lease * 2 / 5),
            // openraft's lease equals the maximum timeout. The timeout itself only paces the
            // retries, because `LeaderMonitor` decides when the first attempt is due.
            election_timeout_min: millis(self.lease / 2),
            election_timeout_max: millis(self.lease),
            enable_pre_vote: Some(true),
            // The log's read limit bounds the size of an append.
            max_payload_entries: self.append_entries_max,
            broadcast_submitted_on_append: Some(true),
            // A replica becomes leader only when it applies its own first entry of a term, so a
            // restarted leader must be re-elected.
            enable_leader_restore: Some(false),
            // A replica may have accepted a data rollback (see `DataGenerations::accept_loss`). The
            // leader then resends the lost entries.
            allow_log_reversion: Some(true),
            // The replica decides when to checkpoint and purge.
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: u64::MAX,
            // A removed leader transfers leadership like any other, in `ShardGroup::hand_over`.
            removed_leader_step_down: openraft::StepDownPolicy::Never,
            backoff: Some("20ms 50ms 100ms ...200ms".into()),
            ..openraft::Config::default()
        };
        raft.validate().map_err(|error| invalid(error.to_string()))
    }
}

/// Error returned when a shard's group cannot be opened on this node.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ShardOpenError {
    /// The storage failed.
    #[error("failed to open shard {shard}: {source}", shard = shard.0)]
    Storage {
        /// The shard.
        shard: ShardId,
        /// The storage's error.
        source: StorageError,
    },
    /// Stored data could not be decoded, or the state and the log are inconsistent.
    #[error(
        "failed to open shard {shard}: {reason}; keep the data directory: the node resyncs by itself if its peers have all data",
        shard = shard.0
    )]
    Malformed {
        /// The shard.
        shard: ShardId,
        /// The reason.
        reason: String,
    },
    /// An entry that the replica has yet to apply is unreadable.
    #[error(
        "failed to open shard {shard}: log entry {index} is damaged; the replica waits for an intact copy from another node",
        shard = shard.0
    )]
    DamagedEntry {
        /// The shard.
        shard: ShardId,
        /// The entry's index.
        index: u64,
    },
    /// The configuration is invalid, or openraft failed to start.
    #[error("failed to start the Raft group of shard {shard}: {reason}", shard = shard.0)]
    Raft {
        /// The shard.
        shard: ShardId,
        /// Human-readable reason.
        reason: String,
    },
    /// This node's shard groups have been shut down.
    #[error("this node is shutting down")]
    Stopped,
}

/// Error returned when a shard's replica set or leader cannot be changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The group is not running on this node.
    #[error("shard {shard} is not running on this node", shard = shard.0)]
    NotOpen {
        /// The shard.
        shard: ShardId,
    },
    /// Only the leader can change the group. Retry on `leader`.
    #[error("this node is not the leader of shard {shard}", shard = shard.0)]
    NotLeading {
        /// The shard.
        shard: ShardId,
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// The requested replica set is empty.
    #[error("shard {shard} must keep at least one replica", shard = shard.0)]
    NoReplicas {
        /// The shard.
        shard: ShardId,
    },
    /// Leadership can be transferred only to a voting replica.
    #[error("node {to} is not a voting replica of shard {shard}", shard = shard.0)]
    NotAReplica {
        /// The shard.
        shard: ShardId,
        /// The requested leader.
        to: NodeId,
    },
    /// The change did not complete in time. It may still complete; check the shard's status.
    #[error("shard {shard}: {operation} did not complete within {waited:?}", shard = shard.0)]
    TimedOut {
        /// The shard.
        shard: ShardId,
        /// The operation that did not complete.
        operation: &'static str,
        /// The timeout that elapsed.
        waited: Duration,
    },
    /// The change was cancelled or superseded by another.
    #[error("the replica change of shard {shard} was cancelled", shard = shard.0)]
    Cancelled {
        /// The shard.
        shard: ShardId,
    },
    /// The group refused the change, or stopped during it.
    #[error("shard {shard}: {reason}", shard = shard.0)]
    Refused {
        /// The shard.
        shard: ShardId,
        /// Human-readable reason.
        reason: String,
    },
}
