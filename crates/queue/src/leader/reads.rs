//! Reads that a leader wants, and their contents.
//!
//! Flow: [`Leader::next_read`] gathers what queues want, in the order in which they began to wait.
//! The caller performs the [`Read`] where the disk holds up nobody, and gives its [`DiskReadResult`] to
//! [`Leader::complete_read`]. One read is under way at a time.
//! Messages may go, or move to the store, meanwhile: each is looked up anew when it is taken.

use super::surroundings::{QueueContext, live_positions};
use super::{QueueLeader, ServedQueue, StepContext};
use crate::index::{ExtentLocation, QueueIndex};
use crate::queue::WantedRecords;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use warren_model::QueueId;

/// The cost of a read from the log or the store beside its bytes.
const LOOKUP_COST: usize = 512;
/// A read ends once it has cost so much.
const BYTES_MAX: usize = 8 << 20;
/// Queues of one read, at most.
const QUEUES_MAX: usize = 256;
/// Entries were read for nothing if they have so many times the bytes that are taken of them.
const WASTE_FACTOR: u64 = 16;
/// Smaller entries cost no more to read than a message in the store.
const WASTE_MIN: usize = 32 << 10;

/// Where records lie on disk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RecordSource {
    /// The payload of an applied entry of the shard's log.
    Entry(u64),
    /// The value of a queue's position in the state store, see [`crate::stored`].
    Stored(QueueId, u64),
}

/// A read that a leader wants.
#[derive(Debug)]
pub struct DiskRead {
    queues: Vec<QueueReads>,
}

#[derive(Debug, Default)]
struct QueueReads {
    queue: QueueId,
    /// All of these are read, so that none of the queue's work keeps another waiting.
    awaited: Vec<RecordSource>,
    ahead: Vec<RecordSource>,
}

/// The outcome of a [`Read`].
#[derive(Debug, Default)]
pub struct DiskReadResult {
    /// Nothing, where the disk had nothing.
    read: BTreeMap<RecordSource, Option<Bytes>>,
    served: Vec<QueueId>,
    /// Queues behind the read's end.
    deferred: Vec<QueueId>,
}

/// A leader's queues that await records.
#[derive(Debug, Default)]
pub(super) struct ReadScheduler {
    waiting: VecDeque<QueueId>,
    /// Those in line, and those of the read that is under way.
    listed: BTreeSet<QueueId>,
    is_in_flight: bool,
}

impl ReadScheduler {
    pub(super) fn enqueue(&mut self, id: QueueId) {
        if self.listed.insert(id) {
            self.waiting.push_back(id);
        }
    }
}

impl DiskRead {
    /// Reads from a `disk`, which may block.
    pub fn perform(self, disk: impl Fn(RecordSource) -> Option<Bytes>) -> DiskReadResult {
        let (mut result, mut cost) = (DiskReadResult::default(), 0);
        for part in self.queues {
            // A fanout's queues want the same entries, which are read once.
            let is_read = |source| result.read.contains_key(source);
            if cost >= BYTES_MAX && !part.awaited.iter().all(is_read) {
                result.deferred.push(part.queue);
                continue;
            }
            result.served.push(part.queue);
            for (n, source) in part.awaited.iter().chain(&part.ahead).enumerate() {
                let is_due = n < part.awaited.len() || cost < BYTES_MAX;
                if is_due && !result.read.contains_key(source) {
                    let read = disk(*source);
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

    /// Bytes of entries that were read for nothing, if queues took so many.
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
    /// The next read to perform. Ask after each [`Leader::end_iteration`].
    pub fn next_read(&mut self, step: &StepContext<'_>) -> Option<DiskRead> {
        if self.reads.is_in_flight || self.reads.waiting.is_empty() {
            return None;
        }
        let (mut queues, mut cost) = (Vec::new(), 0);
        while cost < BYTES_MAX
            && queues.len() < QUEUES_MAX
            && let Some(id) = self.reads.waiting.pop_front()
        {
            let mut part = QueueReads {
                queue: id,
                ..QueueReads::default()
            };
            if let (Some(served), Some(index)) =
                (self.open_or_deleted_queue(id), step.state.queue(id))
            {
                let awaited = served.queue.awaited().iter();
                part.awaited
                    .extend(awaited.filter_map(|at| source_of((id, index), *at)));
                for want in served.queue.wants() {
                    cost += locate((id, index), &want, &mut part.ahead);
                }
            }
            queues.push(part);
        }
        self.reads.is_in_flight = true;
        Some(DiskRead { queues })
    }

    /// The read that is under way has brought these contents.
    pub fn complete_read(&mut self, result: &DiskReadResult, step: &mut StepContext<'_>) {
        self.reads.is_in_flight = false;
        for id in result.deferred.iter().rev() {
            self.reads.waiting.push_front(*id);
        }
        let (term, state, mut taken) = (self.term(), step.state, 0);
        for &id in &result.served {
            self.reads.listed.remove(&id);
            let Some(served) = self.open_or_deleted_queue(id) else {
                continue;
            };
            let failed = |position| {
                let source = source_of((id, state.queue(id)?), position);
                source.filter(|source| result.has_failed(*source))
            };
            let awaited = served.queue.awaited().iter().copied();
            step.out.unreadable.extend(awaited.filter_map(failed));
            let context = &mut QueueContext::new(id, term, step).with_read_result(result);
            taken += served
                .queue
                .complete_read(|at| failed(at).is_some(), context);
            // It goes on when it is tended, or now if it is deleted.
            self.with_queue(id, step, |_, _| ());
            self.flush_dead_letters(id, step);
        }
        step.out.wasted_bytes += result.wasted_bytes(taken);
    }

    fn open_or_deleted_queue(&mut self, id: QueueId) -> Option<&mut ServedQueue> {
        let served = self.queues.get_mut(&id);
        Some(served.or_else(|| self.deleted_queues.get_mut(&id))?)
    }
}

fn source_of((id, index): (QueueId, &QueueIndex), position: u64) -> Option<RecordSource> {
    Some(match index.find(position)?.0.location {
        ExtentLocation::Entry { index, .. } => RecordSource::Entry(index),
        ExtentLocation::Stored => RecordSource::Stored(id, position),
    })
}

/// Adds the sources of wanted records. Returns about what it costs to read those.
fn locate(
    (id, index): (QueueId, &QueueIndex),
    want: &WantedRecords,
    sources: &mut Vec<RecordSource>,
) -> usize {
    let mut cost = 0;
    let extents = index.extents_from(want.positions.start);
    for extent in extents.take_while(|extent| extent.first < want.positions.end) {
        let mut positions = live_positions(extent, &want.positions).map(|(position, _)| position);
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
