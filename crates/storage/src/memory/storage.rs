//! Implements the storage traits for one simulated process's handle to a [`Disk`].

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::MutexGuard;

use super::disk::{DiskState, PendingWrite};
use super::logs::Change;
use super::{Completion, Disk, spaces};
use crate::record::{self, Address};
use crate::{
    ChunkId, ChunkStore, DiskBudget, FirstCorruption, LogBounds, LogDamage, LogEntry, LogStore,
    Scan, ScrubPosition, Scrubbed, Space, StateStore, Storage, StorageError, StorageLocation,
    StorageStats, Write, WriteCallback,
};

/// Only this many of the newest entries count as cached, so that simulations take both paths.
const CACHED_ENTRIES: u64 = 64;

/// A [`Disk`] opened by a simulated process. Clones refer to that one process.
///
/// Dropping it does not close the disk. The process ends with `close`, with a crash of the disk, or
/// when another process opens the disk.
#[derive(Clone)]
pub struct MemoryStorage {
    process: Arc<Process>,
}

struct Process {
    disk: Disk,
    epoch: u64,
    corruption: FirstCorruption,
    budget: DiskBudget,
}

impl MemoryStorage {
    pub(super) fn new(disk: Disk, epoch: u64) -> MemoryStorage {
        disk.remove_page_files();
        let measured = disk.clone();
        MemoryStorage {
            process: Arc::new(Process {
                budget: DiskBudget::new(move || measured.inner.lock().measure()),
                disk,
                epoch,
                corruption: FirstCorruption::default(),
            }),
        }
    }
}

impl Storage for MemoryStorage {
    fn log(&self) -> Arc<dyn LogStore> {
        self.process.clone()
    }

    fn state(&self) -> Arc<dyn StateStore> {
        self.process.clone()
    }

    fn stats(&self) -> StorageStats {
        self.process
            .lock_disk()
            .map_or_else(|_| StorageStats::default(), |inner| inner.stats)
    }

    fn failure(&self) -> Option<StorageError> {
        self.process.lock_disk().ok()?.stopped.clone()
    }

    fn corruption(&self) -> Option<StorageError> {
        self.process.corruption.first()
    }

    fn budget(&self) -> &DiskBudget {
        &self.process.budget
    }

    fn close(&self) -> Result<(), StorageError> {
        let Ok(mut inner) = self.process.lock_disk() else {
            return Ok(());
        };
        let waiting = inner.waiting.len();
        let completions = inner.sync_log(waiting);
        let synced = inner.sync_state();
        inner.closed = true;
        drop(inner);
        completions.run();
        synced
    }
}

impl Process {
    /// Locks the disk's state. Fails with `Closed` if this process has ended.
    fn lock_disk(&self) -> Result<MutexGuard<'_, DiskState>, StorageError> {
        let inner = self.disk.inner.lock();
        if inner.epoch != self.epoch || inner.closed {
            return Err(StorageError::Closed);
        }
        Ok(inner)
    }

    /// Submits a log write whose change `make` computes. `None` means no change, and an error
    /// refuses the write. In all cases the callback runs in call order.
    fn submit(
        &self,
        done: WriteCallback,
        make: impl FnOnce(&mut DiskState) -> Result<Option<Change>, StorageError>,
    ) {
        let mut inner = match self.lock_disk() {
            Ok(inner) => inner,
            Err(closed) => return done(Err(closed)),
        };
        let made = make(&mut inner).and_then(|change| {
            inner.check_write(change.as_ref().map_or(0, Change::bytes))?;
            Ok(change)
        });
        let (change, result) = match made {
            Ok(change) => (change, Ok(())),
            Err(refused) => (None, Err(refused)),
        };
        if let Some(change) = &change {
            inner.apply(change);
        }
        inner.waiting.push_back(PendingWrite {
            change,
            result,
            done,
        });
        match inner.completion {
            Completion::Inline => {
                let waiting = inner.waiting.len();
                let completions = inner.sync_log(waiting);
                drop(inner);
                completions.run();
            }
            Completion::Queued => {}
            Completion::Spawned(_) => {
                drop(inner);
                self.disk.spawn_sync();
            }
        }
    }
}

