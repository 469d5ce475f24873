//! The `LogStore` implementation: queues writes for the writer thread and serves reads.
//!
//! A write updates the bounds, the tail cache, the named records and the queue under one lock, and
//! reaches the disk later. `bounds`, `tails` and `records` therefore reflect all writes that have
//! returned, while `index` reflects only synced writes.
//!
//! All entries before a group's cached tail are in the index. A read collects cached entries,
//! locations and file handles under the lock, and reads the files after releasing it. Those bytes
//! cannot change meanwhile: a segment is reused only after it has left the index and no reader
//! holds its file.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use parking_lot::MutexGuard;
use warren_storage::record::{self, Address};
use warren_storage::{
    DamagedEntries, LogBounds, LogDamage, LogEntry, LogStore, ScrubPosition, Scrubbed,
    StorageError, WriteCallback,
};

use crate::engine::{Counters, SharedLog};
use crate::index::LogIndex;
use crate::reads::{ReadBudget, ReadRun};
use crate::segments::SegmentFiles;
use crate::tail::TailCache;
use crate::writer::{Change, QueuedWrite};

/// The state that callers and the writer share under one lock.
pub(crate) struct LogState {
    pub(crate) bounds: BTreeMap<u64, LogBounds>,
    /// Named records written since the directory was opened, by group and name.
    records: BTreeMap<(u64, &'static str), Bytes>,
    pub(crate) tails: TailCache,
    pub(crate) index: LogIndex,
    pub(crate) segments: SegmentFiles,
    pub(crate) queue: VecDeque<QueuedWrite>,
    /// The number of the most recent write.
    last_number: u64,
    pub(crate) closing: bool,
    /// Whether a compaction pass has been requested.
    pub(crate) compaction_due: bool,
    /// The first failure of a write.
    pub(crate) stopped: Option<StorageError>,
    pub(crate) damaged: DamagedEntries,
}

impl LogState {
    pub(crate) fn new(
        index: LogIndex,
        segments: SegmentFiles,
        tail_cache_bytes: usize,
    ) -> LogState {
        LogState {
            bounds: index.groups().collect(),
            records: BTreeMap::new(),
            tails: TailCache::new(tail_cache_bytes),
            index,
            segments,
            queue: VecDeque::new(),
            last_number: 0,
            closing: false,
            compaction_due: false,
            stopped: None,
            damaged: DamagedEntries::default(),
        }
    }

    /// Records that reading an entry has failed with `error`.
    pub(crate) fn mark_damaged(&mut self, group: u64, index: u64, error: &StorageError) {
        // A record of a newer release is intact.
        if !matches!(error, StorageError::NewerFormat { .. }) {
            self.damaged.insert(group, index, self.bounds(group));
        }
    }

    fn bounds(&self, group: u64) -> LogBounds {
        self.bounds.get(&group).copied().unwrap_or_default()
    }
}

impl SharedLog {
    fn lock_if_open(&self) -> Result<MutexGuard<'_, LogState>, StorageError> {
        let state = self.state.lock();
        if state.closing {
            return Err(StorageError::Closed);
        }
        Ok(state)
    }

    /// Queues a write for the writer thread. `make` applies it to the in-memory state. A refused
    /// write is queued too, so that callbacks run in call order.
    fn enqueue(
        &self,
        done: WriteCallback,
        make: impl FnOnce(&mut LogState, u64) -> Result<Change, StorageError>,
    ) {
        let mut state = match self.lock_if_open() {
            Ok(state) => state,
            Err(error) => return done(Err(error)),
        };
        state.last_number += 1;
        let number = state.last_number;
        let (change, result) = match make(&mut state, number) {
            Ok(change) => (change, Ok(())),
            Err(refused) => (Change::Nothing, Err(refused)),
        };
        state.queue.push_back(QueuedWrite {
            number,
            change,
            result,
            done,
        });
        let first = state.queue.len() == 1;
        drop(state);
        if first {
            self.work.notify_one();
        }
    }

    /// Like `enqueue`, but refuses the write if the log has stopped.
    fn enqueue_write(
        &self,
        done: WriteCallback,
        make: impl FnOnce(&mut LogState, u64) -> Result<Change, StorageError>,
    ) {
        self.enqueue(done, |state, number| match &state.stopped {
            Some(cause) => Err(cause.to_stopped()),
            None => make(state, number),
        });
    }
}

impl LogStore for SharedLog {
    fn append(&self, group: u64, entries: Vec<LogEntry>, done: WriteCallback) {
        self.enqueue_write(done, |state, number| {
            let mut bounds = state.bounds(group);
            let mut bytes = 0;
            for (expected, entry) in (bounds.next()..).zip(&entries) {
                let index = entry.index;
                if index != expected {
                    return Err(StorageError::OutOfOrder {
                        group,
                        expected,
                        got: index,
                    });
                }
                record::check_size(Address::Entry { group, index }, &entry.bytes)?;
                bytes += entry.bytes.len();
            }
            let Some(last) = entries.last() else {
                return Ok(Change::Nothing);
            };
            bounds.last = last.index;
            state.bounds.insert(group, bounds);
            state.tails.append(number, group, &entries);
            Counters::add(&self.counters.log_entries, entries.len());
            Counters::add(&self.counters.log_bytes, bytes);
            Ok(Change::Append {
                group,
                entries,
                bytes,
            })
        });
    }

