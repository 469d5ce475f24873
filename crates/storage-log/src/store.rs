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
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::MutexGuard;
use warren_storage::record::{self, Address};
use warren_storage::{LogBounds, LogEntry, LogStore, StorageError, StorageLocation, WriteCallback};

use crate::engine::{Counters, SharedLog};
use crate::index::{LogIndex, RecordLocation};
use crate::segments::SegmentFiles;
use crate::tail::TailCache;
use crate::writer::{Change, QueuedWrite};

/// Maximum size of one disk read. It is limited because each returned entry pins the buffer that it
/// was read into.
const RUN_BYTES_MAX: u64 = 1 << 20;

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
}

/// Records that are contiguous in a segment and can be fetched with one read.
struct ReadRun {
    file: Arc<File>,
    segment: u32,
    offset: u64,
    bytes: u64,
    /// The index of the first entry. `lengths` holds the size of each record.
    first: u64,
    lengths: Vec<u32>,
}

/// The remaining byte limit of a read. The first entry always fits.
struct ReadBudget {
    bytes: usize,
    started: bool,
}

impl ReadBudget {
    fn fits(&mut self, bytes: usize) -> bool {
        if self.started && bytes > self.bytes {
            // Reject all later entries too.
            self.bytes = 0;
            return false;
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        self.started = true;
        true
    }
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

    /// Adds the on-disk locations of the entries in `indexes` to `runs`, until the budget is
    /// exhausted.
    fn plan_reads(
        &self,
        state: &mut LogState,
        group: u64,
        indexes: std::ops::Range<u64>,
        budget: &mut ReadBudget,
        runs: &mut Vec<ReadRun>,
    ) -> Result<(), StorageError> {
        let LogState {
            index, segments, ..
        } = state;
        let mut locations = index.entries_from(group, indexes.start);
        for index in indexes {
            let Some(location) = locations.next().flatten() else {
                let entry_location = StorageLocation::LogEntry { group, index };
                let detail = "the entry is missing".to_owned();
                return Err(StorageError::Corrupt {
                    detail,
                    location: entry_location,
                });
            };
            if !budget.fits(contents_bytes(location)) {
                break;
            }
            match runs.last_mut().filter(|run| run.can_extend(location)) {
                Some(run) => run.add(location),
                None => {
                    let file = segments.get(&self.disk, location.segment)?;
                    runs.push(ReadRun::new(file, index, location));
                }
            }
        }
        Ok(())
    }
}

fn contents_bytes(location: RecordLocation) -> usize {
    (location.bytes as usize).saturating_sub(record::HEADER_BYTES)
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
        let mut budget = ReadBudget {
            bytes: bytes_max,
            started: false,
        };
        let (mut runs, mut next) = (Vec::new(), from);
        let cached = state.tails.first(group).unwrap_or(until).clamp(from, until);
        if cached > from {
            Counters::add(&self.counters.log_reads_from_disk, 1);
            self.plan_reads(&mut state, group, from..cached, &mut budget, &mut runs)
                .inspect_err(|error| self.corruption.record(error))?;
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
            run.read(self, group, &mut entries)
                .inspect_err(|error| self.corruption.record(error))?;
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
        let mut budget = ReadBudget {
            bytes: bytes_max,
            started: false,
        };
        let until = until.min(state.bounds(group).next());
        Some(Ok(state
            .tails
            .read(group, from, until, |bytes| budget.fits(bytes))))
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
        let file = state.segments.get(&self.disk, location.segment)?;
        drop(state);
        self.read_stored(&file, location)
            .and_then(|stored| record::decode(Address::Record { group, name }, stored))
            .inspect_err(|error| self.corruption.record(error))
            .map(Some)
    }
}

impl SharedLog {
    /// Reads an encoded record without verifying it.
    pub(crate) fn read_stored(
        &self,
        file: &File,
        location: RecordLocation,
    ) -> Result<Bytes, StorageError> {
        let mut stored = vec![0; location.bytes as usize];
        self.read_at(file, location.segment, location.offset, &mut stored)?;
        Ok(Bytes::from(stored))
    }

    fn read_at(
        &self,
        file: &File,
        segment: u32,
        offset: u64,
        bytes: &mut [u8],
    ) -> Result<(), StorageError> {
        match file.read_exact_at(bytes, offset) {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                Err(self.disk.corrupt(format!(
                    "segment {segment:08x} is too short to read {} bytes at offset {offset}",
                    bytes.len()
                )))
            }
            Err(error) => Err(self.disk.failed("read the log", &error)),
        }
    }
}

impl ReadRun {
    fn new(file: Arc<File>, first: u64, location: RecordLocation) -> ReadRun {
        let mut run = ReadRun {
            file,
            segment: location.segment,
            offset: location.offset,
            bytes: 0,
            first,
            lengths: Vec::new(),
        };
        run.add(location);
        run
    }

    /// Returns whether the record directly follows the run and fits within `RUN_BYTES_MAX`.
    fn can_extend(&self, location: RecordLocation) -> bool {
        self.segment == location.segment
            && self.offset + self.bytes == location.offset
            && self.bytes + u64::from(location.bytes) <= RUN_BYTES_MAX
    }

    fn add(&mut self, location: RecordLocation) {
        self.bytes += u64::from(location.bytes);
        self.lengths.push(location.bytes);
    }

    /// Returns the index after the run's last entry.
    fn next(&self) -> u64 {
        self.first + self.lengths.len() as u64
    }

    /// Reads the run with one allocation, which the entries share.
    fn read(
        &self,
        shared: &SharedLog,
        group: u64,
        entries: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let mut stored = vec![0; usize::try_from(self.bytes).unwrap_or(usize::MAX)];
        shared.read_at(&self.file, self.segment, self.offset, &mut stored)?;
        let mut stored = Bytes::from(stored);
        entries.reserve(self.lengths.len());
        for (index, bytes) in (self.first..).zip(&self.lengths) {
            let record = stored.split_to((*bytes as usize).min(stored.len()));
            let bytes = record::decode(Address::Entry { group, index }, record)?;
            entries.push(LogEntry { index, bytes });
        }
        Ok(())
    }
}
