//! One scan of a stream's entries, for a read or to find a timestamp.
//!
//! A replica plans a [`StreamRead`] from the index, and the queue worker performs it, on a
//! blocking thread unless all its entries are in memory. Entries may move or be removed in between.
//! The scan then ends early, and the reader's next request is planned from the new index.
//!
//! Encoded reads without a filter end at the same marks wherever they start. Readers that are near
//! each other therefore make reads with the same [`ReadKey`], whose results they can share.
//!
//! Cost: a read scans a few MiB at most, however few entries match its filter.

mod gap;

use crate::format::entry::record_at;
use crate::format::stored;
use crate::protocol::{QueueRequest, QueueRequestKind, QueueResponse};
use crate::replica::index::{Extent, ExtentLocation, QueueIndex};
use crate::replica::shard::ShardState;
use crate::stream::{
    EntryWriter, PackedEntries, ReadRequest, StreamBatch, StreamCursor, StreamIndex, StreamRequest,
    StreamResponse,
};
use bytes::Bytes;
use gap::Gap;
use std::ops::Range;
use warren_model::stream::{StreamEntry, StreamFilter, StreamPayload};
use warren_model::{QueueId, SessionId};

/// The largest batch that a reader can request.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// A read ends at the first block that starts this far after the start of its own.
const SCAN_BYTES: u64 = 2 << 20;
/// A shareable read ends at the first block that starts at or after a multiple of this size.
const ALIGNMENT_BYTES: u64 = 1 << 20;
/// Maximum extents per read, which bounds the work of planning it.
const EXTENTS_MAX: usize = 1024;
/// Maximum bytes of log entries per read. They may consist mostly of other queues' messages.
const LOG_BYTES_MAX: usize = 16 << 20;

/// The bounds of one read of stored values. The upper one keeps them in the CPU's cache.
const PIECE_BYTES_MIN: usize = 16 << 10;
const PIECE_BYTES_MAX: usize = 256 << 10;

/// The newest entries of a shard's log, which the queue worker keeps in memory.
pub trait RecentEntries {
    /// Returns the payload of an applied log entry, if it is recent enough to be cached.
    fn recent_entry(&self, index: u64) -> Option<&Bytes>;
}

/// The data of a shard on disk. The methods may block, and return `None` if the data cannot be read.
pub trait StreamStorage {
    /// Reads the payload of a log entry.
    fn entry(&mut self, index: u64) -> Option<Bytes>;

    /// Reads the values at the start of `positions`: at least one, and about `bytes_max` at most.
    fn values(
        &mut self,
        queue: QueueId,
        positions: Range<u64>,
        bytes_max: usize,
    ) -> Option<StoredValues>;
}

/// The stored values of consecutive positions.
#[derive(Debug)]
pub struct StoredValues {
    /// The concatenated values.
    pub bytes: Bytes,
    /// The size of each value.
    pub sizes: Vec<u32>,
}

impl From<Bytes> for StoredValues {
    fn from(value: Bytes) -> Self {
        Self {
            sizes: vec![value.len() as u32],
            bytes: value,
        }
    }
}

/// A planned scan, whose result is the response to a session's request.
#[derive(Debug)]
pub struct StreamRead {
    /// The requesting session.
    pub session: SessionId,
    /// The request's id.
    pub id: u64,
    queue: QueueId,
    parts: Vec<Part>,
    /// Entries that end at or before this offset are skipped.
    offset: u64,
    goal: Goal,
    /// The size that the batch will probably reach, or 0 if that is unknown.
    expected_bytes: usize,
    /// The result so far. Its `next` is the place of the scan.
    batch: StreamBatch,
    gap: Option<Gap>,
    /// The scan stops before a matching entry above this size.
    entry_bytes_max: u32,
    /// The size of that entry.
    large_entry: Option<u32>,
    is_encoded: bool,
    /// Whether the scan ends at an aligned mark, and holds no entry much larger than a block.
    is_aligned: bool,
}

/// Identifies the result of an encoded read without a filter. Such a result is a valid response to
/// every read that one replica plans with the same key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadKey {
    /// The stream.
    pub queue: QueueId,
    /// The requested size.
    pub bytes_max: usize,
    start: StreamCursor,
    offset: u64,
}

#[derive(Debug)]
enum Goal {
    Entries {
        bytes_max: usize,
        filter: Option<StreamFilter>,
    },
    /// The offset of the first entry with at least this timestamp.
    Timestamp(u64),
}