    fn truncate_after(&self, group: u64, last_kept: u64, done: WriteCallback) {
        self.enqueue_write(done, |state, _| {
            let mut bounds = state.bounds(group);
            let last_kept = last_kept.max(bounds.purged_through);
            if last_kept >= bounds.last {
                return Ok(Change::Nothing);
            }
            bounds.last = last_kept;
            state.bounds.insert(group, bounds);
            state.tails.truncate(group, last_kept);
            state.damaged.truncate(group, last_kept);
            Ok(Change::Truncate { group, last_kept })
        });
    }

    fn purge(&self, group: u64, through: u64, done: WriteCallback) {
        self.enqueue_write(done, |state, _| {
            let before = state.bounds(group);
            if through <= before.purged_through {
                return Ok(Change::Nothing);
            }
            let bounds = LogBounds {
                purged_through: through,
                last: before.last.max(through),
            };
            state.bounds.insert(group, bounds);
            state.tails.purge(group, through);
            state.damaged.remove(group, 0..through.saturating_add(1));
            Ok(Change::Purge { group, through })
        });
    }

    fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let mut state = self.lock_if_open()?;
        let bounds = state.bounds(group);
        let (from, until) = (from.max(bounds.first()), until.min(bounds.next()));
        if from >= until {
            return Ok(Vec::new());
        }
        let mut budget = ReadBudget::new(bytes_max);
        let (mut runs, mut next) = (Vec::new(), from);
        let cached = state.tails.first(group).unwrap_or(until).clamp(from, until);
        if cached > from {
            Counters::add(&self.counters.log_reads_from_disk, 1);
            self.plan_reads(&mut state, group, from..cached, &mut budget, &mut runs)?;
            next = runs.last().map_or(from, ReadRun::next);
        }
        let mut cached_entries = Vec::new();
        if next == cached {
            cached_entries = state
                .tails
                .read(group, next, until, |bytes| budget.fits(bytes));
        }
        drop(state);

        let mut entries = Vec::new();
        for run in runs {
            run.read(self, group, &mut entries)?;
        }
        if entries.is_empty() {
            return Ok(cached_entries);
        }
        entries.append(&mut cached_entries);
        Ok(entries)
    }

    fn read_cached(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Option<Result<Vec<LogEntry>, StorageError>> {
        let state = match self.lock_if_open() {
            Ok(state) => state,
            Err(error) => return Some(Err(error)),
        };
        if from < state.tails.first(group)? {
            return None;
        }
        let mut budget = ReadBudget::new(bytes_max);
        let until = until.min(state.bounds(group).next());
        Some(Ok(state
            .tails
            .read(group, from, until, |bytes| budget.fits(bytes))))
    }

    fn damage(&self) -> Vec<LogDamage> {
        self.state.lock().damaged.list()
    }

    fn repair(&self, damage: &LogDamage, entries: Vec<LogEntry>, done: WriteCallback) {
        self.enqueue_write(done, |state, _| {
            let (group, entries) = (damage.group, state.damaged.replacements(damage, entries));
            for LogEntry { index, bytes } in &entries {
                let index = *index;
                record::check_size(Address::Entry { group, index }, bytes)?;
            }
            Ok(match entries.is_empty() {
                true => Change::Nothing,
                false => Change::Repair { group, entries },
            })
        });
    }

    fn scrub(&self, from: ScrubPosition, bytes_max: usize) -> Result<Scrubbed, StorageError> {
        let mut state = self.lock_if_open()?;
        let next = state.index.groups().find_map(|(group, bounds)| {
            let skipped = if group == from.group { from.index } else { 0 };
            let indexes = bounds.first().max(skipped)..bounds.next();
            (group >= from.group && !indexes.is_empty()).then_some((group, indexes))
        });
        let Some((group, indexes)) = next else {
            return Ok(Scrubbed::default());
        };
        let (first, mut runs) = (indexes.start, Vec::new());
        let mut budget = ReadBudget::new(bytes_max);
        // Both steps record their failures.
        let planned = self.plan_reads(&mut state, group, indexes, &mut budget, &mut runs);
        drop(state);
        for run in &runs {
            drop(run.read(self, group, &mut Vec::new()));
        }
        let index = runs.last().map_or(first, ReadRun::next) + u64::from(planned.is_err());
        Ok(Scrubbed {
            next: Some(ScrubPosition { group, index }),
            bytes: runs.iter().map(ReadRun::bytes).sum(),
        })
    }

    fn bounds(&self, group: u64) -> Result<LogBounds, StorageError> {
        Ok(self.lock_if_open()?.bounds(group))
    }

    fn entry_bytes(&self, group: u64) -> u64 {
        self.state.lock().index.entry_bytes(group)
    }

    fn put_record(&self, group: u64, name: &'static str, value: Bytes, done: WriteCallback) {
        self.enqueue_write(done, |state, _| {
            record::check_size(Address::Record { group, name }, &value)?;
            state.records.insert((group, name), value.clone());
            Ok(Change::Record { group, name, value })
        });
    }

    fn get_record(&self, group: u64, name: &'static str) -> Result<Option<Bytes>, StorageError> {
        let mut state = self.lock_if_open()?;
        if let Some(value) = state.records.get(&(group, name)) {
            return Ok(Some(value.clone()));
        }
        let Some(location) = state.index.record(group, name) else {
            return Ok(None);
        };
        let file = state.segments.get(&self.disk, location.segment);
        drop(state);
        file.and_then(|file| self.read_stored(&file, location))
            .and_then(|stored| record::decode(Address::Record { group, name }, stored))
            .inspect_err(|error| self.corruption.record(error))
            .map(Some)
    }
}
