//! Opens and closes the log, and defines the state that callers share with the writer thread.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;

use parking_lot::{Condvar, Mutex};
use warren_storage::{DiskBudget, FirstCorruption, LogStore, StorageError, StorageStats};

use crate::disk::LogDirectory;
use crate::recover::recover;
use crate::segments::SegmentFiles;
use crate::store::LogState;
use crate::watermark::SyncWatermark;
use crate::writer::LogWriter;
use crate::{LogSettings, measure_volume};

/// The Raft logs of a node, stored in one directory. Dropping this value closes the logs, so keep
/// it while they are in use.
pub struct LogFiles {
    shared: Arc<SharedLog>,
    writer: Mutex<Option<JoinHandle<()>>>,
}

/// The state that callers and the writer thread share.
pub(crate) struct SharedLog {
    pub(crate) state: Mutex<LogState>,
    /// Wakes the writer when a write is queued or the log is closing.
    pub(crate) work: Condvar,
    pub(crate) counters: Counters,
    pub(crate) disk: LogDirectory,
    /// The first loss of a segment or of a named record.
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
    /// Entries that were copied to a new segment in order to free their old one.
    pub(crate) entries_moved: AtomicU64,
}

impl Counters {
    pub(crate) fn add(counter: &AtomicU64, more: usize) {
        counter.fetch_add(more as u64, Ordering::Relaxed);
    }
}

impl LogFiles {
    /// Opens the directory, creating it if necessary. Only one process can have it open.
    pub fn open(path: &Path, settings: &LogSettings) -> Result<LogFiles, StorageError> {
        let dir = path.to_owned();
        Self::open_with_budget(
            path,
            settings,
            DiskBudget::new(move || measure_volume(&dir)),
        )
    }

    /// Like [`Self::open`], for logs that share their volume with the other writers of `budget`.
    pub fn open_with_budget(
        path: &Path,
        settings: &LogSettings,
        budget: DiskBudget,
    ) -> Result<LogFiles, StorageError> {
        let disk = LogDirectory::open(path, budget)?;
        let watermark = SyncWatermark::open(&disk)?;
        let mut recovered = recover(&disk, watermark.get(&disk)?)?;
        // Recovery has synced all frames. This write also allocates the watermark file's space
        // before the disk can fill up.
        watermark.set(&disk, recovered.last_number)?;
        let index = std::mem::take(&mut recovered.index);
        let missing = index.first_missing();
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
        if let Some((group, index)) = missing {
            // A segment was lost. The failed read records that now, while peers still have the
            // entries; a follower might otherwise never read them.
            drop(shared.read(group, index, index + 1, 1));
        }
        let writer = LogWriter::new(shared.clone(), watermark, recovered).start();
        let writer = writer.map_err(|error| StorageError::Io {
            path: path.to_owned(),
            operation: "start the log writer thread",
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

    /// Returns the log's statistics since it was opened. `state_writes` is always 0.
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

    /// Returns the number of entries that were moved to free their segments since the log was
    /// opened.
    #[must_use]
    pub fn entries_moved(&self) -> u64 {
        self.shared.counters.entries_moved.load(Ordering::Relaxed)
    }

    /// Requests a compaction pass, which frees sparse segments and unused spares in the background.
    /// Call this every few seconds: a pass skips segments that have changed since the previous one.
    pub fn compact(&self) {
        self.shared.state.lock().compaction_due = true;
        self.shared.work.notify_one();
    }

    /// Replaces the injected faults.
    #[cfg(test)]
    pub(crate) fn set_faults(&self, faults: crate::disk::Faults) {
        *self.shared.disk.faults.lock() = faults;
    }

    /// Returns the offset and bytes of each segment write since the directory was opened.
    #[cfg(test)]
    pub(crate) fn written(&self) -> Vec<(u64, Vec<u8>)> {
        self.shared.disk.written.lock().clone()
    }

    /// Refuses all further writes. Called when the state store that accompanies the log has failed.
    pub fn stop(&self, error: &StorageError) {
        self.shared.stop(error);
    }

    /// The failure that has stopped the log, if one has.
    #[must_use]
    pub fn stopped(&self) -> Option<StorageError> {
        let state = self.shared.state.lock();
        state.stopped.clone()
    }

    /// Returns the first loss of a segment or of a named record, if a read has detected any.
    #[must_use]
    pub fn corruption(&self) -> Option<StorageError> {
        self.shared.corruption.first()
    }

    /// Waits for all pending writes and releases the directory. Later calls fail with
    /// [`StorageError::Closed`].
    ///
    /// Closing is idempotent. It must not be called from a completion callback.
    pub fn close(&self) -> Result<(), StorageError> {
        let mut writer = self.writer.lock();
        let Some(thread) = writer.take() else {
            return Ok(());
        };
        self.shared.state.lock().closing = true;
        self.shared.work.notify_all();
        if thread.join().is_err() {
            self.shared.stop(&self.shared.writer_panicked());
        }
        self.shared.disk.unlock();
        self.stopped()
            .map_or(Ok(()), |cause| Err(cause.to_stopped()))
    }
}

impl SharedLog {
    /// Returns the error for a panic of the writer thread. A panic is a bug, and says nothing about
    /// the stored data.
    pub(crate) fn writer_panicked(&self) -> StorageError {
        StorageError::Io {
            path: self.disk.dir().to_owned(),
            operation: "write the log",
            detail: "the log writer thread panicked".to_owned(),
            remedy: "restart the node, and report the panic message as a bug",
        }
    }

    /// Records the first failure, after which all writes are refused.
    pub(crate) fn stop(&self, error: &StorageError) {
        let mut state = self.state.lock();
        if state.stopped.is_none() {
            tracing::error!(%error, "storage write failed; the Raft log rejects all further writes");
            state.stopped = Some(error.root().clone());
        }
    }
}

impl Drop for LogFiles {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "failed to close the Raft log cleanly");
        }
    }
}
