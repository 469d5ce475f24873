//! Schedules disk reads for queues that need records that are not in memory.
//!
//! [`QueueLeader::next_read`] combines the records that queues need, in the order in which the
//! queues started waiting. The queue worker performs the [`DiskRead`] on a blocking thread and
//! passes the [`DiskReadResult`] to [`QueueLeader::complete_read`]. Only one read is in flight at a
//! time.
//!
//! Messages may be removed or moved to the state store during a read, so each is looked up again
//! when the result arrives.
//!
//! Gets wait for the read. Counts, purges and new consumers wait briefly if it might reveal expired messages.

mod window;

use super::context::{QueueContext, wanted_positions};
use super::{QueueLeader, ServedQueue, StepContext};
use crate::queue::{RecordWindow, WantedRecords};
use crate::replica::index::{ExtentLocation, QueueIndex};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_model::QueueId;
use window::{WindowRead, find_near};

/// The fixed cost of one lookup in the log or the store, expressed in bytes.
const LOOKUP_COST: usize = 512;
/// The cost at which a read stops.
pub(super) const BYTES_MAX: usize = 8 << 20;
/// Maximum queues served by one read.
pub(super) const QUEUES_MAX: usize = 256;
/// Entry reads count as wasted if they are at least this many times larger than the records used.
const WASTE_FACTOR: u64 = 16;
/// Smaller entries never count as wasted, because they cost no more than a read from the store.
const WASTE_MIN: usize = 32 << 10;

/// A location of records on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RecordSource {
    /// The payload of an applied entry of the shard's log.
    Entry(u64),
    /// The value for a queue's position in the state store; see [`crate::format::stored`].
    Stored(QueueId, u64),
}

/// The disk, as a [`DiskRead`] uses it. Its methods may block.
pub trait RecordStorage {
    /// Returns the bytes of a source, or `None` if it cannot be read.
    fn read(&mut self, source: RecordSource) -> Option<Bytes>;

    /// Passes the stored values at `positions` to `each`, in any order, until they reach
    /// `bytes_max`. The queue needs them in the order of `positions`. Any value may be left out.
    fn read_stored(
        &mut self,
        queue: QueueId,
        positions: &[u64],
        bytes_max: u64,
        each: &mut dyn FnMut(u64, &[u8]),
    );
}

/// A batch of disk lookups requested by a leader.
#[derive(Debug)]
pub struct DiskRead {
    queues: Vec<QueueReads>,
    /// The estimated size of the result.
    pub bytes: usize,
}

/// One queue's share of a read.
#[derive(Debug, Default)]
struct QueueReads {
    queue: QueueId,
    /// Sources that are always read together, so that none of the queue's activities starves
    /// another.
    awaited: Vec<RecordSource>,
    /// Sources that are read ahead while the budget lasts.
    ahead: Vec<RecordSource>,
    /// Windows, each with the position and source of its first record, which the queue waits for.
    windows: Vec<(u64, RecordSource, WindowRead)>,
}

/// The result of a [`DiskRead`].
#[derive(Debug, Default)]
pub struct DiskReadResult {
    /// The bytes of each source, or `None` if it could not be read.
    read: BTreeMap<RecordSource, Option<Bytes>>,
    served: Vec<(QueueId, Vec<RecordWindow>)>,
    /// The log bytes that later windows will have to read again.
    reread_bytes: u64,
    /// Queues that did not fit into the read's budget.
    deferred: Vec<QueueId>,
}

/// The queues that are waiting for records.
#[derive(Debug, Default)]
pub(super) struct ReadScheduler {
    waiting: VecDeque<QueueId>,
    /// The queues in `waiting` and those in the in-flight read.
    listed: BTreeSet<QueueId>,
    is_in_flight: bool,
}

impl ReadScheduler {
    pub(super) fn waiting_queues(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn enqueue(&mut self, id: QueueId) {
        if self.listed.insert(id) {
            self.waiting.push_back(id);
        }
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.is_in_flight
    }

    /// Starts a read, unless one is in flight or no queue waits. Returns whether it did.
    pub(super) fn begin(&mut self) -> bool {
        let is_due = !self.is_in_flight && !self.waiting.is_empty();
        self.is_in_flight |= is_due;
        is_due
    }

    pub(super) fn pop_waiting(&mut self) -> Option<QueueId> {
        self.waiting.pop_front()
    }

    /// Ends the read that is in flight.
    pub(super) fn end(&mut self, served: impl Iterator<Item = QueueId>) {
        self.is_in_flight = false;
        for id in served {
            self.listed.remove(&id);
        }
    }
}

impl DiskRead {
    /// Performs the lookups.
    pub fn perform(self, disk: &mut impl RecordStorage) -> DiskReadResult {
        let (mut result, mut cost) = (DiskReadResult::default(), 0);
        for mut part in self.queues {
            // Queues behind a fanout need the same entries, which are read only once.
            let is_read = |source| result.read.contains_key(source);
            if cost >= BYTES_MAX && !(part.windows.is_empty() && part.awaited.iter().all(is_read)) {
                result.deferred.push(part.queue);
                continue;
            }
            let mut windows = Vec::new();
            for (position, source, read) in part.windows {
                let window = read.perform(part.queue, disk, (&mut result, &mut cost));
                // Only a lookup of its own shows whether a missing record is unreadable.
                let is_missing = window.positions().binary_search(&position).is_err();
                part.awaited.extend(is_missing.then_some(source));
                windows.push(window);
            }
            result.served.push((part.queue, windows));
            for (n, source) in part.awaited.iter().chain(&part.ahead).enumerate() {
                let is_due = n < part.awaited.len() || cost < BYTES_MAX;
                if is_due && !result.read.contains_key(source) {
                    let read = disk.read(*source);
                    cost += LOOKUP_COST + read.as_ref().map_or(0, Bytes::len);
                    result.read.insert(*source, read);
                }
            }
        }
        result
    }
}

impl DiskReadResult {
    pub(super) fn get(&self, source: RecordSource) -> Option<&Bytes> {
        self.read.get(&source)?.as_ref()
    }

