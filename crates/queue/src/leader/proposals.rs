//! The entries of a term: the one that is being gathered, those that wait, and those under way.

use crate::calls::{Answer, Question};
use crate::entry::{Builder, Span};
use crate::mark::State;
use crate::queue::Change;
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use warren_model::{Level, QueueId, SessionId};

/// Entries under way at once: a few, so that the disk and the followers never wait, and what comes
/// meanwhile makes the next one larger.
const ENTRIES_MAX: usize = 4;
/// An entry of so many bytes is complete. One batch more may be in it: some MiB that followers get
/// and store within their deadlines, however many publish at once.
const ENTRY_BYTES: usize = 8 << 20;
/// How long settlements wait for publishes to share an entry with.
pub(super) const LAZY: Duration = Duration::from_millis(5);

/// Something that is due when everything that was gathered before it is applied.
#[derive(Debug)]
pub(super) enum Due {
    /// A session gets this answer.
    Answer(SessionId, u64, Answer),
    /// The hand-over of the shard's leadership goes on.
    HandOver,
    /// A closed queue is deleted, if it may be by now.
    Deletion(Question),
    /// A queue answers again: the log has that it is used.
    Renewal(QueueId),
}

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The next entry.
    pending: Builder,
    due: Vec<Due>,
    /// When it is proposed at the latest.
    deadline: Option<Duration>,
    /// Complete entries that wait until fewer are under way.
    complete: VecDeque<(Bytes, Vec<Due>)>,
    /// Since when each is.
    under_way: VecDeque<(Duration, Vec<Due>)>,
}

impl Proposals {
    /// The next entry, for something that may wait a little.
    pub(super) fn lazily(&mut self) -> &mut Builder {
        &mut self.pending
    }

    /// The next entry, for something that somebody waits for.
    pub(super) fn urgently(&mut self) -> &mut Builder {
        self.deadline = Some(Duration::ZERO);
        &mut self.pending
    }

    /// A change of a queue, as a cluster of this level reads it.
    pub(super) fn change(&mut self, queue: QueueId, change: Change, level: Level) {
        if let Change::Removed(_, cause) | Change::Marked(_, _, cause) = change
            && level >= Level::CAUSES
        {
            self.pending.cause(cause);
        }
        match change {
            Change::Removed(run, _) => {
                spans(queue, run).for_each(|span| self.lazily().removed(&span))
            }
            // Only a cluster that has marks leads to any other state.
            Change::Marked(run, mark, _)
                if level < Level::QUEUE_RULES && mark.state == State::Ready =>
            {
                run.for_each(|position| self.lazily().returned(queue, position));
            }
            Change::Marked(run, mark, _) => {
                let entry = match mark.state {
                    State::Dying(_) => self.urgently(),
                    State::Ready | State::Delayed | State::Parked(_) => self.lazily(),
                };
                spans(queue, run).for_each(|span| entry.marked(&span, &mark));
            }
            Change::Paused(paused) => self.urgently().paused(queue, paused),
            Change::Active(consumer) => self.urgently().active(queue, consumer),
        }
    }

    /// Something is due when all that was gathered so far is applied. Given back if that is so now.
    pub(super) fn when_applied(&mut self, due: Due) -> Option<Due> {
        if !self.pending.is_empty() {
            self.urgently();
            self.due.push(due);
            return None;
        }
        let complete = self.complete.back_mut().map(|(_, due)| due);
        let Some(last) = complete.or(self.under_way.back_mut().map(|(_, due)| due)) else {
            return Some(due);
        };
        last.push(due);
        None
    }

    /// Closes the next entry if it is large.
    pub(super) fn complete_if_large(&mut self) {
        if self.pending.len() >= ENTRY_BYTES {
            let entry = self.take_pending();
            self.complete.push_back(entry);
        }
    }

    fn take_pending(&mut self) -> (Bytes, Vec<Due>) {
        self.deadline = None;
        (self.pending.take(), std::mem::take(&mut self.due))
    }

    /// When the next entry has waited for long enough, if that is still to come.
    pub(super) fn next_moment(&mut self, now: Duration) -> Option<Duration> {
        let waits = !self.pending.is_empty();
        let deadline = waits.then(|| *self.deadline.get_or_insert(now + LAZY));
        deadline.filter(|deadline| *deadline > now)
    }

    /// The next entry to propose, if one need not wait and few enough are under way.
    pub(super) fn next_entry(&mut self, now: Duration) -> Option<Bytes> {
        if self.under_way.len() >= ENTRIES_MAX {
            return None;
        }
        let is_due = self.deadline.is_some_and(|at| at <= now) && !self.pending.is_empty();
        let next = self.complete.pop_front();
        let (payload, due) = next.or_else(|| is_due.then(|| self.take_pending()))?;
        self.under_way.push_back((now, due));
        Some(payload)
    }

    /// The oldest entry under way is applied: since when it was, and what is due now.
    pub(super) fn applied(&mut self) -> Option<(Duration, Vec<Due>)> {
        self.under_way.pop_front()
    }
}

fn spans(queue: QueueId, run: Range<u64>) -> impl Iterator<Item = Span> {
    let end = run.end;
    run.step_by(u32::MAX as usize).map(move |position| Span {
        queue,
        position,
        count: u32::try_from(end - position).unwrap_or(u32::MAX),
    })
}
