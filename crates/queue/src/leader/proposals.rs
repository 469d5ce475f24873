//! Batches a shard leader's changes into log entries, and limits how many are in flight.
//!
//! Changes are added to a pending entry. It is proposed immediately if it contains an urgent
//! change, and otherwise after a short delay. Actions can be deferred until all earlier changes
//! have been applied.

use super::QueueDeletion;
use super::streams::PendingQuery;
use crate::format::entry::{EntryBuilder, MessageSpan};
use crate::protocol::{QueueRequest, QueueResponse};
use crate::queue::QueueChange;
use crate::types::delivery_state::DeliveryPhase;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use warren_model::{QueueId, SessionId};

/// Maximum entries in flight. A few keep the disk and the followers busy, and changes that arrive
/// meanwhile make the next entry larger.
const IN_FLIGHT_MAX: usize = 4;
/// The size at which an entry is closed; it may overshoot by one batch. Followers can receive and
/// store a few MiB within their timeouts, however many clients publish at once.
const ENTRY_BYTES: usize = 8 << 20;
/// How long changes that no client awaits, such as settlements, wait to share an entry. A shard whose
/// queues are only consumed from therefore syncs about 20 times per second.
const LAZY_DELAY: Duration = Duration::from_millis(50);

/// An action that runs once all earlier changes have been applied.
#[derive(Debug)]
pub(super) enum DeferredAction {
    /// Sends a response to a session.
    Respond(SessionId, u64, QueueResponse),
    /// Reports a flush as complete.
    CompleteFlush,
    /// Resumes deliveries after the failed handover with this number.
    EndHandover(u64),
    /// Deletes a closed queue if the request's conditions hold.
    Delete(QueueRequest),
    /// Proposes a deletion, now that every later leader finds its queue sealed.
    DeleteSealed(Box<QueueDeletion>),
    /// Removes all but the dead letters from a deleted queue.
    PurgeDeleted(QueueId),
    /// Lets a queue respond again, now that the reset of its idle time is in the log.
    IdleTimerReset(QueueId),
    /// Responds to a query about a stream.
    StreamQuery(PendingQuery),
    /// Reads a store, now that it has the writes that preceded the request.
    ReadStore(QueueRequest),
}

/// The pending, queued and in-flight entries of one term.
#[derive(Debug, Default)]
pub(super) struct EntryPipeline {
    /// The entry being built.
    pending: EntryBuilder,
    deferred: Vec<DeferredAction>,
    /// The latest time at which the pending entry is proposed.
    deadline: Option<Duration>,
    /// Closed entries that wait for an in-flight slot.
    complete: VecDeque<(Vec<Bytes>, Vec<DeferredAction>)>,
    /// The proposal time and deferred actions of each in-flight entry.
    in_flight: VecDeque<(Duration, Vec<DeferredAction>)>,
    /// The size of each in-flight and closed entry, oldest first.
    sizes: VecDeque<u64>,
    /// The number of entries that have been closed.
    closed_count: u64,
}

impl EntryPipeline {
    /// Returns the pending entry, for a change that can wait briefly.
    pub(super) fn lazily(&mut self) -> &mut EntryBuilder {
        &mut self.pending
    }

    /// Returns the pending entry and makes it due immediately, for a change that is being awaited.
    pub(super) fn urgently(&mut self) -> &mut EntryBuilder {
        self.due_by(Duration::ZERO)
    }

    /// Returns the pending entry and makes it due at `time` at the latest.
    pub(super) fn due_by(&mut self, time: Duration) -> &mut EntryBuilder {
        self.deadline = Some(self.deadline.map_or(time, |due| due.min(time)));
        &mut self.pending
    }

    /// Makes the pending entry due immediately, if it has any change.
    pub(super) fn hurry(&mut self) {
        if !self.pending.is_empty() {
            self.urgently();
        }
    }

    /// Returns the number of the entry with the latest change, counted from 1.
    pub(super) fn last_entry(&self) -> u64 {
        self.closed_count + u64::from(!self.pending.is_empty())
    }

    /// Returns the number of the entry that gets the next change.
    pub(super) fn pending_entry(&self) -> u64 {
        self.closed_count + 1
    }

    /// Returns the number of entries that have been applied.
    pub(super) fn applied_count(&self) -> u64 {
        self.closed_count - self.sizes.len() as u64
    }

    /// Adds a queue's change to the pending entry.
    pub(super) fn add_change(&mut self, queue: QueueId, change: QueueChange) {
        if let QueueChange::Removed(_, cause) | QueueChange::StateSet(_, _, cause) = change {
            self.pending.cause(cause);
        }
        match change {
            QueueChange::Removed(run, _) => {
                spans(queue, run).for_each(|span| self.lazily().removed(&span))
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
            QueueChange::Annotated(at, added) => self.lazily().annotated(queue, at, &added),
            QueueChange::Paused(paused) => self.urgently().paused(queue, paused),
            QueueChange::Active(consumer) => self.urgently().active(queue, consumer),
            QueueChange::Horizon(horizon) => self.urgently().horizon(queue, &horizon),
            QueueChange::Ttls(ttls) => self.lazily().ttls(queue, &ttls),
            QueueChange::Early => self.lazily().early(queue),
            QueueChange::Skipped(next) => self.lazily().skipped(queue, next),
            QueueChange::Keys(update) => self.lazily().keys(queue, &update),
        }
    }

    /// Defers `action` until all changes so far have been applied. Returns it if they already are.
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

    /// Closes the pending entry if it has reached the size limit.
    pub(super) fn complete_if_large(&mut self) {
        if self.pending.len() >= ENTRY_BYTES {
            let entry = self.take_pending();
            self.complete.push_back(entry);
        }
    }

    fn take_pending(&mut self) -> (Vec<Bytes>, Vec<DeferredAction>) {
        self.deadline = None;
        self.closed_count += 1;
        self.sizes.push_back(self.pending.len() as u64);
        (
            self.pending.take_parts(),
            std::mem::take(&mut self.deferred),
        )
    }

    /// Returns the size of the pending, closed and in-flight entries.
    pub(super) fn unapplied_bytes(&self) -> u64 {
        let pending = (!self.pending.is_empty()).then(|| self.pending.len() as u64);
        self.sizes.iter().copied().chain(pending).sum()
    }

    /// Returns the deadline of the pending entry if it is in the future. Starts the delay if
    /// necessary.
    pub(super) fn next_deadline(&mut self, now: Duration) -> Option<Duration> {
        let waits = !self.pending.is_empty();
        let deadline = waits.then(|| *self.deadline.get_or_insert(now + LAZY_DELAY));
        deadline.filter(|deadline| *deadline > now)
    }

    /// Returns the next entry to propose, if one is due and an in-flight slot is free.
    pub(super) fn next_entry(&mut self, now: Duration) -> Option<Vec<Bytes>> {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            return None;
        }
        let is_due = self.deadline.is_some_and(|at| at <= now) && !self.pending.is_empty();
        let next = self.complete.pop_front();
        let (payload, actions) = next.or_else(|| is_due.then(|| self.take_pending()))?;
        self.in_flight.push_back((now, actions));
        Some(payload)
    }

    /// Completes the oldest in-flight entry. Returns its time in flight and its deferred actions.
    pub(super) fn pop_applied(&mut self, now: Duration) -> Option<(Duration, Vec<DeferredAction>)> {
        let (proposed_at, actions) = self.in_flight.pop_front()?;
        self.sizes.pop_front();
        Some((now.saturating_sub(proposed_at), actions))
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
