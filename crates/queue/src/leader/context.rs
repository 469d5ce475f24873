//! Connects one queue to its leader's environment for the duration of a call.
//!
//! `QueueContext` sends the queue's events to the outbox. It supplies records from recent log
//! entries in memory and from a completed disk read, and never accesses the disk itself.

use super::activity::served::ServedQueue;
use super::reads::{DiskReadResult, RecordSource};
use super::{DeadLetterBatch, LeaderEnv, LeaderOutput, Outbox, StepContext, StepTime};
use crate::format::entry::record_at;
use crate::format::stored;
use crate::protocol::link::{LinkEvent, LinkNotice};
use crate::protocol::{Deliveries, ToSession};
use crate::queue::{
    DeadLetter, Delivery, EventSink, QueueEnv, Record, RecordBuffer, WantedRecords,
};
use crate::replica::index::{Extent, ExtentLocation, QueueIndex};
use crate::replica::shard::ShardState;
use crate::types::FIRST_POSITION;
use bytes::Bytes;
use std::ops::Range;
use warren_model::metadata::RecordMetadata;
use warren_model::{ConsumerId, QueueId};

/// A queue's access to the time, its records and the leader's output.
pub(super) struct QueueContext<'a> {
    queue: QueueId,
    term: u64,
    now: StepTime,
    unreserved_bytes_max: u32,
    state: &'a ShardState,
    env: &'a dyn LeaderEnv,
    read_result: Option<&'a DiskReadResult>,
    out: &'a mut LeaderOutput,
    dead_letters: Vec<DeadLetter>,
    /// Captures the delivery while a get is being served.
    captured: Option<Deliveries>,
}

impl<'a> QueueContext<'a> {
    #[inline]
    pub(super) fn new(queue: QueueId, term: u64, step: &'a mut StepContext<'_>) -> Self {
        Self {
            queue,
            term,
            now: step.now,
            unreserved_bytes_max: step.env.unreserved_bytes_max(),
            state: step.state,
            env: step.env,
            read_result: None,
            out: step.out,
            dead_letters: Vec::new(),
            captured: None,
        }
    }

    /// Makes the records of a completed disk read available to the queue.
    pub(super) fn with_read_result(self, read_result: &'a DiskReadResult) -> Self {
        let read_result = Some(read_result);
        Self {
            read_result,
            ..self
        }
    }

    /// Moves the queue's dead letters, spans and counts of removed messages to the leader's output.
    #[inline]
    pub(super) fn finish(self, served: &mut ServedQueue) {
        if let Some(counts) = served.queue.take_removal_counts() {
            self.out.add_removals(&served.definition, &counts);
        }
        self.out.collect_spans(served);
        if !self.dead_letters.is_empty() {
            self.out.dead_letters.push(DeadLetterBatch {
                queue: self.queue,
                definition: served.definition.clone(),
                letters: self.dead_letters,
            });
        }
    }

