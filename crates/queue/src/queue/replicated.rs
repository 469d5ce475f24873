//! The part of a queue that only a replicated one has: it is built from its index, and gathers the
//! changes that the log is to have.

use super::reading::{HOT_BYTES, Reading};
use super::{Change, Context, Queue, Service};
use crate::cause::Cause;
use crate::index::{Extent, Index};
use crate::mark::{Mark, State};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::{Rules, planted};

#[derive(Debug, Default)]
pub(super) struct Replicated {
    /// Messages before this position may have been delivered by an earlier leader.
    pub(super) inherited: u64,
    /// Messages from this position on were not delivered by this leader.
    pub(super) delivered_to: u64,
    /// Stands for the arrival of messages that came before level 3.
    pub(super) since_ms: u64,
    /// Messages that are on their way through the log, and their body bytes where those count.
    pub(super) promised: u64,
    pub(super) promised_bytes: u64,
    /// So many of them have a delay, where that counts.
    pub(super) promised_delayed: u64,
    /// The positions of those among them that die as they arrive.
    pub(super) doomed: BTreeSet<u64>,
    changes: Vec<Change>,
    /// From its first read on.
    pub(super) reading: Option<Box<Reading>>,
}

impl Queue {
    /// A replicated queue as its index has it. Messages that consumers hold count as ready until
    /// those come back and say so.
    pub(crate) fn restore(
        rules: Arc<Rules>,
        index: &Index,
        inherited: u64,
        context: &impl Context,
    ) -> Self {
        let replicated = Replicated {
            inherited,
            since_ms: context.now_ms(),
            ..Replicated::default()
        };
        let mut queue = Self {
            service: Service::Suspended,
            paused: index.is_paused() && !planted!(PauseForgotten),
            next: index.next(),
            tended_to: index.next(),
            replicated: Some(replicated),
            ..Self::new(rules)
        };
        queue.consumers.active = index.active();
        queue.expiry.own_to = index.expiring_to();
        let mut marks = index.marks().iter().map(|(at, _)| at).peekable();
        for extent in index.extents_from(0) {
            extent.each_run(|mut run, property| {
                let rank = queue.priority(property.filter(|_| !planted!(PrioritiesForgotten)));
                while !run.is_empty() {
                    let until = marks.next_if(|marked| *marked < run.end).unwrap_or(run.end);
                    if run.start < until {
                        let bytes = extent.body_bytes_of(until - run.start);
                        queue.ready.insert(rank, run.start..until, bytes);
                    }
                    run.start = run.start.max(until + 1);
                }
            });
        }
        // Sorted at once they take less time, and fill the tree's nodes.
        let mut delayed = Vec::new();
        queue.marks = index.marks().clone();
        let mut extents = index.extents_from(0).peekable();
        for (position, mark) in index.marks().iter() {
            while extents.next_if(|extent| extent.end() <= position).is_some() {}
            // Only messages that are there have marks.
            if let Some(extent) = extents.peek().filter(|extent| extent.first <= position) {
                let n = (position - extent.first) as u32;
                queue.restore_marked((extent, n), mark, &mut delayed);
            }
        }
        delayed.sort_unstable();
        queue.delayed = delayed.into_iter().collect();
        queue.reconsider_deadlines();
        queue.doubt_bytes();
        queue
    }

    fn restore_marked(
        &mut self,
        (extent, n): (&Extent, u32),
        mut mark: Mark,
        delayed: &mut Vec<(u64, u64)>,
    ) {
        let position = extent.first + u64::from(n);
        if (planted!(DeathsForgotten) && matches!(mark.state, State::Dying(_)))
            || (planted!(DelaysForgotten) && mark.state == State::Delayed)
        {
            mark = mark.standing(State::Ready, 0);
            self.marks.insert(position, mark);
        }
        match mark.state {
            State::Ready => {
                let rank = self.rank(self.rules.priority(extent.traits.priority(n)), &mark);
                self.ready
                    .insert(rank, position..position + 1, extent.body_bytes_of(1));
            }
            State::Delayed => {
                delayed.push((mark.at, position));
                self.delayed_bytes += extent.body_bytes_of(1);
            }
            State::Dying(reason) => self.dead().restore_dying(position, mark.at, reason),
            State::Parked(reason) => self.dead().restore_parked(position, mark.at, reason),
        }
        if matches!(mark.state, State::Dying(_) | State::Parked(_)) {
            self.marks.remove(position..position + 1);
        }
    }

    /// Whether the record of a message that arrives now stays in memory.
    #[inline]
    pub(super) fn arrival_stays_in_memory(&mut self) -> bool {
        // Behind messages that are not in memory it would wait for too long.
        self.replicated.is_none()
            || (self.consumers.len() > 0
                && self.records.bytes() <= HOT_BYTES
                && (self.rules).has_memory_behind(self.ready.len(), self.ready.bytes)
                && (self.ready.len() == 0 || self.records.get(self.next - 1).is_some()))
    }

    /// A message's record is not wanted soon.
    pub(super) fn put_away(&mut self, position: u64) {
        if self.replicated.is_some() {
            self.records.release(position);
        }
    }

    /// Messages from this position on were delivered by no leader.
    pub(crate) fn delivered_to(&self) -> u64 {
        let replicated = self.replicated.as_ref();
        replicated.map_or(0, |r| r.delivered_to.max(r.inherited))
    }

    #[inline]
    pub(super) fn log(&mut self, change: Change) {
        let Some(Replicated { changes, .. }) = &mut self.replicated else {
            return;
        };
        match (changes.last_mut(), &change) {
            (Some(Change::Removed(last, of_last)), Change::Removed(run, cause))
                if last.end == run.start && of_last == cause =>
            {
                last.end = run.end;
            }
            (Some(Change::Marked(last, same, of_last)), Change::Marked(run, mark, cause))
                if last.end == run.start && same == mark && of_last == cause =>
            {
                last.end = run.end;
            }
            _ => changes.push(change),
        }
    }

    pub(super) fn log_mark(&mut self, position: u64, mark: Mark, cause: Cause) {
        self.log(Change::Marked(position..position + 1, mark, cause));
    }

    /// The changes since this was last asked, in order.
    #[inline]
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        let replicated = self.replicated.as_mut();
        replicated.map_or_else(Vec::new, |r| std::mem::take(&mut r.changes))
    }
}
