//! Encodes a log entry in the [format](super) that replicas read.

use super::{
    ACTIVE, ANNOTATED, BATCH, CAUSE, DEAD_LETTER_SOURCE, DELIVERED_TO, DROPPED, EARLY, ENDED, GONE,
    HORIZON, KEYS, LOAD, MessageSpan, PAUSED, REFUSED, REMOVED, SEALED, SKIPPED, STATE_SET, STREAM,
    TIME, TTLS, UNUSED, VERSION,
};
use crate::codec::{put_consumer, put_session, put_u32, put_u64};
use crate::stream::StreamChange;
use crate::types::annotations::Annotations;
use crate::types::cause::ChangeCause;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::delivery_state::DeliveryState;
use crate::types::horizon::DeliveryHorizon;
use crate::types::keys::KeyUpdate;
use crate::types::load::LoadChange;
use crate::types::refused_items::RefusedItems;
use crate::types::ttl_history::TtlHistory;
use bytes::Bytes;
use warren_model::{ConsumerId, Incarnation, NodeId, QueueId, SessionId};

/// A smaller block is cheaper to copy than to share, and would pin a much larger receive buffer.
pub(crate) const SHARED_BYTES_MIN: usize = 16 << 10;

/// Encodes operations into one log entry.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    /// The start of the entry, up to its last shared block.
    parts: Vec<Bytes>,
    parts_len: usize,
    /// The rest of the entry.
    bytes: Vec<u8>,
    /// The time last written to the entry, kept to avoid repeating it.
    time_ms: u64,
    /// The cause last written to the entry, kept to avoid repeating it.
    cause: Option<ChangeCause>,
}

