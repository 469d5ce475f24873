//! The cluster's time, which clients see, and the [queue time](steps), which decides TTLs, delays and
//! stream retention.
//!
//! A node keeps the former as an offset from its monotonic clock, so a step of its wall clock alone
//! changes nothing. [`comparison`] reads the peers' clocks once per second, and [`agreement`]
//! decides from the readings whether the offset moves.
//!
//! Invariants:
//! - The time steps by more than [`TOLERANCE_MS`] only to a time that a majority of the members
//!   agrees on or has agreed on, or, if there never was one, to a peer's time or, during an
//!   upgrade, to the node's own wall clock.
//! - No message is dropped because of its age before the clock has *settled*, that is, before the
//!   starting node has compared it with those of its peers.
//!
//! Cost: [`ClusterClock::now_ms`] reads both clocks and takes a read lock.

mod agreement;
pub mod backups;
pub mod comparison;
mod recorded;
pub mod steps;

use agreement::{Estimate, TOLERANCE_MS};
use parking_lot::RwLock;
use recorded::{RecordedTime, TimeRecord};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use steps::{ClockSteps, shifted};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use warren_model::mutant;
use warren_storage::{LogStore, StorageError};

/// Limits times from peers and from the wall clock, so that sums of them cannot overflow.
const TIME_MAX_MS: u64 = 1 << 53;

/// This node's view of the cluster's time.
pub struct ClusterClock {
    wall_clock_ms: fn() -> u64,
    origin: Instant,
    estimate: RwLock<Estimate>,
    /// Locked before `estimate`, and held while that changes, so that a step is seen in both or neither.
    steps: RwLock<ClockSteps>,
    recorded: RecordedTime,
    settled: watch::Sender<bool>,
    wakeup: Notify,
}

/// How a node's wall clock compares with the cluster's time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClockStatus {
    /// Milliseconds by which the wall clock is ahead; negative if it is behind.
    pub offset_ms: i64,
    /// Whether the wall clocks of a majority agreed on the cluster's time at the last comparison.
    pub has_majority: bool,
}

impl ClockStatus {
    /// Returns whether the wall clock is too far from the cluster's time to be used.
    pub fn disagrees(&self) -> bool {
        self.offset_ms.unsigned_abs() > TOLERANCE_MS.unsigned_abs()
    }
}

/// A node's response to a request for its clocks. Field names are part of the wire format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClockReport {
    wall_ms: u64,
    cluster_ms: u64,
    is_settled: bool,
    /// The time since a majority last agreed with `cluster_ms`, if one ever has.
    confirmed_ago_ms: Option<u64>,
    /// The last agreed time that the node has recorded.
    #[serde(default)]
    recorded: Option<TimeRecord>,
    #[serde(default, skip_serializing_if = "ClockSteps::is_empty")]
    steps: ClockSteps,
}

impl ClusterClock {
    pub(crate) fn new(wall_clock_ms: fn() -> u64) -> Self {
        Self {
            wall_clock_ms,
            origin: Instant::now(),
            estimate: RwLock::new(Estimate::at_start(signed(wall_clock_ms()))),
            steps: RwLock::default(),
            recorded: RecordedTime::default(),
            settled: watch::Sender::new(false),
            wakeup: Notify::new(),
        }
    }

    /// Reads the time and the steps that an earlier run has recorded.
    pub fn load(&self, log: &dyn LogStore) -> Result<(), StorageError> {
        *self.steps.write() = self.recorded.load(log)?;
        Ok(())
    }

    /// Returns the queue time in milliseconds.
    pub fn queue_time_ms(&self) -> u64 {
        let steps = self.steps.read();
        shifted(self.now_ms(), -steps.total_ms())
    }

    pub fn steps(&self) -> ClockSteps {
        self.steps.read().clone()
    }

    /// Returns the cluster's time minus the queue time.
    pub fn stepped_ms(&self) -> i64 {
        self.steps.read().total_ms()
    }

    /// Returns the cluster's time in milliseconds since the Unix epoch.
    #[inline]
    pub fn now_ms(&self) -> u64 {
        self.read().1
    }

    /// Returns the wall clock's time and the cluster's time.
    fn read(&self) -> (u64, u64) {
        let wall_ms = (self.wall_clock_ms)().min(TIME_MAX_MS);
        if mutant!(WallClockTrusted) {
            return (wall_ms, wall_ms);
        }
        let monotonic_ms = self.monotonic_ms();
        let offset_ms = self
            .estimate
            .read()
            .current_offset_ms(signed(wall_ms) - monotonic_ms);
        // The queues take 0 for "no time".
        (wall_ms, (monotonic_ms + offset_ms).max(1).unsigned_abs())
    }

    fn monotonic_ms(&self) -> i64 {
        i64::try_from(self.origin.elapsed().as_millis()).unwrap_or(i64::MAX)
    }

    pub fn status(&self) -> ClockStatus {
        let (wall_ms, cluster_ms) = self.read();
        ClockStatus {
            offset_ms: signed(wall_ms) - signed(cluster_ms),
            has_majority: self.estimate.read().has_majority,
        }
    }

    pub fn report(&self) -> ClockReport {
        let steps = self.steps.read();
        let estimate = *self.estimate.read();
        let (wall_ms, cluster_ms) = self.read();
        let ago_ms = |at_ms: i64| (self.monotonic_ms() - at_ms).max(0).unsigned_abs();
        ClockReport {
            wall_ms,
            cluster_ms,
            is_settled: estimate.is_settled,
            confirmed_ago_ms: estimate.confirmed_at_ms.map(ago_ms),
            recorded: self.recorded.get(),
            steps: steps.clone(),
        }
    }

    /// Returns whether the clock has been compared with those of the peers since the node started.
    pub fn is_settled(&self) -> bool {
        *self.settled.borrow()
    }

    /// Waits until the clock has settled, but no longer than `timeout`.
    pub async fn wait_settled(&self, timeout: Duration) {
        self.compare_if_unsettled();
        let mut settled = self.settled.subscribe();
        // After the timeout, the caller continues with the best time that the node has.
        let _ = tokio::time::timeout(timeout, settled.wait_for(|is_settled| *is_settled)).await;
    }

    /// Starts the next comparison immediately, unless the clock has settled.
    pub fn compare_if_unsettled(&self) {
        if !self.is_settled() {
            self.wakeup.notify_one();
        }
    }
}

/// Returns the steps that a stopped node has recorded.
pub fn recorded_steps(log: &dyn LogStore) -> Result<ClockSteps, StorageError> {
    RecordedTime::default().load(log)
}

/// Makes a stopped node start with these steps.
pub fn record_steps(log: &dyn LogStore, steps: &ClockSteps) {
    let (time_ms, index) = (0, 0);
    RecordedTime::default().update(log, TimeRecord { time_ms, index }, steps);
}

fn signed(time_ms: u64) -> i64 {
    time_ms.min(TIME_MAX_MS).cast_signed()
}
