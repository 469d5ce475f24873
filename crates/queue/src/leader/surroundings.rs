//! A leader's turn as one of its queues sees it: the outbox for its deliveries, and the log and the
//! store for its records.

use super::served::Served;
use super::{DeadLetters, Now, Outbox, Output, Turn, World};
use crate::calls::{Deliveries, ToSession};
use crate::entry::record_at;
use crate::index::{Extent, Index, Location};
use crate::queue::{Context, DeadLetter, Delivery, Record, Records, Sink};
use crate::shard::Shard;
use crate::stored;
use bytes::Bytes;
use std::ops::Range;
use warren_model::{ConsumerId, QueueId};

/// The cost of a read from the store beside its bytes.
const LOOKUP_COST: usize = 512;
/// An entry was read for nothing if it has so many times the bytes that are taken of it.
const WASTE_FACTOR: u64 = 16;
/// Smaller entries cost no more to read than a message in the store.
const WASTE_MIN: u64 = 32 << 10;

pub(super) struct Surroundings<'a> {
    queue: QueueId,
    term: u64,
    now: Now,
    state: &'a Shard,
    world: &'a dyn World,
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
            out: turn.out,
            letters: Vec::new(),
            got: None,
        }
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

    /// The entry has to be read whole, so more of it is taken than was asked for. Also returns the
    /// bytes that were read for nothing.
    fn read_entry(
        &self,
        index: &Index,
        entry: u64,
        positions: &Range<u64>,
        bytes: usize,
    ) -> (Records, u64) {
        let mut records = Records::default();
        let Some(block) = &self.world.entry(entry) else {
            return (records, 0);
        };
        'extents: for extent in index.extents_from(positions.start) {
            let Location::Entry {
                index,
                items_at,
                block_at,
            } = extent.location
            else {
                break;
            };
            if index != entry || extent.first >= positions.end {
                break;
            }
            for (position, n) in live(extent, positions) {
                let Some((offset, len)) = record_at(block, items_at, block_at, n) else {
                    break 'extents;
                };
                let arrived_ms = extent.traits.arrived_ms;
                records.push(
                    position,
                    &Record {
                        block,
                        offset,
                        len,
                        arrived_ms,
                    },
                );
                if records.bytes() >= 4 * bytes as u64 {
                    break 'extents;
                }
            }
        }
        records.seal(block);
        let read = block.len() as u64;
        let is_waste = read >= WASTE_MIN.max(WASTE_FACTOR * records.bytes());
        (records, if is_waste { read } else { 0 })
    }

    fn read_store(&self, extent: &Extent, positions: &Range<u64>, bytes: usize) -> Records {
        let (mut block, mut found) = (Vec::new(), Vec::new());
        for (position, _) in live(extent, positions) {
            let Some(value) = self.world.stored(self.queue, position) else {
                break;
            };
            let (record, arrived_ms) = stored::split(&value);
            found.push((
                position,
                block.len() as u32,
                record.len() as u32,
                arrived_ms,
            ));
            block.extend_from_slice(record);
            if block.len() + found.len() * LOOKUP_COST >= bytes {
                break;
            }
        }
        let (block, mut records) = (&Bytes::from(block), Records::default());
        for (position, offset, len, arrived_ms) in found {
            records.push(
                position,
                &Record {
                    block,
                    offset,
                    len,
                    arrived_ms,
                },
            );
        }
        records
    }
}

/// Position and number of an extent's messages that are still there, among these positions.
fn live(extent: &Extent, positions: &Range<u64>) -> impl Iterator<Item = (u64, u32)> {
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

    fn read(&mut self, positions: Range<u64>, bytes: usize) -> (Records, u64) {
        let Some(index) = self.state.queue(self.queue) else {
            return Default::default();
        };
        let (records, wasted) = match index.find(positions.start).map(|(e, _)| (e, e.location)) {
            Some((_, Location::Entry { index: entry, .. })) => {
                self.read_entry(index, entry, &positions, bytes)
            }
            Some((extent, Location::Stored)) => (self.read_store(extent, &positions, bytes), 0),
            None => Default::default(),
        };
        self.out.wasted_bytes += wasted;
        (records, wasted)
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
