//! [`TimedStorage`], a wrapper that reports to the [`DiskMonitor`] every write and sync of any
//! storage engine, and the reads of message contents.
//!
//! Cost: two clock reads and two short locks per operation.

use super::disk::DiskMonitor;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use warren_storage::{
    ChunkId, ChunkStore, DiskBudget, LogBounds, LogDamage, LogEntry, LogStore, Scan, ScrubPosition,
    Scrubbed, Space, StateStore, Storage, StorageError, StorageStats, Write, WriteCallback,
};

/// A storage engine whose operations are timed.
pub(crate) struct TimedStorage {
    inner: Arc<dyn Storage>,
    log: Arc<Timed<dyn LogStore>>,
    state: Arc<Timed<dyn StateStore>>,
}

/// One of the engine's stores.
struct Timed<S: ?Sized> {
    inner: Arc<S>,
    monitor: Arc<DiskMonitor>,
}

impl TimedStorage {
    pub(crate) fn new(inner: Arc<dyn Storage>, monitor: Arc<DiskMonitor>) -> Self {
        Self {
            log: Arc::new(Timed {
                inner: inner.log(),
                monitor: monitor.clone(),
            }),
            state: Arc::new(Timed {
                inner: inner.state(),
                monitor,
            }),
            inner,
        }
    }
}

// A method with a default implementation would otherwise silently bypass the engine's.
#[deny(clippy::missing_trait_methods)]
impl Storage for TimedStorage {
    fn log(&self) -> Arc<dyn LogStore> {
        self.log.clone()
    }

    fn state(&self) -> Arc<dyn StateStore> {
        self.state.clone()
    }

    fn stats(&self) -> StorageStats {
        self.inner.stats()
    }

    fn failure(&self) -> Option<StorageError> {
        self.inner.failure()
    }

    fn corruption(&self) -> Option<StorageError> {
        self.inner.corruption()
    }

    fn budget(&self) -> &DiskBudget {
        self.inner.budget()
    }

    fn close(&self) -> Result<(), StorageError> {
        self.inner.close()
    }
}

impl Timed<dyn LogStore> {
    fn timed(&self, needs_sync: bool, done: WriteCallback) -> WriteCallback {
        let (sample, monitor) = (
            self.monitor.begin_log_write(needs_sync),
            self.monitor.clone(),
        );
        Box::new(move |result| {
            monitor.end_log_write(sample);
            done(result);
        })
    }
}

#[deny(clippy::missing_trait_methods)]
impl LogStore for Timed<dyn LogStore> {
    fn append(&self, group: u64, entries: Vec<LogEntry>, done: WriteCallback) {
        let done = self.timed(!entries.is_empty(), done);
        self.inner.append(group, entries, done);
    }

    fn truncate_after(&self, group: u64, last_kept: u64, done: WriteCallback) {
        self.inner
            .truncate_after(group, last_kept, self.timed(false, done));
    }

    fn purge(&self, group: u64, through: u64, done: WriteCallback) {
        self.inner.purge(group, through, self.timed(false, done));
    }

    fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.monitor
            .time(|| self.inner.read(group, from, until, bytes_max))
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
        self.inner.repair(damage, entries, self.timed(false, done));
    }

    fn scrub(&self, from: ScrubPosition, bytes_max: usize) -> Result<Scrubbed, StorageError> {
        self.monitor.time(|| self.inner.scrub(from, bytes_max))
    }

    fn bounds(&self, group: u64) -> Result<LogBounds, StorageError> {
        self.inner.bounds(group)
    }

    fn entry_bytes(&self, group: u64) -> u64 {
        self.inner.entry_bytes(group)
    }

    fn put_record(&self, group: u64, name: &'static str, value: Bytes, done: WriteCallback) {
        self.inner
            .put_record(group, name, value, self.timed(true, done));
    }

    fn get_record(&self, group: u64, name: &'static str) -> Result<Option<Bytes>, StorageError> {
        self.inner.get_record(group, name)
    }
}

#[deny(clippy::missing_trait_methods)]
impl StateStore for Timed<dyn StateStore> {
    fn write(&self, space: Space, batch: Vec<Write>) -> Result<(), StorageError> {
        self.monitor.time(|| self.inner.write(space, batch))
    }

    fn write_spaces(&self, batches: Vec<(Space, Vec<Write>)>) -> Result<(), StorageError> {
        self.monitor.time(|| self.inner.write_spaces(batches))
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.inner.get(space, key)
    }

    fn scan(&self, space: Space) -> Result<Scan, StorageError> {
        self.inner.scan(space)
    }

    fn scan_range(
        &self,
        space: Space,
        from: &[u8],
        until: Option<&[u8]>,
    ) -> Result<Scan, StorageError> {
        self.inner.scan_range(space, from, until)
    }

    fn prepare_scrub(&self) {
        self.inner.prepare_scrub();
    }

    fn request_flush(&self) {
        self.inner.request_flush();
    }

    fn sync(&self) -> Result<(), StorageError> {
        self.monitor.time(|| self.inner.sync())
    }
}

#[deny(clippy::missing_trait_methods)]
impl ChunkStore for Timed<dyn StateStore> {
    fn put_chunk(&self, id: ChunkId, contents: Bytes) -> Result<(), StorageError> {
        self.monitor.time(|| self.inner.put_chunk(id, contents))
    }

    fn read_chunk(&self, id: ChunkId, range: Range<u64>) -> Result<Option<Bytes>, StorageError> {
        self.monitor.time(|| self.inner.read_chunk(id, range))
    }

    fn remove_chunk(&self, id: ChunkId) -> Result<(), StorageError> {
        self.monitor.time(|| self.inner.remove_chunk(id))
    }

    fn list_chunks(&self, shard: u16) -> Result<Vec<ChunkId>, StorageError> {
        self.inner.list_chunks(shard)
    }

    fn keep_evidence(
        &self,
        name: &str,
        note: Bytes,
        chunk: Option<ChunkId>,
    ) -> Result<(), StorageError> {
        self.monitor
            .time(|| self.inner.keep_evidence(name, note, chunk))
    }

    fn evidence_notes(&self) -> Result<Vec<Bytes>, StorageError> {
        self.inner.evidence_notes()
    }
}
