//! The format of a shard's log entries. The leader collects the changes to all queues of the shard
//! in an `EntryBuilder`, and every replica decodes the entry with an [`EntryReader`].
//!
//! Integers are little endian, and field sizes in bytes are given in parentheses.
//!
//! ```text
//! entry        version (1) op*
//!
//! batch      1 session (24) number (8) runs (4) items (4) removals (4) block bytes (4)
//!              run*     queue (8) items (4)          consecutive items of one queue
//!              item*    offset (4) record bytes (4)  location of a record in the block
//!              removal* queue (8) position (8) count (4)
//!              block    records, see `warren_model::message`
//! removed    2 queue (8) position (8) count (4)      messages were removed permanently
//! returned   3 queue (8) position (8)                a delivered message was requeued
//! dropped    4 queue (8)                             the queue was deleted
//! gone       5 session (24)                          the session has ended
//! ended      6 node (8) incarnation (8)              all sessions of this and earlier
//!                                                    incarnations have ended
//! delivered  7 queue (8) position (8)                earlier positions may have been delivered;
//!                                                    2^64 - 1 includes all future messages
//!
//! from feature level 3:
//! time       8 milliseconds (8)                      Unix time at which later batches arrived
//! state      9 queue (8) position (8) count (4) delivery state (18)
//! refused   10 session (24) batch (8) runs (4) run*  items of the next batch that were refused
//! paused    11 queue (8) paused (1)
//! active    12 queue (8) session (24) consumer (4)   the single active consumer
//!
//! from feature level 4:
//! cause     13 cause (1)                             applies to later `removed` and `state` ops
//! unused    14 queue (8) milliseconds (8)            lower bound of the queue's idle time
//!
//! from feature level 7:
//! horizon   15 queue (8) horizon                     see `DeliveryHorizon`
//!
//! from feature level 8:
//! keys      16 queue (8) update                      see `KeyUpdate`
//! stream    24 queue (8) change                      see `StreamChange`
//!
//! from feature level 9:
//! source    17 queue (8) source                      see `DeadLetterSource`
//! load      18 queue (8) change                      see `LoadChange`
//! annotated 19 queue (8) position (8) annotations    see `Annotations`
//! ```
//!
//! The runs of a queue are in arrival order. A record is written once, however many queues of the shard receive
//! it, and is not copied out: each queue's index points to the entry, the run's first item and the
//! block.
//!
//! Invariant: [`EntryReader`] checks every length, so a corrupt entry causes an error and never a
//! panic.

use crate::codec::{ByteReader, put_consumer, put_session, put_u32, put_u64};
use crate::stream::StreamChange;
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::delivery_state::DeliveryState;
use crate::types::horizon::DeliveryHorizon;
use crate::types::keys::KeyUpdate;
use crate::types::load::LoadChange;
use crate::types::refused_items::RefusedItems;
use bytes::Bytes;
use std::sync::Arc;
use warren_model::{ConsumerId, Incarnation, NodeId, QueueId, SessionId};

/// The entry format version.
const VERSION: u8 = 1;
const BATCH: u8 = 1;
const REMOVED: u8 = 2;
const RETURNED: u8 = 3;
const DROPPED: u8 = 4;
const GONE: u8 = 5;
const ENDED: u8 = 6;
const DELIVERED_TO: u8 = 7;
const TIME: u8 = 8;
const STATE_SET: u8 = 9;
const REFUSED: u8 = 10;
const PAUSED: u8 = 11;
const ACTIVE: u8 = 12;
const CAUSE: u8 = 13;
const UNUSED: u8 = 14;
const HORIZON: u8 = 15;
const KEYS: u8 = 16;
const DEAD_LETTER_SOURCE: u8 = 17;
const LOAD: u8 = 18;
const ANNOTATED: u8 = 19;
const STREAM: u8 = 24;
/// Size of a batch header, excluding the op code.
const BATCH_HEADER_BYTES: usize = 24 + 8 + 4 * 4;
const RUN_BYTES: usize = 12;
pub(crate) const ITEM_BYTES: usize = 8;
const SPAN_BYTES: usize = 20;

/// Consecutive positions in one queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageSpan {
    /// The queue.
    pub queue: QueueId,
    /// The first position.
    pub position: u64,
    /// The number of positions.
    pub count: u32,
}