impl LogStore for Process {
    fn append(&self, group: u64, entries: Vec<LogEntry>, done: WriteCallback) {
        self.submit(done, |inner| {
            let first = inner.logs.bounds(group).next();
            let mut stored = Vec::with_capacity(entries.len());
            for (expected, entry) in (first..).zip(&entries) {
                if entry.index != expected {
                    return Err(StorageError::OutOfOrder {
                        group,
                        expected,
                        got: entry.index,
                    });
                }
                let address = Address::Entry {
                    group,
                    index: entry.index,
                };
                record::check_size(address, &entry.bytes)?;
                stored.push(record::encode(address, &entry.bytes));
            }
            if stored.is_empty() {
                return Ok(None);
            }
            inner.stats.log_entries += entries.len() as u64;
            inner.stats.log_bytes += entries
                .iter()
                .map(|entry| entry.bytes.len() as u64)
                .sum::<u64>();
            Ok(Some(Change::Append {
                group,
                first,
                stored,
            }))
        });
    }

    fn truncate_after(&self, group: u64, last_kept: u64, done: WriteCallback) {
        self.submit(done, |_| Ok(Some(Change::Truncate { group, last_kept })));
    }

    fn purge(&self, group: u64, through: u64, done: WriteCallback) {
        self.submit(done, |_| Ok(Some(Change::Purge { group, through })));
    }

    fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let mut inner = self.lock_disk()?;
        if inner.read_to_miss.take_if(|of| *of == group).is_some() {
            return Ok(Vec::new());
        }
        let bounds = inner.logs.bounds(group);
        let first = from.max(bounds.first());
        if first < until && bounds.last.saturating_sub(first) >= CACHED_ENTRIES {
            inner
                .check_read()
                .inspect_err(|_| inner.mark_damaged(group, first))?;
        }
        let read = inner.logs.read(group, from, until, bytes_max);
        if let Err(error) = &read
            && let StorageError::Corrupt {
                location: StorageLocation::LogEntry { index, .. },
                ..
            } = error
        {
            match inner.logs.entry(group, *index) {
                Some(_) => inner.mark_damaged(group, *index),
                None => self.corruption.record(error),
            }
        }
        read
    }

    fn read_cached(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Option<Result<Vec<LogEntry>, StorageError>> {
        let last = self.bounds(group).map_or(0, |bounds| bounds.last);
        (last.saturating_sub(from) < CACHED_ENTRIES)
            .then(|| self.read(group, from, until, bytes_max))
    }

    fn damage(&self) -> Vec<LogDamage> {
        self.lock_disk()
            .map_or_else(|_| Vec::new(), |inner| inner.damaged.list())
    }

    fn repair(&self, damage: &LogDamage, entries: Vec<LogEntry>, done: WriteCallback) {
        self.submit(done, |inner| {
            let (group, mut stored) = (damage.group, Vec::new());
            for LogEntry { index, bytes } in inner.damaged.replacements(damage, entries) {
                let address = Address::Entry { group, index };
                record::check_size(address, &bytes)?;
                stored.push((index, record::encode(address, &bytes)));
            }
            Ok((!stored.is_empty()).then_some(Change::Repair { group, stored }))
        });
    }

    fn scrub(&self, from: ScrubPosition, bytes_max: usize) -> Result<Scrubbed, StorageError> {
        let mut inner = self.lock_disk()?;
        let (mut scrubbed, mut damaged) = (Scrubbed::default(), Vec::new());
        for (group, index, stored) in inner.logs.entries_from(from) {
            let is_full = scrubbed.bytes >= bytes_max as u64;
            if scrubbed
                .next
                .is_some_and(|next| is_full || next.group != group)
            {
                break;
            }
            let decoded = record::decode(Address::Entry { group, index }, stored.clone());
            if decoded.is_err() {
                damaged.push((group, index));
            }
            scrubbed.bytes += stored.len() as u64;
            let index = index + 1;
            scrubbed.next = Some(ScrubPosition { group, index });
        }
        for (group, index) in damaged {
            inner.mark_damaged(group, index);
        }
        Ok(scrubbed)
    }

    fn bounds(&self, group: u64) -> Result<LogBounds, StorageError> {
        Ok(self.lock_disk()?.logs.bounds(group))
    }

    fn entry_bytes(&self, group: u64) -> u64 {
        self.lock_disk()
            .map_or(0, |inner| inner.logs.entry_bytes(group))
    }

    fn put_record(&self, group: u64, name: &'static str, value: Bytes, done: WriteCallback) {
        self.submit(done, |_| {
            let address = Address::Record { group, name };
            record::check_size(address, &value)?;
            Ok(Some(Change::Record {
                group,
                name,
                stored: record::encode(address, &value),
            }))
        });
    }

    fn get_record(&self, group: u64, name: &'static str) -> Result<Option<Bytes>, StorageError> {
        self.lock_disk()?
            .logs
            .record(group, name)
            .inspect_err(|error| self.corruption.record(error))
    }
}