/// Consecutive positions with one location.
#[derive(Debug)]
struct Part {
    positions: Range<u64>,
    /// The first position of the extent.
    first: u64,
    location: ExtentLocation,
    arrived_ms: u64,
    /// The log entry, if it is in memory.
    cached: Option<Bytes>,
}

/// The state from which a scan is planned.
pub(crate) struct ReadSource<'a> {
    queue: QueueId,
    index: &'a QueueIndex,
    pub(crate) stream: &'a StreamIndex,
    recent: &'a dyn RecentEntries,
    pub(crate) term: u64,
}

impl<'a> ReadSource<'a> {
    /// Returns `None` if the queue is not a stream.
    pub(crate) fn new(
        queue: QueueId,
        state: &'a ShardState,
        recent: &'a dyn RecentEntries,
        term: u64,
    ) -> Option<Self> {
        let index = state.queue(queue)?;
        Some(Self {
            queue,
            index,
            stream: index.stream()?,
            recent,
            term,
        })
    }

    /// Whether the stream has a message for the read, and may deliver it.
    pub(crate) fn has_reached(&self, read: &ReadRequest) -> bool {
        read.offset.max(self.stream.first_offset()) < self.stream.next_offset()
            && !self.index.is_restoring()
    }

    /// Plans a read of an offset that the stream has reached.
    pub(crate) fn read(
        &self,
        to: (SessionId, u64),
        request: ReadRequest,
        entry_bytes_max: u32,
    ) -> StreamRead {
        let (stream, marks) = (self.stream, &self.stream.marks);
        let offset = request.offset.max(stream.first_offset());
        let mark = marks[stream.block_of(offset)];
        let is_closer = |at: &StreamCursor| (mark.at.offset..=offset).contains(&at.offset);
        let start = request.cursor.filter(is_closer).unwrap_or(mark.at);
        let first_mark_from = |bytes| marks.partition_point(|later| later.bytes < bytes);
        let aligned = first_mark_from((mark.bytes + 1).next_multiple_of(ALIGNMENT_BYTES));
        // Ending at the open block would split one append for a reader that is waiting for it.
        let is_aligned =
            request.is_encoded && request.filter.is_none() && aligned + 1 < marks.len();
        let end = match is_aligned {
            true => aligned,
            false => first_mark_from(mark.bytes + SCAN_BYTES),
        };
        let bytes_max = BATCH_BYTES_MAX.min(request.bytes_max as usize);
        let will_fill = request.filter.is_none() && end < marks.len();
        let goal = Goal::Entries {
            bytes_max,
            filter: request.filter,
        };
        let until = marks.get(end).unwrap_or(&stream.end).at.position;
        StreamRead {
            // The last entry exceeds the limit.
            expected_bytes: usize::from(will_fill) * (bytes_max + bytes_max / 16),
            entry_bytes_max,
            is_encoded: request.is_encoded,
            is_aligned: is_aligned && marks[end].bytes - mark.bytes <= SCAN_BYTES,
            ..self.plan(to, (start, until, EXTENTS_MAX), offset, goal)
        }
    }

    /// Plans the search for a timestamp that the stream has reached. One block holds the result.
    pub(crate) fn seek(&self, to: (SessionId, u64), time_ms: u64) -> StreamRead {
        let (stream, block) = (self.stream, self.stream.block_at(time_ms));
        let (start, until) = (stream.marks[block].at, stream.block_end(block).at.position);
        let goal = Goal::Timestamp(time_ms);
        self.plan(to, (start, until, usize::MAX), stream.first_offset(), goal)
    }

    fn plan(
        &self,
        (session, id): (SessionId, u64),
        (start, until, extents_max): (StreamCursor, u64, usize),
        offset: u64,
        goal: Goal,
    ) -> StreamRead {
        let gap = self.first_gap(start.position..until);
        let until = gap.as_ref().map_or(until, |gap| gap.positions.start);
        let extents = self.index.extents_from(start.position);
        let extents = extents.take_while(|extent| extent.first < until);
        let parts = extents.take(extents_max).map(|extent| {
            self.part(
                extent,
                extent.first.max(start.position)..extent.end().min(until),
            )
        });
        let mut batch = StreamBatch::default();
        (batch.next, batch.term) = (start, self.term);
        batch.end_offset = self.stream.next_offset();
        batch.last_chunk_offset = self.stream.last_chunk_offset();
        StreamRead {
            session,
            id,
            queue: self.queue,
            parts: parts.collect(),
            offset,
            goal,
            expected_bytes: 0,
            batch,
            gap,
            entry_bytes_max: u32::MAX,
            large_entry: None,
            is_encoded: false,
            is_aligned: false,
        }
    }

