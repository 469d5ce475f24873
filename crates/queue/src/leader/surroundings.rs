//! A leader's turn as one of its queues sees it: the outbox for its deliveries, and the newest
//! entries and the contents of a read for its records.

use super::reads::{Contents, Source};
use super::served::Served;
use super::{DeadLetters, Now, Outbox, Output, Turn, World};
use crate::calls::{Deliveries, ToSession};
use crate::entry::record_at;
use crate::index::{Extent, Location};
use crate::queue::{Context, DeadLetter, Delivery, Record, Records, Sink, Want};
use crate::shard::Shard;
use crate::stored;
use bytes::Bytes;
use std::ops::Range;
use warren_model::head::Head;
use warren_model::{ConsumerId, QueueId};

pub(super) struct Surroundings<'a> {
    queue: QueueId,
    term: u64,
    now: Now,
    state: &'a Shard,
    world: &'a dyn World,
    contents: Option<&'a Contents>,
    out: &'a mut Output,
    letters: Vec<DeadLetter>,
    /// While a get is answered: takes the delivery.
    got: Option<Deliveries>,
}

impl<'a> Surroundings<'a> {
    #[inline]
    pub(super) fn new(queue: QueueId, term: u64, turn: &'a mut Turn<'_>) -> Self {
        Self {
            queue,
            term,
            now: turn.now,
            state: turn.state,
            world: turn.world,
            contents: None,
            out: turn.out,
            letters: Vec::new(),
            got: None,
        }
    }

    /// The same with records from the disk.
    pub(super) fn with(self, contents: &'a Contents) -> Self {
        let contents = Some(contents);
        Self { contents, ..self }
    }

    /// Passes the queue's dead letters on.
    #[inline]
    pub(super) fn finish(self, served: &Served) {
        if !self.letters.is_empty() {
            self.out.dead_letters.push(DeadLetters {
                queue: self.queue,
                definition: served.definition.clone(),
                letters: self.letters,
            });
        }
    }

    pub(super) fn outbox(&mut self) -> &mut Outbox {
        &mut self.out.outbox
    }

    /// The delivery that `get` makes, if it says that it has made one.
    pub(super) fn catch(&mut self, get: impl FnOnce(&mut Self) -> bool) -> Option<Deliveries> {
        self.got = Some(Deliveries::of_term(self.term));
        let found = get(self);
        self.got.take().filter(|_| found)
    }

    fn entry(&self, index: u64) -> Option<&'a Bytes> {
        let read = || self.contents?.get(Source::Entry(index));
        self.world.recent(index).or_else(read)
    }

    /// Adds an extent's wanted records. False if no more are to follow.
    fn read_store(&self, extent: &Extent, want: &Want, records: &mut Records) -> bool {
        let (mut block, mut found, mut goes_on) = (Vec::new(), Vec::new(), true);
        for (position, _) in live(extent, &want.positions) {
            let source = Source::Stored(self.queue, position);
            let value = self.contents.and_then(|contents| contents.get(source));
            let Some((record, arrived_ms)) = value.map(|value| stored::split(value)) else {
                goes_on = false;
                break;
            };
            let (offset, len) = (block.len() as u32, record.len() as u32);
            found.push((position, offset, len, arrived_ms));
            block.extend_from_slice(record);
            if want.bytes == 0 {
                goes_on = false;
                break;
            }
        }
        let block = &Bytes::from(block);
        for (position, offset, len, arrived_ms) in found {
            let record = Record {
                block,
                offset,
                len,
                arrived_ms,
            };
            records.push(position, &record);
        }
        goes_on
    }
}

/// Adds the wanted records of an extent that lies in this entry. False if no more are to follow.
/// An entry has to be read whole, so more of it is taken than was asked for.
fn read_entry(
    extent: &Extent,
    (block, items_at, block_at): (&Bytes, u32, u32),
    want: &Want,
    records: &mut Records,
) -> bool {
    live(extent, &want.positions).all(|(position, n)| {
        record_at(block, items_at, block_at, n).is_some_and(|(offset, len)| {
            let record = Record {
                block,
                offset,
                len,
                arrived_ms: extent.traits.arrived_ms,
            };
            records.push(position, &record);
            records.bytes() < 4 * want.bytes as u64
        })
    })
}

