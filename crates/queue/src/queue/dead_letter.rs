//! Handles messages that are rejected, expire or exceed a limit: they are dropped, dead-lettered or
//! parked. A *parked* message stays in the queue, hidden from consumers, until an operator handles
//! it.
//!
//! [`Queue::dead_letter`] marks a message as dead-lettering. Once that is in the log, no leader
//! will deliver it again, and it is emitted for publishing. It leaves the queue when its targets
//! have confirmed it ([`Queue::complete_dead_letter`]). A new leader resends all messages that are
//! still dead-lettering, so each arrives at least once. A store has its ordered publishes routed in
//! the same way.

mod backlog;

pub(crate) use backlog::DeadLetterExcess;

use super::records::lookup::LookupMiss;
use super::{MemoryUse, MessageInfo, Queue, QueueEnv, RecordBuffer};
use crate::message::amend::add_failures;
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState};
use crate::types::discard::{DeadLetterMode, DiscardReason};
use backlog::BacklogMeter;
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use warren_model::metadata::OrderStamp;
use warren_model::mutant;
use warren_model::queue_settings::DeadLetterStrategy;
use warren_model::spans::MessageStep;

/// Maximum parked messages in an unreplicated queue, which keeps them in memory where no consumer can
/// free them. Beyond this, the oldest is dropped. A replicated queue has no limit.
pub(crate) const PARKED_MAX: usize = 100_000;
/// Maximum record bytes of those messages.
pub(crate) const PARKED_BYTES_MAX: u64 = 16 << 20;
/// Maximum record bytes of in-flight dead letters per queue.
const WINDOW_BYTES: u64 = 2 << 20;
/// The larger window for a deleted unreplicated queue, which drops the remainder to free its memory.
const FINAL_WINDOW_BYTES: u64 = 64 << 20;
/// Bytes charged to the window for each dead letter, in addition to its record.
const DEAD_LETTER_OVERHEAD: u32 = 256;
/// The approximate memory of a run that waits to be sent, including node slack.
const UNSENT_RUN_BYTES: u64 = 64;
/// The approximate memory of a parked message without its record, including node slack.
const PARKED_ENTRY_BYTES: u64 = 48;
/// The approximate memory of a count of failures, including node slack.
const FAILURE_ENTRY_BYTES: u64 = 32;
/// Set in the sequence number of a run that waits for the end of a restore, so that it sorts last.
const HELD: u64 = 1 << 63;

/// A message to publish to the dead-letter exchange.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    /// The message's position in its queue.
    pub position: u64,
    /// Why the message is dead-lettered.
    pub reason: DeathReason,
    /// The record, with its annotations and its count of failed deliveries.
    pub record: Bytes,
    /// The stamp with which a store's copy is routed.
    pub order: Option<OrderStamp>,
}

/// The result of publishing a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeadLetterOutcome {
    /// All target queues confirmed the message.
    Confirmed,
    /// The message has no target, and must not be parked.
    Dropped,
    /// All targets would have closed a cycle, so the message must be discarded.
    Cycle,
    /// A target would have closed a cycle in which the message has exceeded a delivery limit. No
    /// setting asks for its loss, so it is parked for that reason. Any other targets have it.
    RetryCycle,
    /// The exchange does not exist or routed the message to no queue.
    Unroutable,
    /// A target is not accepting dead letters. The message stays in flight, and gets another outcome.
    Refused,
}

/// Why a queue has stopped sending dead letters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SendStop {
    /// None is left, or the window is full.
    Done,
    /// The next record must be read from disk.
    Reading,
    /// The next record could not be read.
    Unreadable,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ParkedMessage {
    pub(super) reason: DeathReason,
    pub(super) since_ms: u64,
    /// Record bytes in memory.
    bytes: u32,
}

#[derive(Clone, Copy, Debug)]
struct SentLetter {
    reason: DeathReason,
    /// The bytes that it takes of the window.
    cost: u32,
    sent_ms: u64,
    /// Whether it has had the outcome [`DeadLetterOutcome::Refused`].
    is_refused: bool,
}