impl EntryBuilder {
    /// Whether no operation has been added.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty() && self.bytes.is_empty()
    }

    /// Returns the encoded size in bytes.
    pub fn len(&self) -> usize {
        self.parts_len + self.bytes.len()
    }

    fn op(&mut self, kind: u8) -> &mut Vec<u8> {
        if self.is_empty() {
            self.bytes.push(VERSION);
        }
        self.bytes.push(kind);
        &mut self.bytes
    }

    /// Starts an operation on one queue.
    fn queue_op(&mut self, kind: u8, queue: QueueId) -> &mut Vec<u8> {
        let bytes = self.op(kind);
        put_u64(bytes, queue.0);
        bytes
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
        let len = self.batch_head(session, number, items, removals, block.len());
        self.bytes.extend_from_slice(&block[..len]);
    }

    /// Like [`Self::batch`], but does not copy a large block.
    pub(crate) fn shared_batch(
        &mut self,
        session: SessionId,
        number: u64,
        items: impl Iterator<Item = (QueueId, u32, u32)> + Clone,
        block: &Bytes,
    ) {
        let len = self.batch_head(session, number, items, &[], block.len());
        if len < SHARED_BYTES_MIN {
            return self.bytes.extend_from_slice(&block[..len]);
        }
        let head = Bytes::from(std::mem::take(&mut self.bytes));
        self.parts_len += head.len() + len;
        self.parts.extend([head, block.clone()]);
    }

    /// Adds a batch up to its block, and returns the number of bytes that must follow.
    fn batch_head(
        &mut self,
        session: SessionId,
        number: u64,
        items: impl Iterator<Item = (QueueId, u32, u32)> + Clone,
        removals: &[MessageSpan],
        block_len: usize,
    ) -> usize {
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
        let block_len = if item_count == 0 { 0 } else { block_len };
        for (i, n) in [runs, item_count, removals.len() as u32, block_len as u32]
            .into_iter()
            .enumerate()
        {
            bytes[head + i * 4..head + i * 4 + 4].copy_from_slice(&n.to_le_bytes());
        }
        block_len
    }

    /// Records that messages were removed permanently.
    pub fn removed(&mut self, span: &MessageSpan) {
        put_span(self.op(REMOVED), span);
    }

    /// Records that a delivered message was requeued, as releases without delivery states did.
    #[cfg(test)]
    pub(crate) fn returned(&mut self, queue: QueueId, position: u64) {
        put_u64(self.queue_op(super::RETURNED, queue), position);
    }

    /// Records that a queue was deleted.
    pub fn dropped(&mut self, queue: QueueId) {
        self.queue_op(DROPPED, queue);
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
        put_u64(self.queue_op(DELIVERED_TO, queue), position);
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
        self.queue_op(PAUSED, queue).push(u8::from(paused));
    }

    /// Records that a queue accepts no more messages, and must be deleted.
    pub fn sealed(&mut self, queue: QueueId) {
        self.queue_op(SEALED, queue);
    }

    /// Records that a queue's leaders may deliver messages before their commit.
    pub fn early(&mut self, queue: QueueId) {
        self.queue_op(EARLY, queue);
    }

    /// Records that a queue's next message gets at least this position.
    pub fn skipped(&mut self, queue: QueueId, position: u64) {
        put_u64(self.queue_op(SKIPPED, queue), position);
    }

    /// Records a queue's new single active consumer.
    pub fn active(&mut self, queue: QueueId, consumer: ConsumerId) {
        put_consumer(self.queue_op(ACTIVE, queue), consumer);
    }

    /// Sets the cause of the following removals and state changes.
    pub fn cause(&mut self, cause: ChangeCause) {
        if self.cause.replace(cause) != Some(cause) {
            self.op(CAUSE).push(cause as u8);
        }
    }

    /// Records how long a queue has been unused.
    pub fn unused(&mut self, queue: QueueId, unused_ms: u64) {
        put_u64(self.queue_op(UNUSED, queue), unused_ms);
    }

    /// Records a queue's new delivery horizon.
    pub fn horizon(&mut self, queue: QueueId, horizon: &DeliveryHorizon) {
        horizon.encode(self.queue_op(HORIZON, queue));
    }

    /// Records the queue TTLs that a queue's messages keep.
    pub fn ttls(&mut self, queue: QueueId, history: &TtlHistory) {
        history.encode(self.queue_op(TTLS, queue));
    }

    /// Records a change of a stream.
    pub fn stream(&mut self, queue: QueueId, change: &StreamChange) {
        change.encode(self.queue_op(STREAM, queue));
    }

    /// Records a change of a queue's keys.
    pub fn keys(&mut self, queue: QueueId, update: &KeyUpdate) {
        update.encode(self.queue_op(KEYS, queue));
    }

    /// Records where a queue's dead letters go.
    pub fn dead_letter_source(&mut self, queue: QueueId, source: &DeadLetterSource) {
        source.encode(self.queue_op(DEAD_LETTER_SOURCE, queue));
    }

    /// Records a change that a restore makes.
    pub fn load(&mut self, queue: QueueId, change: &LoadChange) {
        change.encode(self.queue_op(LOAD, queue));
    }

    /// Records all annotations of a message.
    pub fn annotated(&mut self, queue: QueueId, position: u64, annotations: &Annotations) {
        let bytes = self.queue_op(ANNOTATED, queue);
        put_u64(bytes, position);
        annotations.encode(bytes);
    }

    /// Returns the encoded entry and resets the builder.
    pub fn take(&mut self) -> Bytes {
        self.take_parts().concat().into()
    }

    /// Like [`Self::take`], but leaves the concatenation to the log, which also adds a header.
    pub(crate) fn take_parts(&mut self) -> Vec<Bytes> {
        let Self {
            mut parts, bytes, ..
        } = std::mem::take(self);
        parts.push(bytes.into());
        parts
    }
}

fn put_span(bytes: &mut Vec<u8>, span: &MessageSpan) {
    put_u64(bytes, span.queue.0);
    put_u64(bytes, span.position);
    put_u32(bytes, span.count);
}
