//! The [`Storage`] trait, which gives access to one node's Raft logs and applied state, and its
//! statistics.

use std::sync::Arc;

use crate::{DiskBudget, LogStore, StateStore, StorageError};

/// One node's storage.
pub trait Storage: Send + Sync + 'static {
    /// The Raft logs.
    fn log(&self) -> Arc<dyn LogStore>;

    /// The applied state.
    fn state(&self) -> Arc<dyn StateStore>;

    /// The engine's statistics since it was opened.
    fn stats(&self) -> StorageStats;

    /// Returns the write failure that has stopped the engine, if any.
    fn failure(&self) -> Option<StorageError> {
        None
    }

    /// Returns the first known corruption that cannot be repaired in place, unlike
    /// [damaged log entries](LogStore::damage). Intact data can still be read and written.
    fn corruption(&self) -> Option<StorageError> {
        None
    }

    /// The disk budget, from which every writer reserves space before it writes.
    fn budget(&self) -> &DiskBudget;

    /// Waits for all pending writes, syncs, and releases the directory. Later calls fail with
    /// [`StorageError::Closed`].
    ///
    /// Closing is idempotent. It must not be called from a completion callback.
    fn close(&self) -> Result<(), StorageError>;
}

/// Counters of an engine since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct StorageStats {
    /// Log writes that have completed, successfully or not.
    pub log_calls: u64,
    /// Syncs performed for those writes. Under concurrency there are far fewer syncs than writes.
    pub log_syncs: u64,
    /// Entries appended.
    pub log_entries: u64,
    /// Total size of the appended entries' contents, in bytes.
    pub log_bytes: u64,
    /// Log reads that went to the disk because their first entry was not in the tail cache.
    pub log_reads_from_disk: u64,
    /// Atomic writes of the state.
    pub state_writes: u64,
}