/// The location of consecutive messages of one queue within an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageRun {
    /// The queue that receives the messages.
    pub queue: QueueId,
    /// The number of messages.
    pub count: u32,
    /// Offset in the entry of the first message's item.
    pub items_at: u32,
    /// Offset in the entry of the block that the items' offsets are relative to.
    pub block_at: u32,
}

impl MessageRun {
    /// Returns the offset in the entry of the `n`th message's item.
    pub(crate) fn item_at(&self, n: u32) -> u32 {
        self.items_at + n * ITEM_BYTES as u32
    }
}

/// One operation of a log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EntryOp<'a> {
    /// A session's publishes and settlements.
    Batch(EntryBatch<'a>),
    /// Messages were removed permanently.
    Removed(MessageSpan),
    /// A delivered message was requeued.
    Returned(QueueId, u64),
    /// The queue was deleted.
    Dropped(QueueId),
    /// The session has ended.
    SessionEnded(SessionId),
    /// All sessions of this and earlier incarnations of the node have ended.
    IncarnationEnded(NodeId, Incarnation),
    /// Messages before this position may have been delivered.
    DeliveredTo(QueueId, u64),
    /// Sets the arrival time of the following batches, in milliseconds since the Unix epoch.
    Time(u64),
    /// Sets the delivery state of messages.
    StateSet(MessageSpan, DeliveryState),
    /// Full queues refused items of a session's next batch.
    Refused(SessionId, RefusedItems),
    /// An operator paused or resumed the queue.
    Paused(QueueId, bool),
    /// The queue has a new single active consumer.
    Active(QueueId, ConsumerId),
    /// Sets the cause of the following removals and state changes.
    Cause(ChangeCause),
    /// The queue has been unused for at least this many milliseconds.
    Unused(QueueId, u64),
    /// No message beyond this horizon has been delivered.
    Horizon(QueueId, DeliveryHorizon),
    /// A stream was changed other than by an append.
    Stream(QueueId, StreamChange),
    /// Keys of the queue's messages were added or have expired.
    Keys(QueueId, KeyUpdate),
    /// A restore changed the queue.
    Load(QueueId, LoadChange),
    /// Replaces the annotations of the message at this position.
    Annotated(QueueId, u64, Annotations),
    /// Says where the queue's dead letters go, in case it is deleted.
    DeadLetterSource(QueueId, Arc<DeadLetterSource>),
}

/// A borrowed view of a batch within an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryBatch<'a> {
    /// The publishing session.
    pub session: SessionId,
    /// Sequence number among the session's batches for this shard, starting at 1.
    pub number: u64,
    runs: &'a [u8],
    removals: &'a [u8],
    items_at: u32,
    block_at: u32,
}

impl EntryBatch<'_> {
    /// Returns the runs. Those of one queue are in arrival order.
    pub fn runs(&self) -> impl Iterator<Item = MessageRun> + '_ {
        let (mut items_at, block_at) = (self.items_at, self.block_at);
        self.runs.chunks_exact(RUN_BYTES).map(move |run| {
            let count = u32_at(run, 8);
            let at = items_at;
            items_at += count * ITEM_BYTES as u32;
            MessageRun {
                queue: QueueId(u64_at(run, 0)),
                count,
                items_at: at,
                block_at,
            }
        })
    }

    /// Returns the spans of removed messages.
    pub fn removals(&self) -> impl Iterator<Item = MessageSpan> + '_ {
        self.removals.chunks_exact(SPAN_BYTES).map(span_of)
    }

    /// Returns a batch with the number 1 and without the removals.
    pub(crate) fn publishes_as_first_batch(self) -> Self {
        Self {
            number: 1,
            removals: &[],
            ..self
        }
    }
}

fn span_of(bytes: &[u8]) -> MessageSpan {
    MessageSpan {
        queue: QueueId(u64_at(bytes, 0)),
        position: u64_at(bytes, 8),
        count: u32_at(bytes, 16),
    }
}

/// The error for an entry that cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("malformed shard log entry at byte {at}")]
pub struct MalformedEntry {
    /// The byte offset at which decoding failed.
    pub at: usize,
}

/// Encodes operations into one log entry.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    bytes: Vec<u8>,
    /// The time last written to the entry, kept to avoid repeating it.
    time_ms: u64,
    /// The cause last written to the entry, kept to avoid repeating it.
    cause: Option<ChangeCause>,
}

