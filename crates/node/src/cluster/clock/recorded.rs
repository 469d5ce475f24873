//! [`RecordedTime`], the last time on which a majority agreed, which is kept across restarts.
//!
//! When all nodes start and their clocks disagree, it exposes a clock that is behind.
//!
//! Cost: one small log write per minute.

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
    fn encode(self) -> Vec<u8> {
        [self.time_ms, self.index].map(u64::to_be_bytes).concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (time_ms, index) = bytes.split_first_chunk()?;
        Some(Self {
            time_ms: u64::from_be_bytes(*time_ms),
            index: u64::from_be_bytes(index.try_into().ok()?),
        })
    }
}

/// This node's last [`TimeRecord`].
#[derive(Debug, Default)]
pub(crate) struct RecordedTime(Mutex<Option<TimeRecord>>);

impl RecordedTime {
    /// Reads the time that an earlier run has recorded.
    pub(crate) fn load(&self, log: &dyn LogStore) -> Result<(), StorageError> {
        let (group, name) = RECORD;
        let record = log.get_record(group, name)?;
        *self.0.lock() = record.and_then(|bytes| TimeRecord::decode(&bytes));
        Ok(())
    }

    pub(super) fn get(&self) -> Option<TimeRecord> {
        *self.0.lock()
    }

    /// Records an agreed time, unless it is close to the recorded one. Does not wait for the disk.
    pub(super) fn update(&self, log: &dyn LogStore, now: TimeRecord) {
        if (self.get()).is_none_or(|last| now.time_ms.abs_diff(last.time_ms) >= INTERVAL_MS) {
            *self.0.lock() = Some(now);
            let (group, name) = RECORD;
            // The storage records a failed write itself.
            log.put_record(group, name, now.encode().into(), Box::new(drop));
        }
    }
}
