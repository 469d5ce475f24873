//! [`RecordedTime`], the last time on which a majority agreed, which is kept across restarts
//! together with the [`ClockSteps`].
//!
//! When all nodes start and their clocks disagree, it exposes a clock that is behind.
//!
//! Cost: one small log write per minute.

use super::steps::ClockSteps;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use warren_storage::{LogStore, StorageError};

/// The log, that of the metadata group, and the name of the record.
const RECORD: (u64, &str) = (0, "time");
const INTERVAL_MS: u64 = 60_000;

/// An agreed time. Field names are part of the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct TimeRecord {
    /// Milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
    /// The routing table's applied index at that time. It orders the records of different nodes,
    /// which their times cannot do after a correction of the clocks.
    pub(super) index: u64,
}

impl TimeRecord {
    fn encode(self, steps: &ClockSteps) -> Vec<u8> {
        let mut bytes = [self.time_ms, self.index].map(u64::to_be_bytes).concat();
        if !steps.is_empty() {
            bytes.extend(serde_json::to_vec(steps).unwrap_or_default());
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<(Self, ClockSteps)> {
        let (time_ms, rest) = bytes.split_first_chunk()?;
        let (index, steps) = rest.split_first_chunk()?;
        let record = Self {
            time_ms: u64::from_be_bytes(*time_ms),
            index: u64::from_be_bytes(*index),
        };
        match steps {
            [] => Some((record, ClockSteps::default())),
            _ => Some((record, serde_json::from_slice(steps).ok()?)),
        }
    }
}

/// This node's last [`TimeRecord`].
#[derive(Debug, Default)]
pub(super) struct RecordedTime(Mutex<Option<TimeRecord>>);

impl RecordedTime {
    /// Reads the time that an earlier run has recorded, and returns its steps.
    pub(super) fn load(&self, log: &dyn LogStore) -> Result<ClockSteps, StorageError> {
        let (group, name) = RECORD;
        let bytes = log.get_record(group, name)?;
        let (record, steps) = bytes.and_then(|bytes| TimeRecord::decode(&bytes)).unzip();
        *self.0.lock() = record;
        Ok(steps.unwrap_or_default())
    }

    pub(super) fn get(&self) -> Option<TimeRecord> {
        *self.0.lock()
    }

    /// Returns whether `now_ms` is far enough from the recorded time to replace it.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        self.get()
            .is_none_or(|last| now_ms.abs_diff(last.time_ms) >= INTERVAL_MS)
    }

    /// Records a time. Does not wait for the disk.
    pub(super) fn update(&self, log: &dyn LogStore, now: TimeRecord, steps: &ClockSteps) {
        *self.0.lock() = Some(now);
        let (group, name) = RECORD;
        // The storage records a failed write itself.
        log.put_record(group, name, now.encode(steps).into(), Box::new(drop));
    }
}
