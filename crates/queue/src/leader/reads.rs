//! Reads that a leader wants, and their contents.
//!
//! Flow: [`Leader::next_read`] gathers what queues want, in the order in which they began to wait.
//! The caller performs the [`Read`] where the disk holds up nobody, and gives its [`Contents`] to
//! [`Leader::take_in`]. One read is under way at a time.
//! Messages may go, or move to the store, meanwhile: each is looked up anew when it is taken.

use super::surroundings::{Surroundings, live};
use super::{Leader, Served, Turn};
use crate::index::{Index, Location};
use crate::queue::Want;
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
pub enum Source {
    /// The payload of an applied entry of the shard's log.
    Entry(u64),
    /// The value of a queue's position in the state store, see [`crate::stored`].
    Stored(QueueId, u64),
}

/// A read that a leader wants.
#[derive(Debug)]
pub struct Read {
    queues: Vec<Part>,
}

#[derive(Debug, Default)]
struct Part {
    queue: QueueId,
    /// All of these are read, so that none of the queue's work keeps another waiting.
    awaited: Vec<Source>,
    ahead: Vec<Source>,
}

/// The outcome of a [`Read`].
#[derive(Debug, Default)]
pub struct Contents {
    /// Nothing, where the disk had nothing.
    read: BTreeMap<Source, Option<Bytes>>,
    reached: Vec<QueueId>,
    /// Queues behind the read's end.
    left: Vec<QueueId>,
}

/// A leader's queues that await records.
#[derive(Debug, Default)]
pub(super) struct Readers {
    line: VecDeque<QueueId>,
    /// Those in line, and those of the read that is under way.
    listed: BTreeSet<QueueId>,
    is_under_way: bool,
}

impl Readers {
    pub(super) fn list(&mut self, id: QueueId) {
        if self.listed.insert(id) {
            self.line.push_back(id);
        }
    }
}

impl Read {
    /// Reads from a `disk`, which may block.
    pub fn perform(self, disk: impl Fn(Source) -> Option<Bytes>) -> Contents {
        let (mut contents, mut cost) = (Contents::default(), 0);
        for part in self.queues {
            // A fanout's queues want the same entries, which are read once.
            let is_read = |source| contents.read.contains_key(source);
            if cost >= BYTES_MAX && !part.awaited.iter().all(is_read) {
                contents.left.push(part.queue);
                continue;
            }
            contents.reached.push(part.queue);
            for (n, source) in part.awaited.iter().chain(&part.ahead).enumerate() {
                let is_due = n < part.awaited.len() || cost < BYTES_MAX;
                if is_due && !contents.read.contains_key(source) {
                    let read = disk(*source);
                    cost += LOOKUP_COST + read.as_ref().map_or(0, Bytes::len);
                    contents.read.insert(*source, read);
                }
            }
        }
        contents
    }
}

impl Contents {
    pub(super) fn get(&self, source: Source) -> Option<&Bytes> {
        self.read.get(&source)?.as_ref()
    }

    fn has_failed(&self, source: Source) -> bool {
        self.read.get(&source).is_some_and(Option::is_none)
    }

    /// Bytes of entries that were read for nothing, if queues took so many.
    fn waste(&self, taken: u64) -> u64 {
        let entries = self.read.range(..=Source::Entry(u64::MAX));
        let sizes = entries.filter_map(|(_, read)| read.as_ref().map(Bytes::len));
        let read = sizes.filter(|size| *size >= WASTE_MIN).sum::<usize>() as u64;
        if read >= WASTE_FACTOR * taken {
            read
        } else {
            0
        }
    }
}

impl Leader {
    /// The next read to perform. Ask after each [`Leader::end_turn`].
    pub fn next_read(&mut self, turn: &Turn<'_>) -> Option<Read> {
        if self.readers.is_under_way || self.readers.line.is_empty() {
            return None;
        }
        let (mut queues, mut cost) = (Vec::new(), 0);
        while cost < BYTES_MAX
            && queues.len() < QUEUES_MAX
            && let Some(id) = self.readers.line.pop_front()
        {
            let mut part = Part {
                queue: id,
                ..Part::default()
            };
            if let (Some(served), Some(index)) = (self.reader(id), turn.state.queue(id)) {
                let awaited = served.queue.awaited().iter();
                part.awaited
                    .extend(awaited.filter_map(|at| source_of((id, index), *at)));
                for want in served.queue.wants() {
                    cost += locate((id, index), &want, &mut part.ahead);
                }
            }
            queues.push(part);
        }
        self.readers.is_under_way = true;
        Some(Read { queues })
    }

    /// The read that is under way has brought these contents.
    pub fn take_in(&mut self, contents: &Contents, turn: &mut Turn<'_>) {
        self.readers.is_under_way = false;
        for id in contents.left.iter().rev() {
            self.readers.line.push_front(*id);
        }
        let (term, state, mut taken) = (self.term(), turn.state, 0);
        for &id in &contents.reached {
            self.readers.listed.remove(&id);
            let Some(served) = self.reader(id) else {
                continue;
            };
            let failed = |position| {
                let source = source_of((id, state.queue(id)?), position);
                source.filter(|source| contents.has_failed(*source))
            };
            let awaited = served.queue.awaited().iter().copied();
            turn.out.unreadable.extend(awaited.filter_map(failed));
            let around = &mut Surroundings::new(id, term, turn).with(contents);
            taken += served.queue.take_in(|at| failed(at).is_some(), around);
            // It goes on when it is tended, or now if it is deleted.
            self.with(id, turn, |_, _| ());
            self.send_last_letters(id, turn);
        }
        turn.out.wasted_bytes += contents.waste(taken);
    }

    fn reader(&mut self, id: QueueId) -> Option<&mut Served> {
        let served = self.queues.get_mut(&id);
        Some(served.or_else(|| self.departing.get_mut(&id))?)
    }
}

fn source_of((id, index): (QueueId, &Index), position: u64) -> Option<Source> {
    Some(match index.find(position)?.0.location {
        Location::Entry { index, .. } => Source::Entry(index),
        Location::Stored => Source::Stored(id, position),
    })
}

/// Adds the sources of wanted records. Returns about what it costs to read those.
fn locate((id, index): (QueueId, &Index), want: &Want, sources: &mut Vec<Source>) -> usize {
    let mut cost = 0;
    let extents = index.extents_from(want.positions.start);
    for extent in extents.take_while(|extent| extent.first < want.positions.end) {
        let mut positions = live(extent, &want.positions).map(|(position, _)| position);
        match extent.location {
            Location::Entry { index, .. } if positions.next().is_some() => {
                sources.push(Source::Entry(index));
                cost += LOOKUP_COST + extent.record_bytes_of(extent.count.into()) as usize;
            }
            Location::Entry { .. } => {}
            Location::Stored => {
                let each = LOOKUP_COST + extent.record_bytes_of(1) as usize;
                for position in positions.take((want.bytes - cost).div_ceil(each).max(1)) {
                    sources.push(Source::Stored(id, position));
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
