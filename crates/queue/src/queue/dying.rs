//! Messages die: they are dropped, go to the dead-letter exchange, or are parked.
//!
//! Flow: [`Queue::die`] marks a message as dying. Once the log has that, no leader delivers it any
//! more, and it is sent on. It leaves the queue when its targets have it ([`Queue::forwarded`]). A
//! new leader sends again what it finds dying, so a dead letter arrives at least once.

use super::reading::Miss;
use super::{Context, Queue};
use crate::cause::Cause;
use crate::mark::{Mark, Reason, State};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use warren_model::planted;
use warren_model::rules::Strategy;

/// Parked messages of one queue at most; then the oldest is dropped.
pub const PARKED_MAX: usize = 100_000;
/// Their record bytes at most, in a queue that is not replicated and so has them in memory.
const PARKED_BYTES_MAX: u64 = 16 << 20;
/// Record bytes of one queue's dead letters that are under way at once.
const WINDOW_BYTES: u64 = 2 << 20;
/// The same as the queue is deleted, and cannot send the rest later.
const LAST_WINDOW_BYTES: u64 = 64 << 20;
/// A dead letter's cost beside its record.
const LETTER_COST: u32 = 256;

/// A message for the dead-letter exchange, as it lay in its queue.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// Its position.
    pub position: u64,
    /// Why it died.
    pub reason: Reason,
    /// Its record.
    pub record: Bytes,
}

/// The fate of a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// Its targets have it.
    Taken,
    /// It goes nowhere, as the cycle rule or the strategy at-most-once has it.
    Dropped,
    /// The exchange is missing, or leads nowhere.
    Unroutable,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Parked {
    pub(super) reason: Reason,
    pub(super) since_ms: u64,
    /// Record bytes in memory.
    bytes: u32,
}

/// A queue's dying and parked messages.
#[derive(Debug, Default)]
pub(super) struct Dead {
    /// Dying messages, whether the log has that yet or not.
    dying: u64,
    /// Number and position of the latest death. Neighbours share a number, and an entry's bytes.
    latest: (u64, u64),
    /// Position, number and reason of deaths that the log does not have yet, in order.
    unlogged: VecDeque<(u64, u64, Reason)>,
    /// Runs that are to be sent, by number and end: start and reason.
    unsent: BTreeMap<(u64, u64), (u64, Reason)>,
    /// Reason and cost, by position.
    under_way: BTreeMap<u64, (Reason, u32)>,
    under_way_bytes: u64,
    pub(super) parked: BTreeMap<u64, Parked>,
    parked_bytes: u64,
}

impl Dead {
    pub(super) fn restore_dying(&mut self, position: u64, number: u64, reason: Reason) {
        self.dying += 1;
        self.latest.0 = self.latest.0.max(number + 1);
        self.may_send(position..position + 1, number, reason);
    }

    pub(super) fn restore_parked(&mut self, position: u64, since_ms: u64, reason: Reason) {
        self.parked.insert(
            position,
            Parked {
                reason,
                since_ms,
                bytes: 0,
            },
        );
    }

    fn may_send(&mut self, positions: Range<u64>, number: u64, reason: Reason) {
        self.unsent
            .insert((number, positions.end), (positions.start, reason));
    }

    fn next_unsent(&self) -> Option<(u64, Reason)> {
        self.unsent.first_key_value().map(|(_, next)| *next)
    }

    fn all_unsent(&self) -> impl Iterator<Item = u64> {
        (self.unsent.iter()).flat_map(|((_, end), (start, _))| *start..*end)
    }

    fn pop_unsent(&mut self) {
        if let Some(mut run) = self.unsent.first_entry() {
            run.get_mut().0 += 1;
            if run.get().0 == run.key().1 {
                run.remove();
            }
        }
    }

    /// False if the message is not parked.
    pub(super) fn unpark(&mut self, position: u64) -> bool {
        let parked = self.parked.remove(&position);
        self.parked_bytes -= parked.map_or(0, |parked| u64::from(parked.bytes));
        parked.is_some()
    }
}

impl Queue {
    pub(super) fn dead(&mut self) -> &mut Dead {
        self.dead.get_or_insert_default()
    }

    /// Messages on their way to the dead-letter exchange.
    pub(crate) fn dying(&self) -> u64 {
        self.dead.as_ref().map_or(0, |dead| dead.dying)
    }

    /// A message that is in no other state dies. Unless the rules are known to be the newest, it
    /// is kept until they are: they may name a dead-letter exchange by now.
    pub(super) fn die(&mut self, position: u64, reason: Reason, rules_are_current: bool) {
        if self.rules.dead_letters.is_none() && rules_are_current && reason != Reason::DeliveryLimit
        {
            return self.drop_dead(position, reason.into());
        }
        self.marks.remove(position..position + 1);
        let is_replicated = self.replicated.is_some();
        let dead = self.dead();
        let number = dead.latest.0 + u64::from(position != dead.latest.1 + 1);
        (dead.latest, dead.dying) = ((number, position), dead.dying + 1);
        if is_replicated {
            dead.unlogged.push_back((position, number, reason));
        } else {
            dead.may_send(position..position + 1, number, reason);
        }
        self.log_mark(
            position,
            Mark::default().standing(State::Dying(reason), number),
            reason.into(),
        );
    }