/// The dead-lettering and parked messages of a queue.
#[derive(Debug, Default)]
pub(super) struct DeadLetterState {
    /// The number of dead-lettering messages, including those not yet logged as such.
    dead_lettering: u64,
    meter: BacklogMeter,
    /// Sequence number and position of the latest dead letter. Consecutive positions share a
    /// number, so that one log operation covers them.
    latest: (u64, u64),
    /// Position, sequence number and reason of dead letters that are not yet in the log, in order.
    unlogged: VecDeque<(u64, u64, DeathReason)>,
    /// Runs waiting to be sent. Maps sequence number and end position to start position and reason.
    unsent: BTreeMap<(u64, u64), (u64, DeathReason)>,
    /// The failed deliveries of the unlogged and unsent messages that have had any.
    failures: BTreeMap<u64, u32>,
    /// The dead letters in flight, by position.
    in_flight: BTreeMap<u64, SentLetter>,
    in_flight_bytes: u64,
    /// Whether the dead letters in flight are the only copies, because their unreplicated queue is
    /// deleted.
    is_final_window: bool,
    pub(super) parked: BTreeMap<u64, ParkedMessage>,
    parked_bytes: u64,
    /// How many parked messages have exceeded a delivery limit.
    parked_at_limit: u64,
}

impl DeadLetterState {
    pub(super) fn restore_dead_lettering(
        &mut self,
        position: u64,
        state: DeliveryState,
        reason: DeathReason,
    ) {
        let number = state.at;
        self.set_failures(position, state.failures);
        self.dead_lettering += 1;
        self.latest.0 = self.latest.0.max(number + 1);
        self.queue_for_sending(position..position + 1, number, reason);
    }

    fn set_failures(&mut self, position: u64, failures: u32) {
        if failures > 0 {
            self.failures.insert(position, failures);
        }
    }

    pub(super) fn restore_parked(&mut self, position: u64, since_ms: u64, reason: DeathReason) {
        let message = ParkedMessage {
            reason,
            since_ms,
            bytes: 0,
        };
        self.park(position, message);
    }

    fn park(&mut self, position: u64, message: ParkedMessage) {
        self.parked_bytes += u64::from(message.bytes);
        self.parked_at_limit += u64::from(message.reason == DeathReason::DeliveryLimit);
        self.parked.insert(position, message);
    }

    /// Adds a run, and joins it to the one that it continues. Messages often arrive here one at a time.
    fn queue_for_sending(&mut self, positions: Range<u64>, number: u64, reason: DeathReason) {
        let start = match self.unsent.entry((number, positions.start)) {
            Entry::Occupied(before) if before.get().1 == reason => before.remove().0,
            Entry::Occupied(_) | Entry::Vacant(_) => positions.start,
        };
        self.unsent.insert((number, positions.end), (start, reason));
    }

    /// Returns the memory of the messages in flight, and of tracking the waiting and parked ones.
    pub(super) fn memory(&self) -> MemoryUse {
        let mut memory = MemoryUse::of_records(self.in_flight_bytes, !self.is_final_window);
        memory.required += self.unsent.len() as u64 * UNSENT_RUN_BYTES
            + self.failures.len() as u64 * FAILURE_ENTRY_BYTES
            + self.parked.len() as u64 * PARKED_ENTRY_BYTES;
        memory
    }

    fn next_unsent(&self) -> Option<(u64, DeathReason)> {
        let ((number, _), next) = self.unsent.first_key_value()?;
        (*number < HELD).then_some(*next)
    }

    /// Returns the position of the next message to send.
    pub(super) fn first_unsent(&self) -> Option<u64> {
        self.next_unsent().map(|(position, _)| position)
    }

    /// Returns the lowest unfinished position, if the messages are sent in the order of their positions.
    pub(super) fn first_unfinished(&self) -> Option<u64> {
        let in_flight = self.in_flight.keys().next().copied();
        in_flight.or_else(|| self.first_waiting())
    }

    /// Like [`Self::first_unsent`], but includes the messages that are not logged yet.
    pub(super) fn first_waiting(&self) -> Option<u64> {
        let unlogged = || self.unlogged.front().map(|(position, ..)| *position);
        self.first_unsent().or_else(unlogged)
    }

    fn all_unsent(&self) -> impl Iterator<Item = u64> {
        self.unsent
            .range(..(HELD, 0))
            .flat_map(|((_, end), (start, _))| *start..*end)
    }