impl EntryBuilder {
    /// Whether no operation has been added.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Returns the encoded size in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    fn op(&mut self, kind: u8) -> &mut Vec<u8> {
        if self.bytes.is_empty() {
            self.bytes.push(VERSION);
        }
        self.bytes.push(kind);
        &mut self.bytes
    }

    /// Adds a batch. Each item is a queue with the offset and length of a record in `block`.
    pub fn batch(
        &mut self,
        session: SessionId,
        number: u64,
        items: impl Iterator<Item = (QueueId, u32, u32)> + Clone,
        removals: &[MessageSpan],
        block: &[u8],
    ) {
        let bytes = self.op(BATCH);
        put_session(bytes, session);
        put_u64(bytes, number);
        let head = bytes.len();
        bytes.extend_from_slice(&[0; 16]);
        let (mut runs, mut count, mut current_queue) = (0u32, 0u32, None);
        for (queue, _, _) in items.clone() {
            if current_queue != Some(queue) {
                if current_queue.is_some() {
                    put_u32(bytes, count);
                }
                put_u64(bytes, queue.0);
                (current_queue, count, runs) = (Some(queue), 0, runs + 1);
            }
            count += 1;
        }
        if current_queue.is_some() {
            put_u32(bytes, count);
        }
        let mut item_count = 0u32;
        for (_, offset, len) in items {
            put_u32(bytes, offset);
            put_u32(bytes, len);
            item_count += 1;
        }
        for span in removals {
            put_span(bytes, span);
        }
        // A batch without items does not need its block.
        let block = if item_count == 0 { &[][..] } else { block };
        for (i, n) in [runs, item_count, removals.len() as u32, block.len() as u32]
            .into_iter()
            .enumerate()
        {
            bytes[head + i * 4..head + i * 4 + 4].copy_from_slice(&n.to_le_bytes());
        }
        bytes.extend_from_slice(block);
    }

    /// Records that messages were removed permanently.
    pub fn removed(&mut self, span: &MessageSpan) {
        put_span(self.op(REMOVED), span);
    }

    /// Records that a delivered message was requeued.
    pub fn returned(&mut self, queue: QueueId, position: u64) {
        let bytes = self.op(RETURNED);
        put_u64(bytes, queue.0);
        put_u64(bytes, position);
    }

    /// Records that a queue was deleted.
    pub fn dropped(&mut self, queue: QueueId) {
        put_u64(self.op(DROPPED), queue.0);
    }

    /// Records that a session has ended.
    pub fn session_ended(&mut self, session: SessionId) {
        put_session(self.op(GONE), session);
    }

    /// Records that all sessions of this and earlier incarnations of a node have ended.
    pub fn incarnation_ended(&mut self, node: NodeId, incarnation: Incarnation) {
        let bytes = self.op(ENDED);
        put_u64(bytes, node.0);
        put_u64(bytes, incarnation.0);
    }

    /// Records that messages before `position` may have been delivered.
    pub fn delivered_to(&mut self, queue: QueueId, position: u64) {
        let bytes = self.op(DELIVERED_TO);
        put_u64(bytes, queue.0);
        put_u64(bytes, position);
    }

    /// Sets the arrival time of the following batches.
    pub fn time(&mut self, now_ms: u64) {
        if std::mem::replace(&mut self.time_ms, now_ms) != now_ms {
            put_u64(self.op(TIME), now_ms);
        }
    }

    /// Records the delivery state of the messages in `span`.
    pub fn set_state(&mut self, span: &MessageSpan, state: &DeliveryState) {
        let bytes = self.op(STATE_SET);
        put_span(bytes, span);
        state.encode(bytes);
    }

    /// Records the items of a session's next batch that full queues refused.
    pub fn refused(&mut self, session: SessionId, refused: &RefusedItems) {
        let bytes = self.op(REFUSED);
        put_session(bytes, session);
        refused.encode(bytes);
    }

    /// Records that an operator paused or resumed a queue.
    pub fn paused(&mut self, queue: QueueId, paused: bool) {
        let bytes = self.op(PAUSED);
        put_u64(bytes, queue.0);
        bytes.push(u8::from(paused));
    }

    /// Records a queue's new single active consumer.
    pub fn active(&mut self, queue: QueueId, consumer: ConsumerId) {
        let bytes = self.op(ACTIVE);
        put_u64(bytes, queue.0);
        put_consumer(bytes, consumer);
    }

    /// Sets the cause of the following removals and state changes.
    pub fn cause(&mut self, cause: ChangeCause) {
        if self.cause.replace(cause) != Some(cause) {
            self.op(CAUSE).push(cause as u8);
        }
    }

    /// Records how long a queue has been unused.
    pub fn unused(&mut self, queue: QueueId, unused_ms: u64) {
        let bytes = self.op(UNUSED);
        put_u64(bytes, queue.0);
        put_u64(bytes, unused_ms);
    }

    /// Records a queue's new delivery horizon.
    pub fn horizon(&mut self, queue: QueueId, horizon: &DeliveryHorizon) {
        let bytes = self.op(HORIZON);
        put_u64(bytes, queue.0);
        horizon.encode(bytes);
    }

    /// Records a change of a stream.
    pub fn stream(&mut self, queue: QueueId, change: &StreamChange) {
        let bytes = self.op(STREAM);
        put_u64(bytes, queue.0);
        change.encode(bytes);
    }

    /// Records a change of a queue's keys.
    pub fn keys(&mut self, queue: QueueId, update: &KeyUpdate) {
        let bytes = self.op(KEYS);
        put_u64(bytes, queue.0);
        update.encode(bytes);
    }

    /// Records where a queue's dead letters go.
    pub fn dead_letter_source(&mut self, queue: QueueId, source: &DeadLetterSource) {
        let bytes = self.op(DEAD_LETTER_SOURCE);
        put_u64(bytes, queue.0);
        source.encode(bytes);
    }

    /// Records a change that a restore makes.
    pub fn load(&mut self, queue: QueueId, change: &LoadChange) {
        let bytes = self.op(LOAD);
        put_u64(bytes, queue.0);
        change.encode(bytes);
    }

    /// Records all annotations of a message.
    pub fn annotated(&mut self, queue: QueueId, position: u64, annotations: &Annotations) {
        let bytes = self.op(ANNOTATED);
        put_u64(bytes, queue.0);
        put_u64(bytes, position);
        annotations.encode(bytes);
    }

    /// Returns the encoded entry and resets the builder.
    pub fn take(&mut self) -> Bytes {
        std::mem::take(self).bytes.into()
    }
}

