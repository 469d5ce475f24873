//! A storage wrapper that signals when any Raft group writes entries or votes, so that
//! `DataGenerations` knows when to start a new generation. It also reports corruption that only
//! the layers above the engine can detect.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use warren_storage::{
    DiskBudget, FirstCorruption, LogBounds, LogDamage, LogEntry, LogStore, ScrubPosition, Scrubbed,
    StateStore, Storage, StorageError, StorageStats, WriteCallback,
};

/// Signals changes that require the generations record to be rewritten.
#[derive(Default)]
pub(super) struct WriteSignal {
    /// Set when this node writes entries or votes.
    raft_write: AtomicBool,
    /// Set when a peer reports a later generation of its data.
    peer_generation: AtomicBool,
    notify: Notify,
}

impl WriteSignal {
    fn note_raft_write(&self) {
        // Called on every write but reset only twice per second, so try a cheap load first.
        if !self.raft_write.load(Ordering::Relaxed) && !self.raft_write.swap(true, Ordering::AcqRel)
        {
            self.notify.notify_one();
        }
    }

    /// Signals that a peer has reported a later generation.
    pub(super) fn note_peer_generation(&self) {
        self.peer_generation.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Waits for a change since the previous call returned. Returns true if this node wrote entries
    /// or votes.
    pub(super) async fn wait(&self) -> bool {
        loop {
            let raft_write = self.raft_write.swap(false, Ordering::AcqRel);
            if self.peer_generation.swap(false, Ordering::AcqRel) || raft_write {
                return raft_write;
            }
            self.notify.notified().await;
        }
    }
}

/// The storage wrapper that all groups write through.
pub(super) struct TrackedStorage {
    inner: Arc<dyn Storage>,
    log: Arc<TrackedLog>,
    pub(super) reported_corruption: FirstCorruption,
}

impl TrackedStorage {
    pub(super) fn new(inner: Arc<dyn Storage>, signal: Arc<WriteSignal>) -> Self {
        let log = Arc::new(TrackedLog {
            inner: inner.log(),
            signal,
        });
        Self {
            inner,
            log,
            reported_corruption: FirstCorruption::default(),
        }
    }
}

impl Storage for TrackedStorage {
    fn log(&self) -> Arc<dyn LogStore> {
        Arc::clone(&self.log) as Arc<dyn LogStore>
    }

    fn state(&self) -> Arc<dyn StateStore> {
        self.inner.state()
    }

    fn stats(&self) -> StorageStats {
        self.inner.stats()
    }

    fn failure(&self) -> Option<StorageError> {
        self.inner.failure()
    }

    fn corruption(&self) -> Option<StorageError> {
        self.reported_corruption
            .first()
            .or_else(|| self.inner.corruption())
    }

    fn budget(&self) -> &DiskBudget {
        self.inner.budget()
    }

    fn close(&self) -> Result<(), StorageError> {
        self.inner.close()
    }
}

struct TrackedLog {
    inner: Arc<dyn LogStore>,
    signal: Arc<WriteSignal>,
}

impl LogStore for TrackedLog {
    fn append(&self, group: u64, entries: Vec<LogEntry>, done: WriteCallback) {
        self.inner.append(group, entries, done);
        self.signal.note_raft_write();
    }

    fn truncate_after(&self, group: u64, last_kept: u64, done: WriteCallback) {
        self.inner.truncate_after(group, last_kept, done);
        self.signal.note_raft_write();
    }

    fn purge(&self, group: u64, through: u64, done: WriteCallback) {
        self.inner.purge(group, through, done);
    }

    fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.inner.read(group, from, until, bytes_max)
    }

    fn read_cached(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Option<Result<Vec<LogEntry>, StorageError>> {
        self.inner.read_cached(group, from, until, bytes_max)
    }

    fn damage(&self) -> Vec<LogDamage> {
        self.inner.damage()
    }

    fn repair(&self, damage: &LogDamage, entries: Vec<LogEntry>, done: WriteCallback) {
        self.inner.repair(damage, entries, done);
    }

    fn scrub(&self, from: ScrubPosition, bytes_max: usize) -> Result<Scrubbed, StorageError> {
        self.inner.scrub(from, bytes_max)
    }

    fn bounds(&self, group: u64) -> Result<LogBounds, StorageError> {
        self.inner.bounds(group)
    }

    fn entry_bytes(&self, group: u64) -> u64 {
        self.inner.entry_bytes(group)
    }

    fn put_record(&self, group: u64, name: &'static str, value: Bytes, done: WriteCallback) {
        self.inner.put_record(group, name, value, done);
        self.signal.note_raft_write();
    }

    fn get_record(&self, group: u64, name: &'static str) -> Result<Option<Bytes>, StorageError> {
        self.inner.get_record(group, name)
    }
}