    fn drop_dead(&mut self, position: u64, cause: Cause) {
        self.flow.drop += 1;
        self.remove(position, cause);
    }

    /// The log has applied a mark that this queue gave.
    pub(crate) fn marked(&mut self, positions: Range<u64>, mark: Mark) {
        if let State::Dying(reason) = mark.state {
            let dead = self.dead();
            let is_logged = |(position, ..): &mut (u64, u64, Reason)| positions.contains(position);
            while dead.unlogged.pop_front_if(is_logged).is_some() {}
            dead.may_send(positions, mark.at, reason);
        }
    }

    pub(super) fn send_dead_letters(&mut self, context: &mut impl Context) {
        self.send_within(WINDOW_BYTES, context);
    }

    /// False if it has to stop for a record that is awaited.
    fn send_within(&mut self, window_bytes: u64, context: &mut impl Context) -> bool {
        while let Some(dead) = self
            .dead
            .as_ref()
            .filter(|d| d.under_way_bytes < window_bytes)
            && let Some((position, reason)) = dead.next_unsent()
        {
            if self.rules.dead_letters.is_none() {
                self.dead().pop_unsent();
                let parks = reason == Reason::DeliveryLimit;
                self.bury(position, reason, parks, context.now_ms());
                continue;
            }
            if matches!(self.see(position, context), Err(Miss::Awaited)) {
                self.want_next(position, |queue, count| {
                    queue.dead().all_unsent().take(count).collect()
                });
                return false;
            }
            let Some(record) = self.records.get(position) else {
                break;
            };
            let cost = record.len.saturating_add(LETTER_COST);
            let record = record.block.slice_ref(record.bytes());
            let dead = self.dead();
            dead.pop_unsent();
            dead.under_way.insert(position, (reason, cost));
            dead.under_way_bytes += u64::from(cost);
            self.put_away(position);
            context.dead_letter(DeadLetter {
                position,
                reason,
                record,
            });
            if planted!(DeadLetterSettledEarly) {
                self.forwarded(position, Fate::Taken, context.now_ms());
            }
        }
        true
    }

    /// A dead letter has come to the end of its way.
    pub(crate) fn forwarded(&mut self, position: u64, fate: Fate, now_ms: u64) {
        let dead = self.dead();
        let Some((reason, cost)) = dead.under_way.remove(&position) else {
            return;
        };
        dead.under_way_bytes -= u64::from(cost);
        if fate == Fate::Taken {
            dead.dying -= 1;
            self.flow.dead_letter += 1;
            return self.remove(position, Cause::Forwarded);
        }
        let parks = fate == Fate::Unroutable && self.rules.strategy() != Some(Strategy::AtMostOnce);
        self.bury(position, reason, parks, now_ms);
    }

    /// A dying message has nowhere to go.
    fn bury(&mut self, position: u64, reason: Reason, parks: bool, since_ms: u64) {
        self.dead().dying -= 1;
        if !parks || planted!(ParkedDropped) {
            return self.drop_dead(position, Cause::Unroutable);
        }
        self.put_away(position);
        self.log_mark(
            position,
            Mark::default().standing(State::Parked(reason), since_ms),
            Cause::Unroutable,
        );
        let bytes = self.records.get(position).map_or(0, |record| record.len);
        let dead = self.dead();
        dead.parked.insert(
            position,
            Parked {
                reason,
                since_ms,
                bytes,
            },
        );
        dead.parked_bytes += u64::from(bytes);
        while let Some(dead) = &mut self.dead
            && (dead.parked.len() > PARKED_MAX || dead.parked_bytes > PARKED_BYTES_MAX)
            && let Some((&oldest, _)) = dead.parked.first_key_value()
        {
            dead.unpark(oldest);
            self.drop_dead(oldest, Cause::Unroutable);
        }
    }

    /// The queue is deleted: tells its consumers. Call [`Queue::send_last_letters`] next.
    /// Returns the number of ready messages that go with it.
    pub(crate) fn delete(&mut self, context: &mut impl Context) -> u64 {
        for id in self.consumers.ids() {
            context.cancelled(id);
        }
        if let Some(dead) = &mut self.dead {
            // No leader will deliver them now, so they need not wait for the log.
            let unlogged = std::mem::take(&mut dead.unlogged).into_iter();
            for (position, number, reason) in unlogged.filter(|(at, ..)| *at < self.next) {
                dead.may_send(position..position + 1, number, reason);
            }
        }
        self.ready.len()
    }

    /// Sends the dead letters that a deleted queue still owes. False if some await their records.
    pub(crate) fn send_last_letters(&mut self, context: &mut impl Context) -> bool {
        self.send_within(LAST_WINDOW_BYTES, context)
    }
}