    fn part(&self, extent: &Extent, positions: Range<u64>) -> Part {
        Part {
            positions,
            first: extent.first,
            location: extent.location,
            arrived_ms: extent.summary.arrived_ms,
            cached: match extent.location {
                ExtentLocation::Entry { index, .. } => self.recent.recent_entry(index).cloned(),
                ExtentLocation::Stored => None,
            },
        }
    }
}

impl StreamRead {
    /// Plans a read on a replica that does not lead. Returns `None` unless the request reads an
    /// offset that the replica has applied.
    pub fn on_follower(
        request: &QueueRequest,
        state: &ShardState,
        recent: &dyn RecentEntries,
        term: u64,
    ) -> Option<Self> {
        let QueueRequestKind::Stream(operation) = &request.kind else {
            return None;
        };
        let (read, entry_bytes_max) = match &**operation {
            StreamRequest::Read(read) => (read, u32::MAX),
            StreamRequest::ReadWithin(read, entry_bytes_max) => (&**read, *entry_bytes_max),
            StreamRequest::Attach { .. }
            | StreamRequest::Detach { .. }
            | StreamRequest::SetOffset { .. }
            | StreamRequest::Truncate { .. }
            | StreamRequest::Query(_) => return None,
        };
        let source = ReadSource::new(request.queue, state, recent, term)?;
        source
            .has_reached(read)
            .then(|| source.read((request.session, request.id), read.clone(), entry_bytes_max))
    }

    /// Whether [`Self::perform`] may read from the disk.
    pub fn needs_disk(&self) -> bool {
        self.gap.is_some() || self.parts.iter().any(|part| part.cached.is_none())
    }

    /// Whether the reader has asked for [encoded](ReadRequest::is_encoded) entries.
    pub fn is_encoded(&self) -> bool {
        self.is_encoded
    }

    /// Returns the key of a read whose result other readers can use.
    pub fn key(&self) -> Option<ReadKey> {
        match self.goal {
            Goal::Entries {
                bytes_max,
                filter: None,
            } if self.is_encoded => Some(ReadKey {
                queue: self.queue,
                bytes_max,
                start: self.batch.next,
                offset: self.offset,
            }),
            Goal::Entries { .. } | Goal::Timestamp(_) => None,
        }
    }

    /// Returns the position at which the scan starts, if it has a [key](Self::key) and reads a few
    /// MiB of a backlog at most.
    pub fn backlog_position(&self) -> Option<u64> {
        self.is_aligned.then_some(self.batch.next.position)
    }

    /// Returns the response that consists of the result of an earlier read with the same key.
    pub fn respond_with(&self, next: StreamCursor, encoded: Bytes) -> QueueResponse {
        let mut batch = self.batch.clone();
        batch.next = next;
        batch.set_encoded(encoded);
        QueueResponse::Stream(Box::new(StreamResponse::Batch(batch)))
    }

    /// Performs the scan by calling `disk`, which may block. If it makes no progress, the response
    /// tells the session to retry.
    pub fn perform(self, disk: &mut dyn StreamStorage) -> QueueResponse {
        self.perform_with(disk, PackedEntries::default())
    }

    /// Like [`Self::perform`], but `out` encodes the entries.
    pub fn perform_with(
        mut self,
        disk: &mut dyn StreamStorage,
        mut out: impl EntryWriter,
    ) -> QueueResponse {
        let start = self.batch.next;
        out.reserve(self.expected_bytes);
        let response = match (self.scan(disk, &mut out), &self.goal) {
            (Some(offset), Goal::Timestamp(_)) => StreamResponse::Number(Some(offset)),
            (_, Goal::Entries { .. }) if self.batch.next != start => {
                out.finish(&mut self.batch);
                StreamResponse::Batch(self.batch)
            }
            (_, Goal::Timestamp(_) | Goal::Entries { .. }) => match self.explain_standstill(disk) {
                Some(response) => response,
                None => return QueueResponse::NotLeader,
            },
        };
        QueueResponse::Stream(Box::new(response))
    }

