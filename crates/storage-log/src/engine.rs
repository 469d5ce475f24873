//! The open log: what its parts share, and how it is opened and closed.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};
use warren_storage::{FirstCorruption, LogStore, StorageError, StorageLocation, StorageStats};

use crate::LogSettings;
use crate::disk::LogDirectory;
use crate::mark::SyncWatermark;
use crate::recover::recover;
use crate::segments::SegmentFiles;
use crate::visible::LogState;
use crate::writer::LogWriter;

/// The Raft logs of a node in one folder. Keep it as long as its logs are in use: dropping it closes it.
pub struct LogFiles {
    shared: Arc<SharedLog>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// The state that callers and the writer thread share.
pub(crate) struct SharedLog {
    pub(crate) state: Mutex<LogState>,
    /// Wakes the writer: work has come, or the end.
    pub(crate) work: Condvar,
    pub(crate) counters: Counters,
    pub(crate) disk: LogDirectory,
    /// The first damage that a read has found.
    pub(crate) corruption: FirstCorruption,
    pub(crate) batch_bytes: usize,
    pub(crate) segment_bytes: u64,
    pub(crate) spare_segments: usize,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) log_calls: AtomicU64,
    pub(crate) log_syncs: AtomicU64,
    pub(crate) log_entries: AtomicU64,
    pub(crate) log_bytes: AtomicU64,
    pub(crate) log_reads_from_disk: AtomicU64,
    /// Entries written again to free the segments that they were in.
    pub(crate) entries_moved: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, more: usize) {
        counter.fetch_add(more as u64, Ordering::Relaxed);
    }
}

impl LogFiles {
    /// Opens the folder, and creates it if it is not there. Only one process can have it open.
    pub fn open(path: &Path, settings: &LogSettings) -> Result<LogFiles, StorageError> {
        let disk = LogDirectory::open(path)?;
        let watermark = SyncWatermark::open(&disk)?;
        let mut recovered = recover(&disk, watermark.get(&disk)?)?;
        // Now all of it is synced. It also gives the file its room before the disk may be full.
        watermark.set(&disk, recovered.last_number)?;
        let index = std::mem::take(&mut recovered.index);
        let segments = SegmentFiles::new(settings.open_segments);
        let shared = Arc::new(SharedLog {
            state: Mutex::new(LogState::new(index, segments, settings.tail_cache_bytes)),
            work: Condvar::new(),
            counters: Counters::default(),
            disk,
            corruption: FirstCorruption::default(),
            batch_bytes: settings.batch_bytes,
            segment_bytes: settings.segment_bytes,
            spare_segments: settings.spare_segments,
        });
        let writer = LogWriter::new(shared.clone(), watermark, recovered).start();
        let writer = writer.map_err(|error| StorageError::Io {
            path: path.to_owned(),
            operation: "start the thread of the log writer",
            detail: error.to_string(),
            remedy: "raise the limit on threads (ulimit -u)",
        })?;
        Ok(LogFiles {
            shared,
            writer: Mutex::new(Some(writer)),
        })
    }

    /// The logs.
    #[must_use]
    pub fn log(&self) -> Arc<dyn LogStore> {
        self.shared.clone()
    }

    /// The log's statistics since it was opened. They count no writes of state.
    #[must_use]
    pub fn stats(&self) -> StorageStats {
        let counters = &self.shared.counters;
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        StorageStats {
            log_calls: load(&counters.log_calls),
            log_syncs: load(&counters.log_syncs),
            log_entries: load(&counters.log_entries),
            log_bytes: load(&counters.log_bytes),
            log_reads_from_disk: load(&counters.log_reads_from_disk),
            state_writes: 0,
        }
    }

    /// Entries that were written again, to free the segments that they were in, since the log was opened.
    #[must_use]
    pub fn entries_moved(&self) -> u64 {
        self.shared.counters.entries_moved.load(Ordering::Relaxed)
    }

    /// Sets the operations that fail from now on.
    #[cfg(test)]
    pub(crate) fn set_faults(&self, faults: crate::disk::Faults) {
        *self.shared.disk.faults.lock() = faults;
    }

    /// The bytes written to segments since the folder was opened, with their offsets.
    #[cfg(test)]
    pub(crate) fn written(&self) -> Vec<(u64, Vec<u8>)> {
        self.shared.disk.written.lock().clone()
    }

    /// Refuses all writes from now on, because what the log is kept with has failed.
    pub fn stop(&self, error: &StorageError) {
        self.shared.stop(error);
    }

    /// The failure that has stopped the log, if one has.
    #[must_use]
    pub fn stopped(&self) -> Option<StorageError> {
        let state = self.shared.state.lock();
        state.stopped.clone()
    }

    /// The first damage that a read has found, if there was some.
    #[must_use]
    pub fn corruption(&self) -> Option<StorageError> {
        self.shared.corruption.first()
    }

    /// Waits until all calls are answered and releases the log; later calls report [`StorageError::Closed`]. Closing twice is
    /// allowed. Must not be called from a `done`.
    pub fn close(&self) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        let Some(thread) = writer.take() else {
            return Ok(());
        };
        self.shared.state.lock().closing = true;
        self.shared.work.notify_all();
        thread.join().map_err(|_| StorageError::Corrupt {
            detail: "the log writer panicked, see its message".to_owned(),
            location: StorageLocation::Files {
                path: self.shared.disk.dir().to_owned(),
            },
        })?;
        self.shared.disk.unlock();
        self.stopped()
            .map_or(Ok(()), |cause| Err(cause.to_stopped()))
    }
}

impl SharedLog {
    /// Remembers the first failure, which refuses all later writes.
    pub(crate) fn stop(&self, error: &StorageError) {
        let mut state = self.state.lock();
        if state.stopped.is_none() {
            tracing::error!(%error, "the log takes no more writes");
            state.stopped = Some(error.root().clone());
        }
    }
}

impl Drop for LogFiles {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "the log did not close cleanly");
        }
    }
}