    fn has_failed(&self, source: RecordSource) -> bool {
        self.read.get(&source).is_some_and(Option::is_none)
    }

    /// Returns the bytes of large entries that were read, if queues used (`taken`) only a small
    /// part of them, and otherwise 0.
    fn wasted_bytes(&self, taken: u64) -> u64 {
        let entries = self.read.range(..=RecordSource::Entry(u64::MAX));
        let sizes = entries.filter_map(|(_, read)| read.as_ref().map(Bytes::len));
        let read = sizes.filter(|size| *size >= WASTE_MIN).sum::<usize>() as u64;
        if read >= WASTE_FACTOR * taken {
            read
        } else {
            0
        }
    }
}

impl QueueLeader {
    /// Returns the next read to perform. Call this after each [`QueueLeader::end_iteration`].
    pub fn next_read(&mut self, step: &StepContext<'_>) -> Option<DiskRead> {
        if self.term.is_none() || !self.reads.begin() {
            return None;
        }
        let (mut queues, mut cost) = (Vec::new(), 0);
        while cost < BYTES_MAX
            && queues.len() < QUEUES_MAX
            && let Some(id) = self.reads.pop_waiting()
        {
            let mut part = QueueReads {
                queue: id,
                ..QueueReads::default()
            };
            if let (Some(served), Some(index)) =
                (self.open_or_deleted_queue(id), step.state.queue(id))
            {
                let queue = &served.queue;
                for want in queue.wants() {
                    part.awaited
                        .extend(source_of((id, index), want.positions.start));
                    cost += locate((id, index), &want, &mut part.ahead);
                }
                for (positions, bytes) in queue.wanted_windows() {
                    let Some(source) = source_of((id, index), positions[0]) else {
                        continue;
                    };
                    let is_scattered = queue.is_scattered();
                    let read = WindowRead::new((index, step.env), positions, bytes, is_scattered);
                    cost += read.cost();
                    part.windows.push((positions[0], source, read));
                }
            }
            queues.push(part);
        }
        Some(DiskRead {
            queues,
            bytes: cost,
        })
    }

    /// Passes the result of the in-flight read to the queues.
    pub fn complete_read(&mut self, result: &DiskReadResult, step: &mut StepContext<'_>) {
        self.reads.end(result.served.iter().map(|(id, _)| *id));
        for id in result.deferred.iter().rev() {
            self.reads.waiting.push_front(*id);
        }
        let (term, state, mut taken) = (self.term(), step.state, 0);
        for &(id, ref windows) in &result.served {
            let Some(served) = self.open_or_deleted_queue(id) else {
                continue;
            };
            let failed = |position| {
                let source = source_of((id, state.queue(id)?), position);
                source.filter(|source| result.has_failed(*source))
            };
            let awaited = served.queue.awaited().iter().copied();
            step.out.unreadable.extend(awaited.filter_map(failed));
            let (mut windows, index, mut last) = (windows.clone(), state.queue(id), None);
            for window in &mut windows {
                window.retain(|at| index.is_some_and(|i| find_near(i, at, &mut last).is_some()));
            }
            let context = &mut QueueContext::new(id, term, step).with_read_result(result);
            taken += served
                .queue
                .complete_read(windows, |at| failed(at).is_some(), context);
            // Mark the queue dirty so that its next tick resumes the work. A deleted queue resumes
            // now.
            self.with_queue(id, step, |_, _| ());
            self.flush_dead_letters(id, step);
        }
        step.out.wasted_bytes += result.wasted_bytes(taken).max(result.reread_bytes);
    }

    pub(super) fn open_or_deleted_queue(&mut self, id: QueueId) -> Option<&mut ServedQueue> {
        match self.queues.get_mut(&id) {
            Some(served) => Some(served),
            None => Some(&mut self.deleted_queues.get_mut(&id)?.served),
        }
    }
}

fn source_of((id, index): (QueueId, &QueueIndex), position: u64) -> Option<RecordSource> {
    Some(match index.find(position)?.0.location {
        ExtentLocation::Entry { index, .. } => RecordSource::Entry(index),
        ExtentLocation::Stored => RecordSource::Stored(id, position),
    })
}

/// Appends the sources of the wanted records and returns the estimated cost of reading them.
fn locate(
    (id, index): (QueueId, &QueueIndex),
    want: &WantedRecords,
    sources: &mut Vec<RecordSource>,
) -> usize {
    let mut cost = 0;
    let extents = index.extents_from(want.positions.start);
    for extent in extents.take_while(|extent| extent.first < want.positions.end) {
        let mut positions = wanted_positions(extent, want).map(|(position, _)| position);
        match extent.location {
            ExtentLocation::Entry { index, .. } if positions.next().is_some() => {
                sources.push(RecordSource::Entry(index));
                cost += LOOKUP_COST + extent.record_bytes_of(extent.count.into()) as usize;
            }
            ExtentLocation::Entry { .. } => {}
            ExtentLocation::Stored => {
                let each = LOOKUP_COST + extent.record_bytes_of(1) as usize;
                for position in positions.take((want.bytes - cost).div_ceil(each).max(1)) {
                    sources.push(RecordSource::Stored(id, position));
                    cost += each;
                }
            }
        }
        if cost >= want.bytes {
            break;
        }
    }
    cost
}