    /// Holds back the positions of the next run that are before `until`.
    fn hold_next(&mut self, until: u64) {
        if let Some(((number, end), (start, reason))) = self.unsent.pop_first() {
            self.queue_for_sending(start..end.min(until), number | HELD, reason);
            if until < end {
                self.queue_for_sending(until..end, number, reason);
            }
        }
    }

    /// Returns the held runs to their places.
    fn release_held(&mut self) {
        while let Some(run) = self.unsent.last_entry().filter(|run| run.key().0 >= HELD) {
            let ((number, end), (start, reason)) = run.remove_entry();
            self.queue_for_sending(start..end, number & !HELD, reason);
        }
    }

    /// Removes the next message to send, and returns its failures if it has had any.
    fn pop_unsent(&mut self) -> Option<u32> {
        let mut run = self.unsent.first_entry()?;
        let position = run.get().0;
        run.get_mut().0 += 1;
        if run.get().0 == run.key().1 {
            run.remove();
        }
        self.failures.remove(&position)
    }

    /// Returns those of `positions` that are waiting to be sent.
    pub(super) fn unsent_among(&self, positions: &BTreeSet<u64>) -> BTreeSet<u64> {
        let runs = self.unsent.iter();
        runs.flat_map(|((_, end), (start, _))| positions.range(start..end))
            .copied()
            .collect()
    }

    /// Detaches those of `positions` that are waiting to be sent.
    pub(super) fn withdraw_unsent(&mut self, positions: &BTreeSet<u64>) {
        self.failures.retain(|at, _| !positions.contains(at));
        for ((number, end), (mut start, reason)) in std::mem::take(&mut self.unsent) {
            for &until in positions.range(start..end).chain([&end]) {
                if start < until {
                    self.queue_for_sending(start..until, number, reason);
                }
                self.dead_lettering -= u64::from(until < end);
                start = until + 1;
            }
        }
    }

    pub(super) fn is_in_flight(&self, position: u64) -> bool {
        self.in_flight.contains_key(&position)
    }

    /// Detaches a dead letter if it is in flight. Its outcome will be ignored.
    pub(super) fn withdraw_in_flight(&mut self, position: u64) {
        if let Some(SentLetter { cost, .. }) = self.in_flight.remove(&position) {
            self.in_flight_bytes -= u64::from(cost);
            self.dead_lettering -= 1;
        }
    }

    /// Removes a message from the parked set. Returns false if it is not parked.
    pub(super) fn unpark(&mut self, position: u64) -> bool {
        let Some(message) = self.parked.remove(&position) else {
            return false;
        };
        self.parked_bytes -= u64::from(message.bytes);
        self.parked_at_limit -= u64::from(message.reason == DeathReason::DeliveryLimit);
        true
    }
}

impl Queue {
    pub(super) fn dead_letter_state(&mut self) -> &mut DeadLetterState {
        self.dead_letters.get_or_insert_default()
    }

    /// Returns the number of messages that are being dead-lettered.
    pub(crate) fn dead_lettering(&self) -> u64 {
        self.dead_letters
            .as_ref()
            .map_or(0, |dead| dead.dead_lettering)
    }

    /// Whether a parked message has exceeded a delivery limit, and should have gone to another queue.
    /// It must not expire with this one, which may only be the delay queue of a retry loop.
    pub(crate) fn has_parked_retries(&self) -> bool {
        let dead = self.dead_letters.as_ref();
        self.settings.dead_letters.is_some() && dead.is_some_and(|dead| dead.parked_at_limit > 0)
    }

    /// Like [`Self::dead_letter`], for a ready message that has just been looked up. The settings must
    /// be current.
    #[inline]
    pub(super) fn dead_letter_ready(&mut self, info: &MessageInfo, reason: DeathReason) {
        self.take_ready(info);
        if info.metadata.has_spans && self.settings.dead_letters.is_none() {
            self.follow_dying(info.position);
        }
        self.dead_letter(info.position, reason, true);
    }

