//! Reports the steps of the messages that their publisher's node has marked for spans. The leader
//! collects the steps after each call.
//!
//! A message that simply waits needs no state, because its record has the mark. The record may be on
//! disk when the message is settled, so the queue *follows* a message while it is unacked or
//! in flight as a dead letter. A new leader follows none of those that were delivered.
//!
//! Invariants:
//! - A queue follows at most [`FOLLOWED_MAX`] messages, and none that it has removed.
//! - A message has at most one [final](MessageStep::is_final) step. After [`ROUNDS_MAX`] requeues, its
//!   waits and requeues are no longer reported.
//!
//! Cost: an unmarked message costs one test of its header per delivery, and a lookup per removal while
//! the queue follows others.

use super::{Admission, Queue, Record};
use crate::types::cause::ChangeCause;
use crate::types::discard::DiscardReason;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use warren_model::message::Message;
use warren_model::metadata::{RecordFlags, has_spans};
use warren_model::spans::{MessageStep, ROUNDS_MAX, TracedMessage};

/// The most messages that a queue follows. Further ones lose their next span.
pub(crate) const FOLLOWED_MAX: usize = 1024;
/// The approximate memory of a followed message besides its facts, including node slack.
const FOLLOWED_BYTES: u64 = 96;

/// A step of a marked message that has just ended.
#[derive(Clone, Debug)]
pub struct QueueSpan {
    /// The message.
    pub message: Arc<TracedMessage>,
    /// The step, and its outcome.
    pub step: MessageStep,
    /// The queue time at which the step began, if it has a duration.
    pub since_ms: Option<u64>,
}

/// The spans that a queue has produced in one call.
#[derive(Debug, Default)]
pub struct FinishedSpans {
    /// The spans, in order.
    pub spans: Vec<QueueSpan>,
    /// The number of spans that are missing, because the queue followed too many messages.
    pub dropped: u64,
}

#[derive(Debug)]
struct Followed {
    message: Arc<TracedMessage>,
    /// When it was delivered or sent to its dead-letter targets, until that step ends.
    since_ms: Option<u64>,
}

/// The state of a queue that follows a message, or has spans to collect.
#[derive(Debug, Default)]
pub(super) struct SpanState {
    followed: BTreeMap<u64, Followed>,
    followed_bytes: u64,
    finished: FinishedSpans,
}

fn read_marked(record: &[u8]) -> Option<Arc<TracedMessage>> {
    let message = Message::read(record, 0).ok()?;
    TracedMessage::read(message.properties, message.routing_key).map(Arc::new)
}

impl SpanState {
    pub(super) fn memory_bytes(&self) -> u64 {
        self.followed_bytes
    }