fn put_span(bytes: &mut Vec<u8>, span: &MessageSpan) {
    put_u64(bytes, span.queue.0);
    put_u64(bytes, span.position);
    put_u32(bytes, span.count);
}

#[inline]
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut n = [0; 8];
    n.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(n)
}

#[inline]
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut n = [0; 4];
    n.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(n)
}

fn session_at(bytes: &[u8], at: usize) -> SessionId {
    SessionId {
        node: NodeId(u64_at(bytes, at)),
        incarnation: Incarnation(u64_at(bytes, at + 8)),
        number: u64_at(bytes, at + 16),
    }
}

/// Iterates over the operations of an entry. An empty entry has none.
#[derive(Debug)]
pub struct EntryReader<'a> {
    entry: &'a [u8],
    at: usize,
}

impl<'a> EntryReader<'a> {
    /// Creates a reader at the start of `entry`.
    pub fn new(entry: &'a [u8]) -> Self {
        Self { entry, at: 0 }
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], MalformedEntry> {
        let bad = MalformedEntry { at: self.at };
        let end = self.at.checked_add(len).ok_or(bad)?;
        let taken = self.entry.get(self.at..end).ok_or(bad)?;
        self.at = end;
        Ok(taken)
    }

    fn table(&mut self, count: u32, each: usize) -> Result<&'a [u8], MalformedEntry> {
        let bad = MalformedEntry { at: self.at };
        self.take((count as usize).checked_mul(each).ok_or(bad)?)
    }

    fn next_op(&mut self) -> Result<EntryOp<'a>, MalformedEntry> {
        if self.at == 0 && self.take(1)? != [VERSION] {
            return Err(MalformedEntry { at: 0 });
        }
        let at = self.at;
        let bad = MalformedEntry { at };
        Ok(match self.take(1)? {
            [BATCH] => {
                let head = self.take(BATCH_HEADER_BYTES)?;
                let [runs, items, removals, block] = [32, 36, 40, 44].map(|i| u32_at(head, i));
                let runs = self.table(runs, RUN_BYTES)?;
                let counted: u64 = runs
                    .chunks_exact(RUN_BYTES)
                    .map(|run| u64::from(u32_at(run, 8)))
                    .sum();
                if counted != u64::from(items) {
                    return Err(bad);
                }
                let items_at = u32::try_from(self.at).map_err(|_| bad)?;
                let items = self.table(items, ITEM_BYTES)?;
                let removals = self.table(removals, SPAN_BYTES)?;
                let block_at = u32::try_from(self.at).map_err(|_| bad)?;
                self.take(block as usize)?;
                let inside = |item: &[u8]| {
                    u64::from(u32_at(item, 0)) + u64::from(u32_at(item, 4)) <= u64::from(block)
                };
                if !items.chunks_exact(ITEM_BYTES).all(inside) {
                    return Err(bad);
                }
                EntryOp::Batch(EntryBatch {
                    session: session_at(head, 0),
                    number: u64_at(head, 24),
                    runs,
                    removals,
                    items_at,
                    block_at,
                })
            }
            [REMOVED] => EntryOp::Removed(span_of(self.take(SPAN_BYTES)?)),
            [RETURNED] => {
                let op = self.take(16)?;
                EntryOp::Returned(QueueId(u64_at(op, 0)), u64_at(op, 8))
            }
            [DROPPED] => EntryOp::Dropped(QueueId(u64_at(self.take(8)?, 0))),
            [GONE] => EntryOp::SessionEnded(session_at(self.take(24)?, 0)),
            [ENDED] => {
                let op = self.take(16)?;
                EntryOp::IncarnationEnded(NodeId(u64_at(op, 0)), Incarnation(u64_at(op, 8)))
            }
            [DELIVERED_TO] => {
                let op = self.take(16)?;
                EntryOp::DeliveredTo(QueueId(u64_at(op, 0)), u64_at(op, 8))
            }
            [TIME] => EntryOp::Time(self.read(ByteReader::u64)?),
            [STATE_SET] => EntryOp::StateSet(
                span_of(self.take(SPAN_BYTES)?),
                self.read(DeliveryState::decode)?,
            ),
            [REFUSED] => EntryOp::Refused(
                self.read(ByteReader::session)?,
                self.read(RefusedItems::decode)?,
            ),
            [PAUSED] => EntryOp::Paused(
                QueueId(self.read(ByteReader::u64)?),
                self.read(ByteReader::flag)?,
            ),
            [ACTIVE] => EntryOp::Active(
                QueueId(self.read(ByteReader::u64)?),
                self.read(ByteReader::consumer)?,
            ),
            [CAUSE] => EntryOp::Cause(
                *ChangeCause::ALL
                    .get(usize::from(self.take(1)?[0]))
                    .ok_or(bad)?,
            ),
            [UNUSED] => EntryOp::Unused(
                QueueId(self.read(ByteReader::u64)?),
                self.read(ByteReader::u64)?,
            ),
            [STREAM] => EntryOp::Stream(
                QueueId(self.read(ByteReader::u64)?),
                self.read(StreamChange::decode)?,
            ),
            [HORIZON] => EntryOp::Horizon(
                QueueId(self.read(ByteReader::u64)?),
                self.read(DeliveryHorizon::decode)?,
            ),
            [KEYS] => EntryOp::Keys(
                QueueId(self.read(ByteReader::u64)?),
                self.read(KeyUpdate::decode)?,
            ),
            [DEAD_LETTER_SOURCE] => EntryOp::DeadLetterSource(
                QueueId(self.read(ByteReader::u64)?),
                self.read(DeadLetterSource::decode)?.into(),
            ),
            [ANNOTATED] => EntryOp::Annotated(
                QueueId(self.read(ByteReader::u64)?),
                self.read(ByteReader::u64)?,
                self.read(Annotations::decode)?,
            ),
            [LOAD] => EntryOp::Load(
                QueueId(self.read(ByteReader::u64)?),
                self.read(LoadChange::decode)?,
            ),
            _ => return Err(bad),
        })
    }

    fn read<T>(
        &mut self,
        part: impl FnOnce(&mut ByteReader<'a>) -> Option<T>,
    ) -> Result<T, MalformedEntry> {
        let mut read = ByteReader(&self.entry[self.at..]);
        let part = part(&mut read).ok_or(MalformedEntry { at: self.at })?;
        self.at = self.entry.len() - read.0.len();
        Ok(part)
    }
}