    /// Dead-letters a detached message, or drops it if the queue has no dead-letter exchange. If
    /// the settings may be stale, the message is kept until they are current, because they may name
    /// an exchange by now.
    pub(super) fn dead_letter(
        &mut self,
        position: u64,
        reason: DeathReason,
        settings_are_current: bool,
    ) {
        let mode = DeadLetterMode::of(&self.settings);
        self.removal_counts().record_death(mode, reason);
        if self.settings.dead_letters.is_none()
            && settings_are_current
            && reason != DeathReason::DeliveryLimit
        {
            // The removal frees a key without a TTL, and saves logging its release.
            self.flow.drop += 1;
            self.discard(position, reason.into(), reason.into());
            return self.release_key(position);
        }
        if self.settings.dead_letters.is_some() {
            // It is followed again once it is sent. Behind a refusing target, that can take long.
            self.unfollow(position);
        }
        self.release_key(position);
        let failures = self.states.get(position).map_or(0, |state| state.failures);
        self.states.remove(position..position + 1);
        let (number, latest) = self.dead_letter_state().latest;
        let number = number + u64::from(position != latest + 1);
        self.add_dead_letter(position, number, reason, failures);
    }

    /// Marks a message as dead-lettering. Dead letters are sent in the order of their `number`.
    pub(super) fn add_dead_letter(
        &mut self,
        position: u64,
        number: u64,
        reason: DeathReason,
        failures: u32,
    ) {
        let is_replicated = self.replicated.is_some();
        let dead = self.dead_letter_state();
        dead.set_failures(position, failures);
        dead.latest = dead.latest.max((number, position));
        dead.dead_lettering += 1;
        if is_replicated {
            dead.unlogged.push_back((position, number, reason));
        } else {
            dead.queue_for_sending(position..position + 1, number, reason);
        }
        let state = DeliveryState {
            phase: DeliveryPhase::DeadLettering(reason),
            at: number,
            returns: 0,
            failures,
        };
        self.log_state(position, state, reason.into());
    }

    fn discard_dead_letter(&mut self, position: u64, reason: DiscardReason) {
        self.flow.drop += 1;
        self.discard(position, reason, ChangeCause::Unroutable);
    }

    /// Returns the reason for which a dead letter without a target is discarded.
    fn reason_without_target(&self, reason: DeathReason) -> DiscardReason {
        match self.settings.dead_letters {
            Some(_) => DiscardReason::DeadLetterFailed,
            None => reason.into(),
        }
    }

    /// Handles an applied state change. Dead letters can be sent once their state is in the log.
    pub(crate) fn state_applied(&mut self, positions: Range<u64>, state: DeliveryState) {
        if let DeliveryPhase::DeadLettering(reason) = state.phase {
            let dead = self.dead_letter_state();
            let is_logged =
                |(position, ..): &mut (u64, u64, DeathReason)| positions.contains(position);
            while dead.unlogged.pop_front_if(is_logged).is_some() {}
            dead.queue_for_sending(positions, state.at, reason);
        }
    }

    pub(super) fn send_dead_letters(&mut self, context: &mut impl QueueEnv) -> SendStop {
        if self.dead_lettering() > 0 && self.load_holding_dead_letters().is_none() {
            self.dead_letter_state().release_held();
        }
        self.send_within(WINDOW_BYTES.min(self.cache_limit.bytes()), context)
    }

    /// Sends dead letters until the window is full.
    fn send_within(&mut self, window_bytes: u64, context: &mut impl QueueEnv) -> SendStop {
        while let Some(dead) = self
            .dead_letters
            .as_ref()
            .filter(|d| d.in_flight_bytes < window_bytes)
            && let Some((position, reason)) = dead.next_unsent()
        {
            let is_store = self.settings.store.is_some();
            if self.settings.dead_letters.is_none() && !is_store {
                self.dead_letter_state().pop_unsent();
                let parks = reason == DeathReason::DeliveryLimit;
                self.park_or_discard(position, reason, parks, context.now_ms());
                continue;
            }
            if let Some(load) = self.load_holding_dead_letters()
                && let Some(&Range { end, .. }) = load.restored_range(position)
            {
                self.dead_letter_state().hold_next(end);
                continue;
            }
            if matches!(self.lookup(position, context), Err(LookupMiss::Awaited)) {
                self.hint_next(position, |queue, count| {
                    queue.dead_letter_state().all_unsent().take(count).collect()
                });
                return SendStop::Reading;
            }
            let Some(record) = self.annotated_record(position, context) else {
                return SendStop::Unreadable;
            };
            self.follow(position, &record, Some(context.now_ms()));
            let cost = (record.len() as u32).saturating_add(DEAD_LETTER_OVERHEAD);
            let dead = self.dead_letter_state();
            let record = dead
                .pop_unsent()
                .and_then(|failures| add_failures(&record, failures))
                .unwrap_or(record);
            let sent = SentLetter {
                reason,
                cost,
                sent_ms: context.now_ms(),
                is_refused: false,
            };
            dead.in_flight.insert(position, sent);
            dead.in_flight_bytes += u64::from(cost);
            dead.sample_window();
            self.evict_record(position);
            let order = is_store.then(|| self.hand_over_copy(position, &record, context.now_ms()));
            context.dead_letter(DeadLetter {
                position,
                reason,
                record,
                order: order.flatten(),
            });
            if mutant!(DeadLetterSettledEarly) {
                self.complete_dead_letter(position, DeadLetterOutcome::Confirmed, context.now_ms());
            }
        }
        SendStop::Done
    }

