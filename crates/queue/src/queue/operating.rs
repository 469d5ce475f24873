//! Operators' actions on a queue: look into it, pause it, purge it, and deal with parked messages.

use super::reading::{Accuracy, Miss};
use super::ready::Ready;
use super::{Change, Context, Queue, Seen};
use crate::calls::{Cursor, Found, Shelf};
use crate::cause::Cause;
use crate::mark::{Mark, State};
use crate::numbers::Details;

/// Record bytes that one look returns at most, beside its last message.
const LOOK_BYTES: usize = 1 << 20;
/// Messages that it returns at most.
const LOOK_MAX: u32 = 2048;

impl Queue {
    /// Numbers for operators. `arrived_ms`: a message's arrival, where that is known without its
    /// record.
    pub(crate) fn details(
        &mut self,
        arrived_ms: impl Fn(u64) -> Option<u64>,
        context: &mut impl Context,
    ) -> Details {
        let mut oldest_ms = context.now_ms();
        for line in 0..self.ready.lines.len() {
            for (due_ms, position) in self.ready.lines[line].oldest().into_iter().flatten() {
                let known = (due_ms < u64::MAX)
                    .then_some(due_ms)
                    .or_else(|| arrived_ms(position));
                let read = || self.oldest_since_ms(line, position, context);
                oldest_ms = oldest_ms.min(known.or_else(read).unwrap_or(u64::MAX));
            }
        }
        Details {
            delayed: self.delayed.len() as u64,
            dying: self.dying(),
            parked: self
                .dead
                .as_ref()
                .map_or(0, |dead| dead.parked.len() as u64),
            ready_bytes: self.ready.bytes,
            unacked_bytes: self.unacked_bytes,
            memory_bytes: self.records.bytes() + size_of::<Self>() as u64,
            oldest_age_ms: context.now_ms() - oldest_ms,
            active_ms: 0,
            paused: self.paused,
            has_capacity: self.consumers.next_able().is_some(),
        }
    }

    /// Reads the message only once, however often an idle queue is listed. Until its record is
    /// there, the first of its neighbours stands for it.
    fn oldest_since_ms(
        &mut self,
        line: usize,
        position: u64,
        context: &mut impl Context,
    ) -> Option<u64> {
        let since_ms = match self.ready.lines[line].known_oldest {
            Some((known, since_ms)) if known == position => since_ms,
            _ => match self.see(position, context) {
                Ok(seen) => self.note_age(line, &seen),
                Err(_) => self.waiting_since_ms(&self.seen_in_index(position, context)?),
            },
        };
        Some(since_ms.max(self.unparked_ms(position)))
    }

    /// Remembers the age of each line's oldest message, if its record is in memory now.
    pub(super) fn note_oldest(&mut self) {
        for line in 0..self.ready.lines.len() {
            if let [_, Some((_, position))] = self.ready.lines[line].oldest()
                && let Some(seen) = self.see_in_memory(position)
            {
                self.note_age(line, &seen);
            }
        }
    }

    fn note_age(&mut self, line: usize, seen: &Seen) -> u64 {
        let since_ms = self.waiting_since_ms(seen);
        self.ready.lines[line].known_oldest = Some((seen.position, since_ms));
        since_ms
    }

    pub(crate) fn has_parked(&self) -> bool {
        (self.dead.as_ref()).is_some_and(|dead| !dead.parked.is_empty())
    }

    /// Whether it has no message that is ready, delayed or parked.
    pub(crate) fn is_empty(&self) -> bool {
        self.ready.len() == 0 && self.delayed.is_empty() && !self.has_parked()
    }