    /// Returns the response to a scan that could not pass its first entry, unless it should be retried.
    fn explain_standstill(self, disk: &mut dyn StreamStorage) -> Option<StreamResponse> {
        match self.large_entry {
            Some(bytes) => Some(StreamResponse::LargeEntry(bytes)),
            None => self.pass_gap(disk),
        }
    }

    /// Visits entries until the goal is reached, and returns the offset at which it was. Returns
    /// `None` at the end of the plan, or at an entry that cannot be read.
    fn scan(&mut self, disk: &mut dyn StreamStorage, out: &mut impl EntryWriter) -> Option<u64> {
        // Several extents can share a log entry.
        let (mut last_read, mut log_bytes) = (None::<(u64, Bytes)>, 0);
        for part in std::mem::take(&mut self.parts) {
            let ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            } = part.location
            else {
                let mut positions = part.positions;
                while !positions.is_empty() {
                    let bytes_max = self.piece_bytes(out.bytes());
                    let values = disk.values(self.queue, positions.clone(), bytes_max)?;
                    positions.start += values.sizes.len() as u64;
                    let mut rest = &values.bytes[..];
                    for size in values.sizes {
                        let (record, arrived_ms) = stored::split(rest.split_off(..size as usize)?);
                        if let Some(offset) = self.visit(record, arrived_ms, out) {
                            return Some(offset);
                        }
                    }
                }
                continue;
            };
            let reused = last_read.take().filter(|(last, _)| *last == index);
            let entry = match part.cached.or(reused.map(|(_, entry)| entry)) {
                Some(entry) => entry,
                None if log_bytes >= LOG_BYTES_MAX && matches!(self.goal, Goal::Entries { .. }) => {
                    return None;
                }
                None => disk.entry(index).inspect(|read| log_bytes += read.len())?,
            };
            for position in part.positions {
                let n = (position - part.first) as u32;
                let (start, len) = record_at(&entry, items_at, block_at, n)?;
                let record = &entry[start as usize..][..len as usize];
                if let Some(offset) = self.visit(record, part.arrived_ms, out) {
                    return Some(offset);
                }
            }
            last_read = Some((index, entry));
        }
        None
    }

    /// Returns how many stored bytes to read next.
    fn piece_bytes(&self, written: usize) -> usize {
        let missing = match self.goal {
            Goal::Entries {
                bytes_max,
                filter: None,
            } => bytes_max.saturating_sub(written),
            Goal::Entries { .. } | Goal::Timestamp(_) => usize::MAX,
        };
        missing.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX)
    }

    /// Moves past one entry, unless it is too large. Returns its offset if it ends the scan.
    #[inline(always)]
    fn visit(&mut self, record: &[u8], arrived_ms: u64, out: &mut impl EntryWriter) -> Option<u64> {
        let (at, payload) = (self.batch.next, StreamPayload::of(record));
        let time_ms = arrived_ms.max(at.time_ms);
        self.batch.next = StreamCursor {
            position: at.position + 1,
            offset: at.offset + payload.records(),
            time_ms,
        };
        let is_complete = match &self.goal {
            // A match before the first offset means that the stream's first message matches too.
            Goal::Timestamp(wanted_ms) => time_ms >= *wanted_ms,
            Goal::Entries { bytes_max, filter } => {
                let is_wanted = self.batch.next.offset > self.offset
                    && filter.as_ref().is_none_or(|f| matches(f, &payload));
                if is_wanted {
                    if record.len() > self.entry_bytes_max as usize {
                        (self.batch.next, self.large_entry) = (at, Some(record.len() as u32));
                        return Some(at.offset);
                    }
                    let entry = StreamEntry {
                        offset: at.offset,
                        timestamp_ms: time_ms,
                        payload,
                    };
                    out.push(&entry, record);
                }
                is_wanted && out.bytes() >= *bytes_max
            }
        };
        is_complete.then(|| at.offset.max(self.offset))
    }
}

fn matches(filter: &StreamFilter, payload: &StreamPayload<'_>) -> bool {
    payload
        .filter_value()
        .map_or(filter.match_unfiltered, |value| {
            let found = filter.values.binary_search_by(|other| other[..].cmp(value));
            found.is_ok()
        })
}