    /// Takes the dead letters in flight before `end` out of the window, because another window has them.
    pub(crate) fn release_window(&mut self, end: u64) {
        let dead = self.dead_letter_state();
        let latest_first = dead.in_flight.range_mut(..end).rev();
        for (_, sent) in latest_first.take_while(|(_, sent)| sent.cost > 0) {
            dead.in_flight_bytes -= u64::from(std::mem::take(&mut sent.cost));
        }
    }

    /// Handles the outcome of an in-flight dead letter.
    pub(crate) fn complete_dead_letter(
        &mut self,
        position: u64,
        outcome: DeadLetterOutcome,
        now_ms: u64,
    ) {
        let Entry::Occupied(mut sent) = self.dead_letter_state().in_flight.entry(position) else {
            return;
        };
        if outcome == DeadLetterOutcome::Refused {
            sent.get_mut().is_refused = true;
            return;
        }
        let SentLetter { reason, cost, .. } = sent.remove();
        self.meter_completion(cost);
        let dead = self.dead_letter_state();
        dead.in_flight_bytes -= u64::from(cost);
        if outcome == DeadLetterOutcome::Confirmed {
            dead.dead_lettering -= 1;
            if self.settings.store.is_none() {
                self.flow.dead_letter += 1;
                let mode = DeadLetterMode::of(&self.settings);
                self.removal_counts().record_confirmed(mode);
            }
            self.end_step(position, MessageStep::DeadLettered(reason.name()));
            return self.remove(position, ChangeCause::Forwarded);
        }
        if outcome == DeadLetterOutcome::Cycle {
            dead.dead_lettering -= 1;
            return self.discard_dead_letter(position, DiscardReason::Cycle);
        }
        let reason = match outcome == DeadLetterOutcome::RetryCycle {
            true => DeathReason::DeliveryLimit,
            false => reason,
        };
        let parks = outcome != DeadLetterOutcome::Dropped
            && self.settings.strategy() != Some(DeadLetterStrategy::AtMostOnce);
        self.park_or_discard(position, reason, parks, now_ms);
    }

    /// Parks or drops a dead letter that has no target.
    fn park_or_discard(&mut self, position: u64, reason: DeathReason, parks: bool, since_ms: u64) {
        self.dead_letter_state().dead_lettering -= 1;
        if mutant!(ParkedDropped) {
            return self.discard_dead_letter(position, self.reason_without_target(reason));
        }
        if !parks {
            return self.discard_dead_letter(position, self.reason_without_target(reason));
        }
        self.end_step(position, MessageStep::Parked(reason.name()));
        self.unfollow(position);
        self.evict_record(position);
        self.log_state(
            position,
            DeliveryState::default().with_phase(DeliveryPhase::Parked(reason), since_ms),
            ChangeCause::Unroutable,
        );
        let bytes = self.records.get(position).map_or(0, |record| record.len);
        let message = ParkedMessage {
            reason,
            since_ms,
            bytes,
        };
        self.dead_letter_state().park(position, message);
        while self.replicated.is_none()
            && let Some(dead) = &mut self.dead_letters
            && (dead.parked.len() > PARKED_MAX || dead.parked_bytes > PARKED_BYTES_MAX)
            && let Some((&oldest, &ParkedMessage { reason, .. })) = dead.parked.first_key_value()
        {
            dead.unpark(oldest);
            self.discard_dead_letter(oldest, self.reason_without_target(reason));
        }
    }

