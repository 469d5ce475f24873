//! The log writer: a thread that turns queued writes into synced frames and runs their callbacks in
//! order.
//!
//! Each iteration takes up to `batch_bytes` of queued writes, writes and syncs them as one frame,
//! advances the sync watermark, applies the frame to the index, lets the tail cache evict its
//! entries, and runs the callbacks. Writes that arrive meanwhile make up the next batch. A slow disk
//! gets [smaller frames](pace).
//!
//! A frame that does not fit into the active segment starts a new segment. That first frame repeats
//! the bounds of all groups and all named records, so that no older segment is needed for them. It
//! also carries entries moved from segments with little live data. A segment without live entries
//! is kept as a spare or removed, once the frame that makes it obsolete is synced.

mod compaction;
mod pace;
mod zeroing;

use std::collections::VecDeque;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use bytes::Bytes;
use warren_storage::record::{self, Address};
use warren_storage::{DiskSpace, LogBounds, LogEntry, StorageError, WriteCallback};

use self::compaction::Compaction;
use self::pace::Pace;
use self::zeroing::Zeroing;
use crate::disk::FileKind;
use crate::engine::{Counters, SharedLog};
use crate::frame::{
    FRAME_HEADER_BYTES, FrameBuilder, FrameHeader, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use crate::index::RecordLocation;
use crate::recover::{ActiveSegment, RecoveredLog};
use crate::segment_index::SegmentIndex;
use crate::watermark::SyncWatermark;

/// A segment is compacted if its live data is at most the segment size divided by this number. That
/// amount also limits the data moved into a new segment, so at most an eighth is written twice.
const COMPACTION_DIVISOR: u64 = 8;
/// A new segment uses at most the free disk space divided by this number, unless its first frame
/// needs more.
const FREE_SPACE_DIVISOR: u64 = 8;
/// The size of a new log's first segment, which keeps an unused node small.
const FIRST_SEGMENT_BYTES: u64 = 4 << 20;
/// Upper bound in bytes for an item's overhead besides its contents, assuming a name of typical
/// length.
const ITEM_BYTES: usize = 64;

/// A log write that is waiting for the writer thread.
pub(crate) struct QueuedWrite {
    /// The write's sequence number, counted over all groups.
    pub(crate) number: u64,
    pub(crate) change: Change,
    /// The result to report unless the disk write fails.
    pub(crate) result: Result<(), StorageError>,
    pub(crate) done: WriteCallback,
}

/// The change that a write makes on disk.
pub(crate) enum Change {
    Append {
        group: u64,
        entries: Vec<LogEntry>,
        /// The total size of the entries' contents.
        bytes: usize,
    },
    /// Entries that replace damaged ones.
    Repair {
        group: u64,
        entries: Vec<LogEntry>,
    },
    Truncate {
        group: u64,
        last_kept: u64,
    },
    Purge {
        group: u64,
        through: u64,
    },
    Record {
        group: u64,
        name: &'static str,
        value: Bytes,
    },
    Nothing,
}

pub(crate) struct LogWriter {
    shared: Arc<SharedLog>,
    watermark: SyncWatermark,
    active: Option<ActiveSegment>,
    /// The number of the last synced frame.
    last_number: u64,
    spares: Vec<u32>,
    next_segment: u32,
    builder: FrameBuilder,
    compaction: Compaction,
    zeroing: Zeroing,
    pace: Pace,
}

impl LogWriter {
    /// Creates a writer that continues at the end of the recovered log.
    pub(crate) fn new(
        shared: Arc<SharedLog>,
        watermark: SyncWatermark,
        recovered: RecoveredLog,
    ) -> LogWriter {
        if let Some(active) = &recovered.active {
            let mut state = shared.state.lock();
            state.segments.add(active.header.segment, &active.file);
        }
        LogWriter {
            shared,
            watermark,
            active: recovered.active,
            last_number: recovered.last_number,
            spares: recovered.spares,
            next_segment: recovered.next_segment,
            builder: FrameBuilder::default(),
            compaction: Compaction::default(),
            zeroing: Zeroing::default(),
            pace: Pace::default(),
        }
    }

    /// Starts the thread. It ends once the log is closing and the queue is empty.
    pub(crate) fn start(mut self) -> std::io::Result<JoinHandle<()>> {
        std::thread::Builder::new()
            .name("warren-log-writer".to_owned())
            .spawn(move || self.run())
    }

    fn run(&mut self) {
        while let Some((calls, compaction_due)) =
            next_batch(&self.shared, &self.pace, self.compaction.is_running())
        {
            let last_number = self.last_number;
            let written = self.stop_on_failure(|writer| writer.write(&calls));
            Counters::add(&self.shared.counters.log_calls, calls.len());
            let removing = calls.iter().any(|call| call.change.removes());
            for call in calls {
                run_callback(call, &written);
            }
            // The log has recorded any failure, and no caller waits for this work.
            let _ = self.stop_on_failure(|writer| {
                // Without a new frame, the log may have stopped.
                if writer.last_number > last_number
                    && let Some(active) = &writer.active
                {
                    writer.zeroing.advance(active);
                }
                if removing && written.is_ok() {
                    writer.reclaim();
                }
                if compaction_due || writer.compaction.is_running() {
                    writer.compact(compaction_due)?;
                }
                Ok(())
            });
        }
        self.close();
    }

    /// Runs `step` and stops the log if it fails or panics. The thread survives a panic, so that
    /// the callbacks of all writes still run.
    fn stop_on_failure(
        &mut self,
        step: impl FnOnce(&mut LogWriter) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        catch_unwind(AssertUnwindSafe(|| step(self)))
            .unwrap_or_else(|_| Err(self.shared.writer_panicked()))
            .inspect_err(|error| self.shared.stop(error))
    }

    /// Starts a compaction pass if `begin` is true, and otherwise continues the current one.
    fn compact(&mut self, begin: bool) -> Result<(), StorageError> {
        if self.shared.state.lock().stopped.is_some() {
            self.compaction = Compaction::default();
            return Ok(());
        }
        if begin {
            self.begin_compaction()
        } else {
            self.continue_compaction()
        }
    }

    fn write(&mut self, calls: &VecDeque<QueuedWrite>) -> Result<(), StorageError> {
        let Some(last) = calls.back().map(|call| call.number) else {
            return Ok(());
        };
        let bytes: usize = calls.iter().map(|call| call.change.bytes()).sum();
        if bytes > 0 {
            // The log may have stopped since these writes were queued.
            if let Some(cause) = &self.shared.state.lock().stopped {
                return Err(cause.to_stopped());
            }
            self.write_and_commit(bytes, false, |builder| {
                calls.iter().for_each(|call| call.change.add_to(builder));
            })?;
        }
        let mut state = self.shared.state.lock();
        state.tails.set_written(last);
        for call in calls {
            if let Change::Repair { group, entries } = &call.change {
                for LogEntry { index, .. } in entries {
                    state.damaged.remove(*group, *index..index + 1);
                }
            }
        }
        Ok(())
    }

    /// Makes a frame durable and applies it to the index. `fill` adds at most `bytes` bytes to it.
    /// If `seal` is true, the frame starts a new segment even if it fits into the active one.
    fn write_and_commit(
        &mut self,
        bytes: usize,
        seal: bool,
        fill: impl FnOnce(&mut FrameBuilder),
    ) -> Result<(), StorageError> {
        let began = Instant::now();
        let (header, started_segment) = self.write_frame(bytes, seal, fill)?;
        self.pace
            .record_frame(header.frame_bytes(), began.elapsed());
        self.commit_frame(&header)?;
        self.last_number = header.number;
        self.zeroing.record_frame(header.frame_bytes());
        if started_segment {
            self.reclaim();
        }
        Ok(())
    }

    /// Whether the active segment has room for a frame with `bytes` bytes of items.
    fn fits(&self, bytes: usize) -> bool {
        let needed = (FRAME_HEADER_BYTES + bytes) as u64;
        self.active
            .as_ref()
            .is_some_and(|active| active.segment_index.end + needed <= active.bytes)
    }

    /// Writes and syncs one frame. Returns its header and whether it started a new segment.
    fn write_frame(
        &mut self,
        bytes: usize,
        seal: bool,
        fill: impl FnOnce(&mut FrameBuilder),
    ) -> Result<(FrameHeader, bool), StorageError> {
        let shared = self.shared.clone();
        let needed = (FRAME_HEADER_BYTES + bytes) as u64;
        self.builder.clear();
        let new_segment = match self.fits(bytes) && !seal {
            true => None,
            false => Some(self.begin_segment(needed)?),
        };
        fill(&mut self.builder);
        let Some(active) = new_segment.as_ref().or(self.active.as_ref()) else {
            return Err(shared.disk.corrupt("no segment is open".to_owned()));
        };
        let salt = active.header.salt;
        let header = self.builder.finish(self.last_number + 1, salt);
        Counters::add(&shared.counters.log_syncs, 1);
        let written = shared
            .disk
            .write(&active.file, &mut self.builder.slices())
            .and_then(|()| shared.disk.sync(&active.file))
            .and_then(|()| {
                shared
                    .disk
                    .check_present(active.header.segment, &active.file)
            })
            .and_then(|()| match new_segment {
                Some(_) => shared.disk.sync_dir(),
                None => Ok(()),
            });
        let started_segment = new_segment.is_some();
        match (written, new_segment) {
            (Ok(()), Some(new_segment)) => self.switch_segment(new_segment),
            (Ok(()), None) => {}
            (Err(error), Some(new_segment)) => {
                // Remove the new segment, or recovery could mistake it for one that has lost its
                // frames.
                let segment = new_segment.header.segment;
                if let Err(remove_error) = shared.disk.remove(FileKind::Segment, segment) {
                    tracing::error!(error = %remove_error, "failed to remove an unused log segment");
                }
                return Err(error);
            }
            (Err(error), None) => return Err(error),
        }
        Ok((header, started_segment))
    }

    /// Advances the sync watermark and applies the frame, which is now durable, to the indexes.
    fn commit_frame(&mut self, header: &FrameHeader) -> Result<(), StorageError> {
        let shared = &self.shared;
        self.watermark.set(&shared.disk, header.number)?;
        let Some(active) = &mut self.active else {
            return Ok(());
        };
        let table = self.builder.table();
        let body =
            active.segment_index.end + FRAME_HEADER_BYTES as u64 + u64::from(header.table_bytes);
        let applied = shared
            .state
            .lock()
            .index
            .apply(table, active.header.segment, body);
        active.segment_index.add(table, header.frame_bytes());
        applied.map_err(|_| shared.disk.corrupt("malformed frame table".to_owned()))
    }

    /// Creates a new segment and adds its preamble to the current frame.
    ///
    /// The segment is smaller when disk space is low, because freeing space first requires some,
    /// both here and in the state store.
    fn begin_segment(&mut self, needed: u64) -> Result<ActiveSegment, StorageError> {
        let free = self.shared.disk.free_bytes().unwrap_or(u64::MAX);
        let mut usual = self.shared.segment_bytes.min(free / FREE_SPACE_DIVISOR);
        if self.last_number == 0 {
            usual = usual.min(FIRST_SEGMENT_BYTES);
        }
        let moved = self.add_preamble(self.pace.limit().min(usual / COMPACTION_DIVISOR))?;
        let beginning = SEGMENT_HEADER_BYTES as u64 + needed + moved;
        let segment = self.next_segment;
        self.next_segment += 1;
        match self.create_or_remove_segment(segment, beginning.max(usual)) {
            // The released reserve may have room for a small segment.
            Err(StorageError::Full { .. }) => {
                let free = self.shared.disk.free_bytes().unwrap_or(u64::MAX);
                let smaller = usual.min(free / FREE_SPACE_DIVISOR);
                self.create_or_remove_segment(segment, beginning.max(smaller))
            }
            created => created,
        }
    }

    fn create_or_remove_segment(
        &mut self,
        segment: u32,
        bytes: u64,
    ) -> Result<ActiveSegment, StorageError> {
        let _reservation = self
            .shared
            .disk
            .budget
            .reserve_essential(DiskSpace::file(bytes));
        let created = self.create_segment(segment, bytes);
        if matches!(created, Err(StorageError::Full { .. })) {
            self.shared.disk.budget.report_full();
        }
        if created.is_err()
            && let Err(error) = self.shared.disk.remove(FileKind::Segment, segment)
        {
            tracing::error!(%error, "failed to remove an unused log segment");
        }
        created
    }

    fn create_segment(&mut self, segment: u32, bytes: u64) -> Result<ActiveSegment, StorageError> {
        let disk = &self.shared.disk;
        if let Some(spare) = self.spares.pop() {
            disk.rename(spare, FileKind::Spare, (segment, FileKind::Segment))?;
            // After a power loss, the old name could otherwise hold the new header, which recovery
            // would report as corruption.
            disk.sync_dir()?;
        }
        let file = disk.open_for_writing(segment)?;
        if disk.size(&file)? > bytes {
            // The spare is larger than needed, for example because it was created for a large
            // write.
            disk.truncate(&file, bytes)?;
        }
        disk.allocate(&file, bytes)?;
        let header = SegmentHeader {
            segment,
            previous: self
                .active
                .as_ref()
                .map_or(0, |active| active.header.segment),
            first_number: self.last_number + 1,
            salt: RandomState::new().build_hasher().finish(),
        };
        disk.write(&file, &mut [std::io::IoSlice::new(&header.encode())])?;
        Ok(ActiveSegment {
            segment_index: SegmentIndex::new(&header),
            header,
            file: Arc::new(file),
            bytes,
        })
    }

    /// Adds a new segment's preamble to the frame: the bounds of all groups, all named records, and
    /// up to `move_bytes_max` bytes of moved entries. Returns the approximate total size in bytes.
    fn add_preamble(&mut self, move_bytes_max: u64) -> Result<u64, StorageError> {
        let shared = self.shared.clone();
        let state = shared.state.lock();
        let bounds: Vec<(u64, LogBounds)> = state.index.groups().collect();
        let records = state.index.records();
        let records: Vec<(u64, String, RecordLocation)> = records
            .map(|(group, name, location)| (group, name.to_owned(), location))
            .collect();
        let active = self.active.as_ref().map(|active| active.header.segment);
        // Skip the segment that was active until now; its entries are too recent to be worth
        // moving.
        let moving = state
            .index
            .entries_to_move(move_bytes_max, move_bytes_max, |segment| {
                Some(segment) != active
            });
        drop(state);

        let mut bytes = 0;
        for (group, bounds) in bounds {
            self.builder
                .bounds(group, bounds.purged_through, bounds.last);
            bytes += ITEM_BYTES;
        }
        for (group, name, location) in records {
            // Copy the record verbatim, so that any corruption remains detectable.
            let stored = match shared.open_and_read(location) {
                // The file is short or missing. An empty record says so without stopping all groups.
                Err(lost @ StorageError::Corrupt { .. }) => {
                    shared.corruption.record(&lost);
                    Bytes::new()
                }
                // After an I/O error the record may be intact, so it must not be replaced.
                read => read?,
            };
            self.builder.stored_record(group, &name, &stored);
            bytes += ITEM_BYTES + name.len() + stored.len();
        }
        let mut after = None;
        for (group, index, location) in moving {
            // A damaged entry keeps its segment until it is repaired or purged.
            let Ok(stored) = shared.read_for_move((group, index), location) else {
                continue;
            };
            if after != Some((group, index)) {
                self.builder.rewritten(group, index);
                bytes += ITEM_BYTES;
            }
            after = Some((group, index + 1));
            self.builder.stored(&stored);
            bytes += 4 + stored.len();
            Counters::add(&shared.counters.entries_moved, 1);
        }
        Ok(bytes as u64)
    }

    /// Seals the active segment and switches to the new one, whose first frame is durable.
    fn switch_segment(&mut self, new_segment: ActiveSegment) {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        state
            .segments
            .add(new_segment.header.segment, &new_segment.file);
        state.index.add_segment(new_segment.header.segment);
        drop(state);
        if let Some(mut sealed) = self.active.replace(new_segment) {
            write_segment_index(shared, &mut sealed);
            // Release the preallocated space that will never be written.
            if let Err(error) = shared.disk.truncate(&sealed.file, sealed.segment_index.end) {
                tracing::warn!(%error, "failed to release the unused space of a sealed log segment");
            }
        }
    }

    /// Frees the segments without live entries. The frames that made them obsolete are already
    /// durable.
    fn reclaim(&mut self) {
        let active = self.active.as_ref().map(|active| active.header.segment);
        let shared = self.shared.clone();
        let mut state = shared.state.lock();
        let dead = state.index.dead_segments();
        let mut free = Vec::new();
        for segment in dead {
            if Some(segment) != active {
                state.index.remove_segment(segment);
                free.push((segment, state.segments.remove(segment)));
            }
        }
        drop(state);
        for (segment, has_readers) in free {
            let disk = &shared.disk;
            let reuse = !has_readers && self.spares.len() < shared.spare_segments;
            let freed = match reuse {
                true => disk.rename(segment, FileKind::Segment, (segment, FileKind::Spare)),
                false => disk.remove(FileKind::Segment, segment),
            };
            match freed {
                Ok(()) if reuse => self.spares.push(segment),
                Ok(()) => {}
                // Recovery finds the segment again after the next start, and the removal is
                // retried.
                Err(error) => {
                    tracing::warn!(%error, "failed to free a dead log segment; will retry after the next restart")
                }
            }
            if let Err(error) = disk.remove(FileKind::Index, segment) {
                tracing::warn!(%error, "failed to remove the index file of a dead log segment");
            }
        }
    }

    fn close(&mut self) {
        if let Some(active) = &mut self.active {
            write_segment_index(&self.shared, active);
        }
    }
}

/// Writes the segment index. A failure is only logged, since recovery can scan the frames instead.
fn write_segment_index(shared: &SharedLog, active: &mut ActiveSegment) {
    if let Err(error) = active.segment_index.write(&shared.disk, &active.header) {
        tracing::warn!(%error, "failed to write a log segment's index file; the next start will scan the segment instead");
    }
}

/// Waits for the next batch of writes, and returns it with whether a compaction pass is due. The
/// batch may be empty if there is compaction to do. Returns `None` once the log is closing and the
/// queue is empty.
fn next_batch(
    shared: &SharedLog,
    pace: &Pace,
    is_compacting: bool,
) -> Option<(VecDeque<QueuedWrite>, bool)> {
    let mut state = shared.state.lock();
    while state.queue.is_empty() {
        if state.closing {
            return None;
        }
        if is_compacting || state.compaction_due {
            break;
        }
        shared.work.wait(&mut state);
    }
    let (mut bytes, mut count) = (0usize, 0usize);
    for call in &state.queue {
        bytes = bytes.saturating_add(call.change.bytes());
        if count > 0 && (bytes > shared.batch_bytes || bytes as u64 > pace.limit()) {
            break;
        }
        count += 1;
    }
    let rest = state.queue.split_off(count);
    let batch = std::mem::replace(&mut state.queue, rest);
    Some((batch, std::mem::take(&mut state.compaction_due)))
}

fn run_callback(call: QueuedWrite, written: &Result<(), StorageError>) {
    let result = match call.change {
        Change::Nothing => call.result,
        Change::Append { .. }
        | Change::Repair { .. }
        | Change::Truncate { .. }
        | Change::Purge { .. }
        | Change::Record { .. } => written.clone().and(call.result),
    };
    let done = call.done;
    // A panic in one callback must not prevent the others from running.
    if catch_unwind(AssertUnwindSafe(move || done(result))).is_err() {
        tracing::error!("completion callback of a log write panicked");
    }
}

impl Change {
    /// Returns an upper bound for the change's size in a frame, or 0 if it needs no frame.
    fn bytes(&self) -> usize {
        match self {
            Change::Append { entries, bytes, .. } => {
                ITEM_BYTES + bytes + entries.len() * (record::HEADER_BYTES + 4)
            }
            Change::Repair { entries, .. } => {
                let sizes = entries.iter().map(|entry| ITEM_BYTES + entry.bytes.len());
                sizes.sum()
            }
            Change::Record { name, value, .. } => ITEM_BYTES + name.len() + value.len(),
            Change::Truncate { .. } | Change::Purge { .. } => ITEM_BYTES,
            Change::Nothing => 0,
        }
    }

    /// Returns whether the change can remove entries from a segment.
    fn removes(&self) -> bool {
        match self {
            Change::Repair { .. } | Change::Truncate { .. } | Change::Purge { .. } => true,
            Change::Append { .. } | Change::Record { .. } | Change::Nothing => false,
        }
    }

    fn add_to(&self, builder: &mut FrameBuilder) {
        match self {
            Change::Append { group, entries, .. } => {
                let group = *group;
                builder.append(group, entries.first().map_or(0, |entry| entry.index));
                for LogEntry { index, bytes } in entries {
                    let address = Address::Entry {
                        group,
                        index: *index,
                    };
                    builder.entry(address, bytes);
                }
            }
            Change::Repair { group, entries } => {
                for LogEntry { index, bytes } in entries {
                    let (group, index) = (*group, *index);
                    builder.rewritten(group, index);
                    builder.entry(Address::Entry { group, index }, bytes);
                }
            }
            Change::Truncate { group, last_kept } => builder.truncate(*group, *last_kept),
            Change::Purge { group, through } => builder.purge(*group, *through),
            Change::Record { group, name, value } => builder.record(*group, name, value),
            Change::Nothing => {}
        }
    }
}