impl<'a> Iterator for EntryReader<'a> {
    type Item = Result<EntryOp<'a>, MalformedEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.at >= self.entry.len() {
            return None;
        }
        let op = self.next_op();
        if op.is_err() {
            self.at = self.entry.len();
        }
        Some(op)
    }
}

/// Returns the offset and length, within the entry, of a run's `n`th record, or `None` if the entry
/// is too short.
#[inline]
pub fn record_at(entry: &[u8], items_at: u32, block_at: u32, n: u32) -> Option<(u32, u32)> {
    let at = items_at as usize + n as usize * ITEM_BYTES;
    let item = entry.get(at..at + ITEM_BYTES)?;
    let (offset, len) = (u32_at(item, 0), u32_at(item, 4));
    let start = block_at.checked_add(offset)?;
    let end = start.checked_add(len)?;
    (end as usize <= entry.len()).then_some((start, len))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session(number: u64) -> SessionId {
        SessionId {
            node: NodeId(3),
            incarnation: Incarnation(2),
            number,
        }
    }

    fn sample() -> Bytes {
        let mut b = EntryBuilder::default();
        let (a, c) = (QueueId(7), QueueId(9));
        b.batch(
            session(1),
            5,
            [(a, 0, 3), (a, 3, 2), (c, 0, 3)].into_iter(),
            &[MessageSpan {
                queue: c,
                position: 11,
                count: 4,
            }],
            b"helloworld",
        );
        b.removed(&MessageSpan {
            queue: a,
            position: 1,
            count: 2,
        });
        b.returned(a, 8);
        b.dropped(c);
        b.session_ended(session(4));
        b.incarnation_ended(NodeId(8), Incarnation(6));
        b.delivered_to(a, u64::MAX);
        b.take()
    }

    #[test]
    fn operations_round_trip_in_order() {
        let entry = sample();
        let ops: Vec<_> = EntryReader::new(&entry).collect::<Result<_, _>>().unwrap();
        let EntryOp::Batch(batch) = &ops[0] else {
            panic!()
        };
        assert_eq!((batch.session, batch.number), (session(1), 5));
        let runs: Vec<_> = batch.runs().collect();
        assert_eq!(runs.len(), 2);
        assert_eq!((runs[0].queue, runs[0].count), (QueueId(7), 2));
        assert_eq!((runs[1].queue, runs[1].count), (QueueId(9), 1));
        let text = |run: &MessageRun, n| {
            let (start, len) = record_at(&entry, run.items_at, run.block_at, n).unwrap();
            &entry[start as usize..(start + len) as usize]
        };
        assert_eq!(
            (text(&runs[0], 0), text(&runs[0], 1), text(&runs[1], 0)),
            (&b"hel"[..], &b"lo"[..], &b"hel"[..])
        );
        assert_eq!(batch.removals().next().map(|s| s.count), Some(4));
        assert_eq!(
            ops[1..],
            [
                EntryOp::Removed(MessageSpan {
                    queue: QueueId(7),
                    position: 1,
                    count: 2
                }),
                EntryOp::Returned(QueueId(7), 8),
                EntryOp::Dropped(QueueId(9)),
                EntryOp::SessionEnded(session(4)),
                EntryOp::IncarnationEnded(NodeId(8), Incarnation(6)),
                EntryOp::DeliveredTo(QueueId(7), u64::MAX),
            ]
        );
        assert_eq!(EntryReader::new(&[]).count(), 0);
    }

    #[test]
    fn truncated_or_corrupt_entry_never_panics() {
        let entry = sample();
        for end in 1..entry.len() {
            let whole = EntryReader::new(&entry[..end]).all(|op| op.is_ok());
            let ops = EntryReader::new(&entry[..end]).count();
            assert!(!whole || ops < 7, "cut at {end}");
        }
        for at in 0..entry.len() {
            for bit in 0..8 {
                let mut bad = entry.to_vec();
                bad[at] ^= 1 << bit;
                for op in EntryReader::new(&bad).flatten() {
                    if let EntryOp::Batch(batch) = op {
                        for run in batch.runs() {
                            for n in 0..run.count {
                                assert!(record_at(&bad, run.items_at, run.block_at, n).is_some());
                            }
                        }
                    }
                }
            }
        }
    }
}