    /// Cancels all consumers because the queue is deleted, and returns the number of ready
    /// messages.
    pub(crate) fn delete(&mut self, context: &mut impl QueueEnv) -> u64 {
        for id in self.consumers.ids() {
            context.cancelled(id);
        }
        self.release_unlogged(self.next);
        self.ready.len()
    }

    /// Lets a deleted queue send the dead letters before `next`, the end of its index. No leader can
    /// deliver them any more, so they need not wait until their state is in the log.
    pub(crate) fn release_unlogged(&mut self, next: u64) {
        self.next = next;
        self.arrivals_applied(next);
        let Some(dead) = &mut self.dead_letters else {
            return;
        };
        while let Some((position, number, reason)) =
            dead.unlogged.pop_front_if(|(at, ..)| *at < next)
        {
            dead.queue_for_sending(position..position + 1, number, reason);
        }
    }

    /// Forgets a deleted queue's consumers, keys and other messages, without logging that.
    pub(crate) fn keep_only_dead_letters(&mut self) {
        let dead = self.dead_letter_state();
        (dead.parked, dead.parked_bytes, dead.parked_at_limit) = Default::default();
        if let (Some(spans), Some(dead)) = (&mut self.spans, &self.dead_letters) {
            spans.retain(|position| dead.is_in_flight(position));
        }
        // The end of a restore does not reach a deleted queue.
        if let Some(load) = self.load_state_mut() {
            load.progress = None;
        }
        if self.is_paged() {
            let unsent = self.dead_letter_state().unsent.iter();
            let mut runs = Vec::from_iter(unsent.map(|((_, end), (start, _))| *start..*end));
            runs.sort_unstable_by_key(|run| run.start);
            self.retain_records(runs.into_iter());
        }
        let queue = std::mem::take(self);
        *self = Self {
            // Reads must still follow the order of the store.
            has_delays: queue.is_scattered(),
            next: queue.next,
            records: queue.records,
            annotations: queue.annotations,
            dead_letters: queue.dead_letters,
            discards: queue.discards,
            spans: queue.spans,
            replicated: queue.replicated,
            pages: queue.pages,
            reading: queue.reading,
            ..Self::new(queue.settings)
        };
    }

    /// Sends the last dead letters of a deleted unreplicated queue. Returns how many did not fit.
    pub(crate) fn send_final_window(&mut self, context: &mut impl QueueEnv) -> u64 {
        self.send_within(FINAL_WINDOW_BYTES, context);
        self.records = RecordBuffer::default();
        let dead = self.dead_letter_state();
        dead.unsent.clear();
        dead.failures.clear();
        dead.is_final_window = true;
        let sent = dead.in_flight.len() as u64;
        let excess = std::mem::replace(&mut dead.dead_lettering, sent) - sent;
        self.count_discarded(DiscardReason::DeadLetterFailed, excess);
        excess
    }

    /// Returns the record bytes of a deleted queue's dead letters whose only copies are in flight.
    pub(crate) fn final_window_bytes(&self) -> u64 {
        let dead = self
            .dead_letters
            .as_ref()
            .filter(|dead| dead.is_final_window);
        dead.map_or(0, |dead| {
            let overhead = dead.in_flight.len() as u64 * u64::from(DEAD_LETTER_OVERHEAD);
            dead.in_flight_bytes.saturating_sub(overhead)
        })
    }

    /// Sends a deleted queue's next dead letters. This takes the place of its tick.
    pub(crate) fn flush_dead_letters(&mut self, context: &mut impl QueueEnv) -> SendStop {
        let stop = self.send_dead_letters(context);
        self.evict_idle_records(context.now_ms());
        stop
    }

    /// Gives up the unreadable dead letter at which a deleted queue has stopped.
    pub(crate) fn skip_dead_letter(&mut self) {
        let dead = self.dead_letter_state();
        if let Some((position, _)) = dead.next_unsent() {
            dead.pop_unsent();
            dead.dead_lettering -= 1;
            self.discard(position, DiscardReason::Damaged, ChangeCause::Damaged);
        }
    }
}