    /// Reports the wait of a marked message that is being delivered, and begins its settlement.
    #[cold]
    pub(super) fn deliver(
        &mut self,
        (position, record): (u64, &Record<'_>),
        (redelivered, returns): (bool, u32),
        now_ms: u64,
    ) {
        let Some(message) = read_marked(record.bytes()) else {
            return;
        };
        let (step, since_ms) = match redelivered {
            true => (MessageStep::Redelivered, None),
            false => (MessageStep::Delivered, Some(record.arrived_ms)),
        };
        if returns < ROUNDS_MAX {
            self.report(message.clone(), step, since_ms);
        }
        self.follow(position, message, Some(now_ms));
    }

    /// Stops following removed messages. A removal by a consumer ends a settlement.
    #[cold]
    pub(super) fn messages_removed(&mut self, positions: Range<u64>, cause: ChangeCause) {
        let step = (cause == ChangeCause::Accepted)
            .then_some(MessageStep::Acked)
            .or((cause == ChangeCause::Taken).then_some(MessageStep::AutoAcked));
        while let Some((&position, _)) = self.followed.range(positions.clone()).next() {
            if let Some(step) = step {
                self.end_step(position, step);
            }
            self.forget(position);
        }
    }

    /// Follows a message. Without room, it counts the span that would have ended at `since_ms`.
    fn follow(&mut self, position: u64, message: Arc<TracedMessage>, since_ms: Option<u64>) {
        self.forget(position);
        if self.followed.len() >= FOLLOWED_MAX {
            return self.finished.dropped += u64::from(since_ms.is_some());
        }
        self.followed_bytes += FOLLOWED_BYTES + message.memory_bytes();
        self.followed
            .insert(position, Followed { message, since_ms });
    }

    /// Stops following the messages that `is_kept` does not select.
    pub(super) fn retain(&mut self, is_kept: impl Fn(u64) -> bool) {
        let others = self.followed.keys().copied().filter(|at| !is_kept(*at));
        for position in Vec::from_iter(others) {
            self.forget(position);
        }
    }

    fn forget(&mut self, position: u64) {
        if let Some(Followed { message, .. }) = self.followed.remove(&position) {
            self.followed_bytes -= FOLLOWED_BYTES + message.memory_bytes();
        }
        debug_assert_eq!(self.followed.is_empty(), self.followed_bytes == 0);
    }

    fn end_step(&mut self, position: u64, step: MessageStep) {
        if let Some(followed) = self.followed.get_mut(&position) {
            let (message, since_ms) = (followed.message.clone(), followed.since_ms.take());
            self.report(message, step, since_ms);
        }
    }

    fn report(&mut self, message: Arc<TracedMessage>, step: MessageStep, since_ms: Option<u64>) {
        self.finished.spans.push(QueueSpan {
            message,
            step,
            since_ms,
        });
    }
}

impl Queue {
    /// Follows a message if `record` is marked. `since_ms` is the start of its current step.
    #[inline]
    pub(super) fn follow(&mut self, position: u64, record: &[u8], since_ms: Option<u64>) {
        if has_spans(record)
            && let Some(message) = read_marked(record)
        {
            let spans = self.spans.get_or_insert_default();
            spans.follow(position, message, since_ms);
        }
    }

    /// Follows a marked message that has just been looked up in order to discard it.
    #[cold]
    pub(super) fn follow_dying(&mut self, position: u64) {
        let record = self.records.get(position);
        let Some(message) = record.and_then(|record| read_marked(record.bytes())) else {
            return;
        };
        let spans = self.spans.get_or_insert_default();
        spans.finished.dropped += u64::from(spans.followed.len() >= FOLLOWED_MAX);
        spans.follow(position, message, None);
    }

    /// Ends the current step of a message, if the queue follows it.
    #[inline]
    pub(super) fn end_step(&mut self, position: u64, step: MessageStep) {
        if let Some(spans) = &mut self.spans {
            spans.end_step(position, step);
        }
    }

    /// Ends the settlement of a message that has now been requeued `returns` times.
    #[inline]
    pub(super) fn end_by_requeue(&mut self, position: u64, cause: ChangeCause, returns: u32) {
        if let Some(spans) = &mut self.spans
            && returns <= ROUNDS_MAX
        {
            spans.end_step(position, MessageStep::Requeued(cause.name()));
        }
    }

    /// Stops following a message that waits again, or is parked.
    #[inline]
    pub(super) fn unfollow(&mut self, position: u64) {
        if let Some(spans) = &mut self.spans {
            spans.forget(position);
        }
    }

    /// Reports a publish that the queue does not store, if `record` is marked.
    #[cold]
    pub(crate) fn report_unstored(&mut self, record: &[u8], admission: Admission) {
        let reason = match admission {
            // A refused dead letter stays in its source, which tries again.
            Admission::Refused if RecordFlags::of(record).has(RecordFlags::DEAD_LETTER) => return,
            Admission::Refused => "refused",
            Admission::Duplicate => DiscardReason::Duplicate.name(),
            Admission::Shed => DiscardReason::Maxlen.name(),
            Admission::Accepted
            | Admission::RefusedAndDeadLettered
            | Admission::Forwarded
            | Admission::Deletion => return,
        };
        if has_spans(record)
            && let Some(message) = read_marked(record)
        {
            let spans = self.spans.get_or_insert_default();
            spans.report(message, MessageStep::Discarded(reason), None);
        }
    }

    /// Returns the spans since the last call, if there are any.
    #[inline]
    pub(crate) fn take_spans(&mut self) -> Option<FinishedSpans> {
        let finished = std::mem::take(&mut self.spans.as_mut()?.finished);
        self.spans.take_if(|spans| spans.followed.is_empty());
        (!finished.spans.is_empty() || finished.dropped > 0).then_some(finished)
    }
}
