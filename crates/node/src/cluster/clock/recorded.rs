//! [`RecordedTime`], the last time on which a majority agreed, which is kept across restarts.
//!
//! When all nodes start and their clocks disagree, it exposes a clock that is behind.
//!
//! Cost: one small log write per minute.

use bytes::Bytes;
use std::sync::atomic::{AtomicU64, Ordering};
use warren_storage::{LogStore, StorageError};

/// The log, that of the metadata group, and the name of the record.
const RECORD: (u64, &str) = (0, "time");
const INTERVAL_MS: u64 = 60_000;

/// A time in milliseconds since the Unix epoch, or 0 if none has been recorded.
#[derive(Debug, Default)]
pub(crate) struct RecordedTime(AtomicU64);

impl RecordedTime {
    /// Reads the time that an earlier run has recorded.
    pub(crate) fn load(&self, log: &dyn LogStore) -> Result<(), StorageError> {
        let (group, name) = RECORD;
        let record = log.get_record(group, name)?;
        let bytes = record.and_then(|record| record.as_ref().try_into().ok());
        (self.0).store(bytes.map_or(0, u64::from_be_bytes), Ordering::Relaxed);
        Ok(())
    }

    pub(super) fn get_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Records an agreed time, unless it is close to the recorded one. Does not wait for the disk.
    pub(super) fn update(&self, log: &dyn LogStore, now_ms: u64) {
        if now_ms.abs_diff(self.get_ms()) >= INTERVAL_MS {
            self.0.store(now_ms, Ordering::Relaxed);
            let ((group, name), value) = (RECORD, Bytes::copy_from_slice(&now_ms.to_be_bytes()));
            // The storage records a failed write itself.
            log.put_record(group, name, value, Box::new(drop));
        }
    }
}