/// Position and number of an extent's messages that are still there, among these positions.
pub(super) fn live(extent: &Extent, positions: &Range<u64>) -> impl Iterator<Item = (u64, u32)> {
    (positions.start.max(extent.first)..positions.end.min(extent.end()))
        .map(|position| (position, (position - extent.first) as u32))
        .filter(|(_, n)| extent.has(*n))
}

impl Context for Surroundings<'_> {
    #[inline]
    fn now_ms(&self) -> u64 {
        self.now.wall_ms
    }

    fn rules_are_current(&self) -> bool {
        self.now.table_is_current || !self.now.has_rules()
    }

    fn read(&mut self, want: &Want) -> Records {
        let (mut records, mut unsealed) = (Records::default(), None);
        let index = self.state.queue(self.queue);
        let Some(index) = index.filter(|index| index.find(want.positions.start).is_some()) else {
            return records;
        };
        let extents = index.extents_from(want.positions.start);
        for extent in extents.take_while(|extent| extent.first < want.positions.end) {
            let entry = match extent.location {
                Location::Entry { index, .. } => Some(index),
                Location::Stored => None,
            };
            if let Some((_, block)) = unsealed.take_if(|(index, _)| Some(*index) != entry) {
                records.seal(block);
            }
            let goes_on = match extent.location {
                Location::Entry {
                    index,
                    items_at,
                    block_at,
                } => self.entry(index).is_some_and(|block| {
                    unsealed = Some((index, block));
                    read_entry(extent, (block, items_at, block_at), want, &mut records)
                }),
                Location::Stored => self.read_store(extent, want, &mut records),
            };
            if !goes_on {
                break;
            }
        }
        if let Some((_, block)) = unsealed {
            records.seal(block);
        }
        records
    }

    fn indexed(&self, position: u64) -> Option<(Head, u64)> {
        let (extent, n) = self.state.queue(self.queue)?.find(position)?;
        let head = Head {
            body_bytes: extent.body_bytes_of(1) as u32,
            priority: extent.traits.priority(n),
            ..Head::default()
        };
        Some((head, extent.traits.arrived_ms))
    }

    fn body_bytes(&self, positions: Range<u64>) -> (Option<u64>, u64) {
        let index = self.state.queue(self.queue);
        let Some((extent, _)) = index.and_then(|index| index.find(positions.start)) else {
            return (Some(0), positions.start + 1);
        };
        let is_whole = extent.first == positions.start && extent.end() <= positions.end;
        let is_known = is_whole && extent.traits.arrived_ms > 0;
        (
            is_known.then_some(extent.traits.body_bytes),
            extent.end().min(positions.end),
        )
    }
}

impl Sink for Surroundings<'_> {
    #[inline]
    fn deliver(&mut self, to: ConsumerId, delivery: &Delivery<'_>) {
        match &mut self.got {
            None => self.out.outbox.deliver(self.term, to, delivery),
            Some(got) => got.push(to.number, delivery),
        }
    }

    fn ask(&mut self, to: ConsumerId) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::AskLeave { consumer });
    }

    fn give_back(&mut self, to: ConsumerId, unused: u32) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::GiveBack { consumer, unused });
    }

    fn cancelled(&mut self, to: ConsumerId) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::Cancelled { consumer });
    }

    fn activity(&mut self, to: ConsumerId, active: bool) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::Activity { consumer, active });
    }

    fn timed_out(&mut self, to: ConsumerId, positions: Vec<u64>, timeout_ms: u64) {
        let consumer = to.number;
        self.outbox().push(
            to.session,
            ToSession::TimedOut {
                consumer,
                positions,
                timeout_ms,
            },
        );
    }

    fn dead_letter(&mut self, letter: DeadLetter) {
        self.letters.push(letter);
    }
}
