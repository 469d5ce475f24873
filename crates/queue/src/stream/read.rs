//! One scan of a stream's entries, for a read or to find a timestamp.
//!
//! The leader plans a [`StreamRead`] from the index, and the queue worker performs it, on a
//! blocking thread unless all its entries are in memory. Entries may move or be removed in between.
//! The scan then ends early, and the reader's next request is planned from the new index.
//!
//! Cost: a read scans a few MiB at most, however few entries match its filter.

use super::{ReadRequest, StreamBatch, StreamCursor, StreamIndex, StreamResponse};
use crate::format::entry::record_at;
use crate::format::stored;
use crate::leader::{LeaderEnv, RecordSource};
use crate::protocol::QueueResponse;
use crate::replica::index::{ExtentLocation, QueueIndex};
use bytes::Bytes;
use std::ops::Range;
use warren_model::stream::{StreamFilter, StreamPayload};
use warren_model::{QueueId, SessionId};

/// The largest batch that a reader can request.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// A read ends at the first block that starts this far after the start of its own.
const SCAN_BYTES: u64 = 2 << 20;
/// Maximum extents per read, which bounds the work of planning it.
const EXTENTS_MAX: usize = 1024;
/// Maximum bytes of log entries per read. They may consist mostly of other queues' messages.
const LOG_BYTES_MAX: usize = 16 << 20;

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
    /// The result so far. Its `next` is the place of the scan.
    batch: StreamBatch,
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
    pub(crate) queue: QueueId,
    pub(crate) index: &'a QueueIndex,
    pub(crate) stream: &'a StreamIndex,
    pub(crate) env: &'a dyn LeaderEnv,
    pub(crate) term: u64,
}

impl ReadSource<'_> {
    /// Plans a read of an offset that the stream has reached.
    pub(crate) fn read(&self, to: (SessionId, u64), request: ReadRequest) -> StreamRead {
        let (stream, marks) = (self.stream, &self.stream.marks);
        let offset = request.offset.max(stream.first_offset);
        let mark = marks[stream.block_of(offset)];
        let is_closer = |at: &StreamCursor| (mark.at.offset..=offset).contains(&at.offset);
        let start = request.cursor.filter(is_closer).unwrap_or(mark.at);
        let end = marks.partition_point(|later| later.bytes < mark.bytes + SCAN_BYTES);
        let goal = Goal::Entries {
            bytes_max: BATCH_BYTES_MAX.min(request.bytes_max as usize),
            filter: request.filter,
        };
        let until = marks.get(end).unwrap_or(&stream.end).at.position;
        self.plan(to, (start, until, EXTENTS_MAX), offset, goal)
    }

    /// Plans the search for a timestamp that the stream has reached. One block holds the result.
    pub(crate) fn seek(&self, to: (SessionId, u64), time_ms: u64) -> StreamRead {
        let (stream, block) = (self.stream, self.stream.block_at(time_ms));
        let (start, until) = (stream.marks[block].at, stream.block_end(block).at.position);
        let goal = Goal::Timestamp(time_ms);
        self.plan(to, (start, until, usize::MAX), stream.first_offset, goal)
    }

    fn plan(
        &self,
        (session, id): (SessionId, u64),
        (start, until, extents_max): (StreamCursor, u64, usize),
        offset: u64,
        goal: Goal,
    ) -> StreamRead {
        let extents = self.index.extents_from(start.position);
        let extents = extents.take_while(|extent| extent.first < until);
        let parts = extents.take(extents_max).map(|extent| Part {
            positions: extent.first.max(start.position)..extent.end().min(until),
            first: extent.first,
            location: extent.location,
            arrived_ms: extent.summary.arrived_ms,
            cached: match extent.location {
                ExtentLocation::Entry { index, .. } => self.env.recent_entry(index).cloned(),
                ExtentLocation::Stored => None,
            },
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
            batch,
        }
    }
}

impl StreamRead {
    /// Whether [`Self::perform`] may read from the disk.
    pub fn needs_disk(&self) -> bool {
        self.parts.iter().any(|part| part.cached.is_none())
    }

    /// Performs the scan by calling `disk`, which may block. If it makes no progress, the response
    /// tells the session to retry.
    pub fn perform(mut self, disk: impl FnMut(RecordSource) -> Option<Bytes>) -> QueueResponse {
        let start = self.batch.next;
        let response = match (self.scan(disk), &self.goal) {
            (Some(offset), Goal::Timestamp(_)) => StreamResponse::Number(Some(offset)),
            (_, Goal::Entries { .. }) if self.batch.next != start => {
                StreamResponse::Batch(self.batch)
            }
            (_, Goal::Timestamp(_) | Goal::Entries { .. }) => return QueueResponse::NotLeader,
        };
        QueueResponse::Stream(Box::new(response))
    }

    /// Visits entries until the goal is reached, and returns the offset at which it was. Returns
    /// `None` at the end of the plan, or at an entry that cannot be read.
    fn scan(&mut self, mut disk: impl FnMut(RecordSource) -> Option<Bytes>) -> Option<u64> {
        // Several extents can share a log entry.
        let (mut last_read, mut log_bytes) = (None::<(u64, Bytes)>, 0);
        for part in std::mem::take(&mut self.parts) {
            let ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            } = part.location
            else {
                for position in part.positions {
                    let value = disk(RecordSource::Stored(self.queue, position))?;
                    let (record, arrived_ms) = stored::split(&value);
                    if let Some(offset) = self.visit(record, arrived_ms) {
                        return Some(offset);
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
                None => disk(RecordSource::Entry(index)).inspect(|read| log_bytes += read.len())?,
            };
            for position in part.positions {
                let n = (position - part.first) as u32;
                let (start, len) = record_at(&entry, items_at, block_at, n)?;
                let record = &entry[start as usize..][..len as usize];
                if let Some(offset) = self.visit(record, part.arrived_ms) {
                    return Some(offset);
                }
            }
            last_read = Some((index, entry));
        }
        None
    }

    /// Moves past one entry. Returns its offset if it completes the goal.
    #[inline]
    fn visit(&mut self, record: &[u8], arrived_ms: u64) -> Option<u64> {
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
                    self.batch.push(at.offset, time_ms, record);
                }
                is_wanted && self.batch.bytes() >= *bytes_max
            }
        };
        is_complete.then(|| at.offset.max(self.offset))
    }
}

fn matches(filter: &StreamFilter, payload: &StreamPayload<'_>) -> bool {
    payload
        .filter_value()
        .map_or(filter.match_unfiltered, |value| {
            let found = (filter.values).binary_search_by(|other| other[..].cmp(value));
            found.is_ok()
        })
}
