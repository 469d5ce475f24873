//! The entries of a term: the one that is being gathered, those that wait, and those under way.

use crate::calls::{QueueRequest, QueueResponse};
use crate::entry::{EntryBuilder, MessageSpan};
use crate::mark::DeliveryPhase;
use crate::queue::QueueChange;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use warren_model::{FeatureLevel, QueueId, SessionId};

/// Entries under way at once: a few, so that the disk and the followers never wait, and what comes
/// meanwhile makes the next one larger.
const IN_FLIGHT_MAX: usize = 4;
/// An entry of so many bytes is complete. One batch more may be in it: some MiB that followers get
/// and store within their deadlines, however many publish at once.
const ENTRY_BYTES: usize = 8 << 20;
/// How long settlements wait for publishes to share an entry with.
pub(super) const LAZY_DELAY: Duration = Duration::from_millis(5);

/// Something that is due when everything that was gathered before it is applied.
#[derive(Debug)]
pub(super) enum DeferredAction {
    /// A session gets this answer.
    Respond(SessionId, u64, QueueResponse),
    /// The hand-over of the shard's leadership goes on.
    HandOver,
    /// A closed queue is deleted, if it may be by now.
    Delete(QueueRequest),
    /// A queue answers again: the log has that it is used.
    IdleTimerReset(QueueId),
}

#[derive(Debug, Default)]
pub(super) struct EntryPipeline {
    /// The next entry.
    pending: EntryBuilder,
    deferred: Vec<DeferredAction>,
    /// When it is proposed at the latest.
    deadline: Option<Duration>,
    /// Complete entries that wait until fewer are under way.
    complete: VecDeque<(Bytes, Vec<DeferredAction>)>,
    /// Since when each is.
    in_flight: VecDeque<(Duration, Vec<DeferredAction>)>,
}

impl EntryPipeline {
    /// The next entry, for something that may wait a little.
    pub(super) fn lazily(&mut self) -> &mut EntryBuilder {
        &mut self.pending
    }

    /// The next entry, for something that somebody waits for.
    pub(super) fn urgently(&mut self) -> &mut EntryBuilder {
        self.deadline = Some(Duration::ZERO);
        &mut self.pending
    }

    /// A change of a queue, as a cluster of this level reads it.
    pub(super) fn add_change(&mut self, queue: QueueId, change: QueueChange, level: FeatureLevel) {
        if let QueueChange::Removed(_, cause) | QueueChange::StateSet(_, _, cause) = change
            && level >= FeatureLevel::CAUSES
        {
            self.pending.cause(cause);
        }
        match change {
            QueueChange::Removed(run, _) => {
                spans(queue, run).for_each(|span| self.lazily().removed(&span))
            }
            // Only a cluster that has marks leads to any other state.
            QueueChange::StateSet(run, state, _)
                if level < FeatureLevel::QUEUE_SETTINGS && state.phase == DeliveryPhase::Ready =>
            {
                run.for_each(|position| self.lazily().returned(queue, position));
            }
            QueueChange::StateSet(run, state, _) => {
                let entry = match state.phase {
                    DeliveryPhase::DeadLettering(_) => self.urgently(),
                    DeliveryPhase::Ready | DeliveryPhase::Delayed | DeliveryPhase::Parked(_) => {
                        self.lazily()
                    }
                };
                spans(queue, run).for_each(|span| entry.set_state(&span, &state));
            }
            QueueChange::Paused(paused) => self.urgently().paused(queue, paused),
            QueueChange::Active(consumer) => self.urgently().active(queue, consumer),
        }
    }

    /// Something is due when all that was gathered so far is applied. Given back if that is so now.
    pub(super) fn defer_until_applied(&mut self, action: DeferredAction) -> Option<DeferredAction> {
        if !self.pending.is_empty() {
            self.urgently();
            self.deferred.push(action);
            return None;
        }
        let complete = self.complete.back_mut().map(|(_, actions)| actions);
        let Some(last) = complete.or(self.in_flight.back_mut().map(|(_, actions)| actions)) else {
            return Some(action);
        };
        last.push(action);
        None
    }

    /// Closes the next entry if it is large.
    pub(super) fn complete_if_large(&mut self) {
        if self.pending.len() >= ENTRY_BYTES {
            let entry = self.take_pending();
            self.complete.push_back(entry);
        }
    }

    fn take_pending(&mut self) -> (Bytes, Vec<DeferredAction>) {
        self.deadline = None;
        (self.pending.take(), std::mem::take(&mut self.deferred))
    }

    /// When the next entry has waited for long enough, if that is still to come.
    pub(super) fn next_deadline(&mut self, now: Duration) -> Option<Duration> {
        let waits = !self.pending.is_empty();
        let deadline = waits.then(|| *self.deadline.get_or_insert(now + LAZY_DELAY));
        deadline.filter(|deadline| *deadline > now)
    }

    /// The next entry to propose, if one need not wait and few enough are under way.
    pub(super) fn next_entry(&mut self, now: Duration) -> Option<Bytes> {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let is_due = self.deadline.is_some_and(|at| at <= now) && !self.pending.is_empty();
        let next = self.complete.pop_front();
        let (payload, actions) = next.or_else(|| is_due.then(|| self.take_pending()))?;
        self.in_flight.push_back((now, actions));
        Some(payload)
    }

    /// The oldest entry under way is applied: since when it was, and what is due now.
    pub(super) fn pop_applied(&mut self) -> Option<(Duration, Vec<DeferredAction>)> {
        self.in_flight.pop_front()
    }
}

fn spans(queue: QueueId, run: Range<u64>) -> impl Iterator<Item = MessageSpan> {
    let end = run.end;
    run.step_by(u32::MAX as usize)
        .map(move |position| MessageSpan {
            queue,
            position,
            count: u32::try_from(end - position).unwrap_or(u32::MAX),
        })
}