    /// Deliveries wait from now on, or go on.
    pub(crate) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
        self.log(Change::Paused(paused));
    }

    /// Drops all ready and delayed messages and says how many there were.
    pub(crate) fn purge(&mut self) -> u64 {
        let (ready, delayed): (Ready, _) = (
            std::mem::take(&mut self.ready),
            std::mem::take(&mut self.delayed),
        );
        self.delayed_bytes = 0;
        for run in ready.runs() {
            self.records.release_run(run.clone());
            self.marks.remove(run.clone());
            self.log(Change::Removed(run, Cause::Purged));
        }
        let mut delayed: Vec<u64> = delayed.into_iter().map(|(_, position)| position).collect();
        delayed.sort_unstable();
        for position in &delayed {
            self.remove(*position, Cause::Purged);
        }
        ready.len() + delayed.len() as u64
    }

    /// Copies of the messages on a shelf behind a cursor and before a position, in their order.
    /// None if the first one's record is awaited.
    pub(crate) fn look(
        &mut self,
        shelf: Shelf,
        (behind, before): (Option<Cursor>, u64),
        count: u32,
        context: &mut impl Context,
    ) -> Option<Vec<Found>> {
        let count = count.min(LOOK_MAX) as usize;
        let cursors: Vec<Cursor> = match shelf {
            Shelf::Ready => self.ready.behind(behind, before).take(count).collect(),
            Shelf::Parked => {
                let from = behind.map_or(0, |cursor| cursor.position.saturating_add(1));
                let parked = self
                    .dead
                    .iter()
                    .flat_map(|dead| dead.parked.range(from.min(before)..before));
                let cursor = |(&position, _)| Cursor {
                    position,
                    ..Cursor::default()
                };
                parked.map(cursor).take(count).collect()
            }
        };
        let (mut all, mut bytes) = (Vec::new(), 0);
        for (n, &cursor) in cursors.iter().enumerate() {
            let seen = self.see(cursor.position, context);
            if matches!(seen, Err(Miss::Awaited)) {
                let next = cursors[n..].iter().map(|cursor| cursor.position);
                self.want_next(cursor.position, |_, count| next.take(count).collect());
                return (n > 0).then_some(all);
            }
            let Some(found) = (seen.ok()).and_then(|seen| self.found(cursor, &seen, context))
            else {
                break;
            };
            bytes += found.record.len();
            all.push(found);
            if bytes >= LOOK_BYTES {
                break;
            }
        }
        Some(all)
    }

    fn found(&mut self, cursor: Cursor, seen: &Seen, context: &impl Context) -> Option<Found> {
        let parked = self
            .dead
            .as_ref()
            .and_then(|dead| dead.parked.get(&seen.position));
        let since_ms = parked.map_or_else(|| self.waiting_since_ms(seen), |parked| parked.since_ms);
        Some(Found {
            cursor,
            redelivered: self.is_redelivery(seen.position),
            age_ms: context.now_ms().saturating_sub(since_ms),
            reason: parked.map(|parked| parked.reason),
            record: self.records.get(seen.position)?.bytes().to_vec(),
        })
    }

    /// Removes those of these messages that are on the shelf, and says how many that were.
    pub(crate) fn remove_from(
        &mut self,
        shelf: Shelf,
        positions: &[u64],
        context: &mut impl Context,
    ) -> u64 {
        let mut removed = 0;
        for &position in positions {
            let was_there = match shelf {
                Shelf::Ready => self.take_if_ready(position, context),
                Shelf::Parked => self.dead().unpark(position),
            };
            if was_there {
                self.remove(position, Cause::ByOperator);
                removed += 1;
            }
        }
        removed
    }

    fn take_if_ready(&mut self, position: u64, context: &mut impl Context) -> bool {
        if !self.ready.contains(position, self.due_ms(position)) {
            return false;
        }
        let Some((seen, accuracy)) = self.estimate(position, context) else {
            return false;
        };
        if accuracy == Accuracy::Estimated {
            self.doubt_bytes();
        }
        self.take_ready(&seen)
    }

    /// Makes those of these messages that are parked ready again, with their time to live and
    /// their delivery limit anew. Says how many that were.
    pub(crate) fn unpark(&mut self, positions: &[u64], context: &mut impl Context) -> u64 {
        let returned = Mark {
            returns: 1,
            ..Mark::default()
        };
        let mark = returned.standing(State::Ready, context.now_ms());
        let mut count = 0;
        for &position in positions {
            if self.dead().parked.contains_key(&position)
                && let Some((seen, accuracy)) = self.estimate(position, context)
            {
                self.dead().unpark(position);
                self.log_mark(position, mark, Cause::Unparked);
                let priority = self.priority(seen.head.priority);
                self.line_up(position, priority, seen.head.body_bytes, mark);
                self.watch_deadline_of(position);
                if accuracy == Accuracy::Estimated {
                    self.doubt_bytes_of(position, seen.head.body_bytes);
                }
                count += 1;
            }
        }
        self.ready.forget_heads();
        count
    }
}