    pub(super) fn index(&self) -> Option<&'a QueueIndex> {
        self.state.queue(self.queue)
    }

    pub(super) fn outbox(&mut self) -> &mut Outbox {
        &mut self.out.outbox
    }

    /// Runs `get` and returns its delivery instead of sending it. Returns `None` if `get` returns
    /// false.
    pub(super) fn capture_delivery(
        &mut self,
        get: impl FnOnce(&mut Self) -> bool,
    ) -> Option<Deliveries> {
        self.captured = Some(Deliveries::for_term(self.term));
        let found = get(self);
        self.captured.take().filter(|_| found)
    }

    /// Returns the size of the record that was captured last.
    pub(super) fn last_captured_len(&self) -> u32 {
        let last = self.captured.as_ref().and_then(|got| got.items.last());
        last.map_or(0, |item| item.len)
    }

    fn entry(&self, index: u64) -> Option<&'a Bytes> {
        let read = || self.read_result?.get(RecordSource::Entry(index));
        self.env.recent_entry(index).or_else(read)
    }

    /// Appends the wanted records of a stored extent. Returns false if reading must stop.
    fn read_store(
        &self,
        extent: &Extent,
        want: &WantedRecords,
        records: &mut RecordBuffer,
    ) -> bool {
        let (mut block, mut found, mut has_more) = (Vec::new(), Vec::new(), true);
        for (position, _) in wanted_positions(extent, want) {
            let source = RecordSource::Stored(self.queue, position);
            let value = self
                .read_result
                .and_then(|read_result| read_result.get(source));
            let Some((record, arrived_ms)) = value.map(|value| stored::split(value)) else {
                has_more = false;
                break;
            };
            let (offset, len) = (block.len() as u32, record.len() as u32);
            found.push((position, offset, len, arrived_ms));
            block.extend_from_slice(record);
            if want.bytes == 0 {
                has_more = false;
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
        has_more
    }
}

/// Appends the wanted records of an extent in a log entry. Returns false if reading must stop. An
/// entry is always read whole, so this takes up to four times the requested bytes.
fn read_entry(
    extent: &Extent,
    (block, items_at, block_at): (&Bytes, u32, u32),
    want: &WantedRecords,
    records: &mut RecordBuffer,
) -> bool {
    wanted_positions(extent, want).all(|(position, n)| {
        record_at(block, items_at, block_at, n).is_some_and(|(offset, len)| {
            let record = Record {
                block,
                offset,
                len,
                arrived_ms: extent.summary.arrived_ms,
            };
            records.push(position, &record);
            records.bytes() < 4 * want.bytes as u64
        })
    })
}

/// Returns the position and offset of each live message of `extent` that is wanted.
pub(super) fn wanted_positions(
    extent: &Extent,
    want: &WantedRecords,
) -> impl Iterator<Item = (u64, u32)> {
    (want.positions.start.max(extent.first)..want.positions.end.min(extent.end()))
        .map(|position| (position, (position - extent.first) as u32))
        .filter(|(_, n)| extent.is_live(*n))
}

impl QueueEnv for QueueContext<'_> {
    #[inline]
    fn now_ms(&self) -> u64 {
        self.now.wall_ms
    }

    #[inline]
    fn monotonic_ms(&self) -> u64 {
        self.now.monotonic.as_millis() as u64
    }

    #[inline]
    fn unreserved_bytes_max(&self) -> u32 {
        self.unreserved_bytes_max
    }

    fn settings_are_current(&self) -> bool {
        self.now.table_is_current
    }

    fn is_deleted(&self, queue: QueueId) -> bool {
        self.now.table_is_current
            && self.now.has_applied_declaration(queue)
            && self.env.is_missing(queue)
    }

    fn applied_end(&self) -> (u64, bool) {
        self.index().map_or((FIRST_POSITION, false), |index| {
            (index.next(), index.delivers_early())
        })
    }

    fn read(&mut self, want: &WantedRecords) -> RecordBuffer {
        let (mut records, mut unfinished) = (RecordBuffer::default(), None);
        let index = self.state.queue(self.queue);
        let Some(index) = index.filter(|index| index.find(want.positions.start).is_some()) else {
            return records;
        };
        let extents = index.extents_from(want.positions.start);
        for extent in extents.take_while(|extent| extent.first < want.positions.end) {
            let entry = match extent.location {
                ExtentLocation::Entry { index, .. } => Some(index),
                ExtentLocation::Stored => None,
            };
            if let Some((_, block)) = unfinished.take_if(|(index, _)| Some(*index) != entry) {
                records.finish_block(block);
            }
            let has_more = match extent.location {
                ExtentLocation::Entry {
                    index,
                    items_at,
                    block_at,
                } => self.entry(index).is_some_and(|block| {
                    unfinished = Some((index, block));
                    read_entry(extent, (block, items_at, block_at), want, &mut records)
                }),
                ExtentLocation::Stored => self.read_store(extent, want, &mut records),
            };
            if !has_more {
                break;
            }
        }
        if let Some((_, block)) = unfinished {
            records.finish_block(block);
        }
        records
    }

    fn estimate_from_index(&self, position: u64) -> Option<(RecordMetadata, u64)> {
        let (extent, n) = self.state.queue(self.queue)?.find(position)?;
        let head = RecordMetadata {
            body_bytes: extent.body_bytes_of(1) as u32,
            priority: extent.summary.priority(n),
            ..RecordMetadata::default()
        };
        Some((head, extent.summary.arrived_ms))
    }

    fn priority_run(&self, positions: Range<u64>) -> (Option<u8>, u64) {
        let index = self.state.queue(self.queue);
        let Some((extent, n)) = index.and_then(|index| index.find(positions.start)) else {
            return (None, positions.start + 1);
        };
        let end = match extent.summary.has_one_priority_from(n) {
            true => extent.end().min(positions.end),
            false => positions.start + 1,
        };
        (extent.summary.priority(n), end)
    }

    fn body_bytes(&self, positions: Range<u64>) -> (Option<u64>, u64) {
        let index = self.state.queue(self.queue);
        let Some((extent, _)) = index.and_then(|index| index.find(positions.start)) else {
            return (Some(0), positions.start + 1);
        };
        let is_whole = extent.first == positions.start && extent.end() <= positions.end;
        let is_known = is_whole && extent.summary.arrived_ms > 0;
        (
            is_known.then_some(extent.summary.body_bytes),
            extent.end().min(positions.end),
        )
    }
}

impl EventSink for QueueContext<'_> {
    #[inline]
    fn deliver(&mut self, to: ConsumerId, delivery: &Delivery<'_>) {
        match &mut self.captured {
            None => self.out.outbox.deliver(self.term, to, delivery),
            Some(got) => got.push(to.number, delivery),
        }
    }

    #[inline]
    fn waited(&mut self, wait_ms: u64) {
        self.out.waits.get_or_insert_default().record(wait_ms);
    }

    fn delivered_early(&mut self, position: u64, record: &Record<'_>) {
        self.env
            .trace_early_delivery(self.term, (self.queue, position), record.bytes());
    }

    fn request_permits(&mut self, to: ConsumerId) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::RequestPermits { consumer });
    }

    fn offer(&mut self, to: ConsumerId, count: u32) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::Offer { consumer, count });
    }

    fn return_permits(&mut self, to: ConsumerId, unused: u32) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::ReturnPermits { consumer, unused });
    }

    fn reserve(&mut self, to: ConsumerId, bytes: u32) {
        let consumer = to.number;
        self.outbox()
            .push(to.session, ToSession::Reserve { consumer, bytes });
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

    fn annotations_omitted(&mut self) {
        self.out.omitted_annotations = Some(self.queue);
    }

    fn link_event(&mut self, to: ConsumerId, generation: u64, event: LinkEvent) {
        let notice = LinkNotice {
            consumer: to.number,
            generation,
            event,
        };
        self.outbox()
            .push(to.session, ToSession::Link(notice.into()));
    }

    fn dead_letter(&mut self, dead_letter: DeadLetter) {
        self.dead_letters.push(dead_letter);
    }
}