impl StateStore for Process {
    fn write_spaces(&self, batches: Vec<(Space, Vec<Write>)>) -> Result<(), StorageError> {
        let mut inner = self.lock_disk()?;
        inner.check_write(spaces::bytes_of(&batches))?;
        inner.state.apply(&batches);
        inner.state_unsynced.push_back(batches);
        inner.stats.state_writes += 1;
        Ok(())
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.lock_disk()?.state.get(space, key))
    }

    fn scan_range(
        &self,
        space: Space,
        from: &[u8],
        until: Option<&[u8]>,
    ) -> Result<Scan, StorageError> {
        Ok(self.lock_disk()?.state.scan(space, from, until))
    }

    // Every read already comes from the simulated disk.
    fn prepare_scrub(&self) {}

    fn request_flush(&self) {}

    fn sync(&self) -> Result<(), StorageError> {
        self.lock_disk()?.sync_state()
    }
}

impl ChunkStore for Process {
    fn put_chunk(&self, id: ChunkId, contents: Bytes) -> Result<(), StorageError> {
        let mut inner = self.lock_disk()?;
        inner.check_room(contents.len() as u64)?;
        if !id.is_page_file() {
            inner.sync("sync a chunk")?;
        }
        inner.chunk_bytes += contents.len() as u64;
        inner.chunk_faults.remove(&id);
        let replaced = inner.chunks.insert(id, contents);
        inner.chunk_bytes -= replaced.map_or(0, |old| old.len() as u64);
        Ok(())
    }

    fn read_chunk(&self, id: ChunkId, range: Range<u64>) -> Result<Option<Bytes>, StorageError> {
        self.lock_disk()?.read_chunk(id, range)
    }

    fn remove_chunk(&self, id: ChunkId) -> Result<(), StorageError> {
        let mut inner = self.lock_disk()?;
        inner.chunk_faults.remove(&id);
        let removed = inner.chunks.remove(&id);
        inner.chunk_bytes -= removed.map_or(0, |old| old.len() as u64);
        Ok(())
    }

    fn list_chunks(&self, shard: u16) -> Result<Vec<ChunkId>, StorageError> {
        let inner = self.lock_disk()?;
        Ok(inner
            .chunks
            .keys()
            .filter(|id| id.shard == shard)
            .copied()
            .collect())
    }

    fn keep_evidence(
        &self,
        name: &str,
        note: Bytes,
        _: Option<ChunkId>,
    ) -> Result<(), StorageError> {
        self.lock_disk()?.evidence.insert(name.to_owned(), note);
        Ok(())
    }

    fn evidence_notes(&self) -> Result<Vec<Bytes>, StorageError> {
        Ok(self.lock_disk()?.evidence.values().cloned().collect())
    }
}
