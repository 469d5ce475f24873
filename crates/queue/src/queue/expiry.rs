//! A queue's timers: message TTLs, delivery delays and consumer timeouts.
//!
//! A message's deadline is computed from its logged arrival time and its [TTL](super::ttl).
//!
//! Cost: by default only the head of the queue is checked. With exact expiry the queue keeps 16
//! bytes per ready message, which a new leader rebuilds by reading the messages incrementally.

use super::groups::MemberState;
use super::records::lookup::{LOOKAHEAD_MS, LookupMiss, UNREADABLE_RETRY_MS};
use super::{MessageInfo, Queue, QueueEnv, TICK_BUDGET};
use crate::protocol::UnackedAge;
use crate::types::cause::ChangeCause;
use crate::types::delivery_state::{DeathReason, DeliveryPhase, DeliveryState, deadline_after};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::Range;
use warren_model::{ConsumerId, ConsumerOptions, QueueSettings, mutant};

/// The deadline of a message that never expires.
const NEVER: u64 = u64::MAX;
/// The number of stale deadlines that is always tolerated before the heap is compacted.
const STALE_MIN: u64 = 1024;
/// The minimum interval between scans for consumer timeouts. Each scan visits all unacked messages.
const TIMEOUT_SCAN_INTERVAL_MS: u64 = 100;
/// The minimum TTL while any consumer needs prefetch permits. It is the time allowed for a request for
/// permits, which unlike an offer gets no answer from a full channel.
pub(super) const PERMIT_TTL_MIN_MS: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// The position from which no message has a per-message TTL.
    pub(super) message_ttl_end: u64,
    /// For exact expiry: deadline and position of messages that are or were ready.
    deadlines: BinaryHeap<Reverse<(u64, u64)>>,
    /// Runs whose deadlines have not been loaded yet, in reverse order.
    unread: Vec<Range<u64>>,
    /// The earliest time at which a consumer may time out.
    pub(super) timeout_ms: Option<u64>,
}

fn timeout_ms(options: &ConsumerOptions, settings: &QueueSettings) -> Option<u64> {
    if mutant!(TimeoutsIgnored) {
        return None;
    }
    options
        .timeout_ms
        .or(settings.consumer_timeout_ms)
        .filter(|_| !options.no_ack)
}

impl Expiry {
    /// Returns the number of deadlines kept for exact expiry, including stale ones.
    pub(super) fn deadline_count(&self) -> u64 {
        self.deadlines.len() as u64
    }

    /// Whether exact expiry has deadlines, or has yet to load some.
    pub(super) fn tracks_deadlines(&self) -> bool {
        !self.deadlines.is_empty() || !self.unread.is_empty()
    }

    /// Returns the positions of up to `count` messages that expire by `until_ms`, earliest first.
    fn expiring(&mut self, until_ms: u64, count: usize) -> Vec<u64> {
        let pop = || {
            let first = self.deadlines.peek_mut();
            first
                .filter(|first| first.0.0 <= until_ms)
                .map(PeekMut::pop)
        };
        let first: Vec<_> = std::iter::from_fn(pop).take(count).collect();
        self.deadlines.extend(&first);
        first
            .iter()
            .map(|Reverse((_, position))| *position)
            .collect()
    }

    /// Schedules the consumer timeout for a message that has been unacked since `since_ms`.
    #[inline]
    pub(super) fn schedule_consumer_timeout(
        &mut self,
        options: &ConsumerOptions,
        settings: &QueueSettings,
        since_ms: u64,
    ) {
        if let Some(timeout_ms) = timeout_ms(options, settings) {
            let at = deadline_after(since_ms, timeout_ms);
            self.timeout_ms = Some(self.timeout_ms.map_or(at, |scheduled| scheduled.min(at)));
        }
    }
}

impl Queue {
    /// Returns the time from which a message's TTL and age are measured.
    pub(super) fn waiting_since_ms(&self, info: &MessageInfo) -> u64 {
        let arrived_ms = match (info.arrived_ms, &self.replicated) {
            (0, Some(replicated)) => replicated.since_ms,
            (arrived_ms, _) => deadline_after(arrived_ms, info.metadata.delay_ms),
        };
        arrived_ms.max(self.restarted_ms(info.position))
    }

    /// Returns when an operator unparked the message or restarted its TTL in a restore, or else 0.
    pub(super) fn restarted_ms(&self, position: u64) -> u64 {
        let state = self.states.get(position);
        state
            .filter(|state| state.phase == DeliveryPhase::Ready)
            .map_or(0, |state| state.at)
            .max(self.ttl_restarted_ms(position))
    }

    /// Returns when a message expires.
    #[inline]
    pub(super) fn deadline_ms(&self, info: &MessageInfo) -> u64 {
        self.deadline_under(self.settings.message_ttl_ms, info)
    }

    /// Returns when a message expires if the queue's TTL is `setting_ms`.
    #[inline]
    pub(super) fn deadline_under(&self, setting_ms: Option<u64>, info: &MessageInfo) -> u64 {
        let message_ttl = info.metadata.ttl_ms.filter(|_| info.arrived_ms > 0);
        let ttl_ms = message_ttl
            .unwrap_or(NEVER)
            .min(self.queue_ttl_ms(info.position, setting_ms));
        if mutant!(ExpiresEarly) && ttl_ms != NEVER {
            return deadline_after(self.waiting_since_ms(info), ttl_ms / 2);
        }
        if mutant!(ExpiresLate) && ttl_ms != NEVER {
            return deadline_after(self.waiting_since_ms(info), ttl_ms * 2);
        }
        match ttl_ms {
            NEVER => NEVER,
            _ if self.settings.is_inert => NEVER,
            ttl_ms if ttl_ms < PERMIT_TTL_MIN_MS && self.consumers.any_needs_permits() => {
                deadline_after(self.waiting_since_ms(info), PERMIT_TTL_MIN_MS)
            }
            ttl_ms => deadline_after(self.waiting_since_ms(info), ttl_ms),
        }
    }

    pub(super) fn may_have_message_ttls(&self) -> bool {
        self.expiry.message_ttl_end > 0 && self.ready.len() > 0
    }

    /// Tracks the deadline of a message that has become ready, if exact expiry is enabled.
    #[inline]
    pub(super) fn track_deadline(&mut self, info: &MessageInfo) {
        if self.settings.exact_expiry
            && let deadline_ms = self.deadline_ms(info)
            && deadline_ms != NEVER
        {
            self.expiry
                .deadlines
                .push(Reverse((deadline_ms, info.position)));
        }
    }

    /// Like `track_deadline`, for a message whose record may not be in memory.
    pub(super) fn track_deadline_at(&mut self, position: u64) {
        if !self.settings.exact_expiry {
            return;
        }
        match self.lookup_in_memory(position) {
            Some(info) => self.track_deadline(&info),
            None => self.expiry.unread.push(position..position + 1),
        }
    }

    /// Discards all cached deadlines after the settings have changed.
    pub(super) fn reset_deadlines(&mut self) {
        self.ready.clear_cached_heads();
        self.expiry = Expiry {
            message_ttl_end: self.expiry.message_ttl_end,
            timeout_ms: (self.unacked > 0).then_some(0),
            ..Expiry::default()
        };
        if self.settings.exact_expiry {
            self.expiry.unread = self.ready.runs();
            self.expiry.unread.reverse();
        }
        self.rebuild_if_store();
    }

    /// Expires overdue messages and returns the next deadline.
    pub(super) fn expire(&mut self, context: &mut impl QueueEnv) -> Option<u64> {
        if self.grace_since_ms(context.now_ms()).is_some() {
            return None;
        }
        let mut next_ms = NEVER;
        if self.settings.exact_expiry {
            next_ms = self.expire_anywhere(context);
        }
        for rank_index in 0..self.ready.ranks.len() {
            if let Some(deadline_ms) = self.expire_heads(rank_index, context) {
                next_ms = next_ms.min(deadline_ms);
                // A classic queue has one head, that of the highest priority in use.
                if !self.settings.quorum {
                    break;
                }
            }
        }
        // A stopped clock reaches no deadline. The queue ticks when its wait ends.
        let is_running = self.ttl_clock_ms(context.now_ms()) == context.now_ms();
        (next_ms != NEVER && is_running).then_some(next_ms)
    }

    /// Expires messages at the head of one rank. Returns the deadline of the remaining head, or
    /// `None` if the rank is empty.
    fn expire_heads(&mut self, rank_index: usize, context: &mut impl QueueEnv) -> Option<u64> {
        let now_ms = self.ttl_clock_ms(context.now_ms());
        loop {
            let head = self.ready.ranks[rank_index].first()?;
            if self.queue_ttl_ms(head, self.settings.message_ttl_ms) == NEVER
                && head >= self.expiry.message_ttl_end
            {
                return Some(NEVER);
            }
            if let Some((cached, deadline_ms)) = self.ready.ranks[rank_index].cached_head
                && cached == head
                && deadline_ms > now_ms
            {
                return Some(deadline_ms);
            }
            let info = match self.lookup_in_order(head, context) {
                Ok(info) => info,
                Err(LookupMiss::Unavailable) => return Some(now_ms + UNREADABLE_RETRY_MS),
                Err(LookupMiss::Awaited) => {
                    self.is_behind = true;
                    return Some(NEVER);
                }
            };
            let deadline_ms = self.deadline_ms(&info);
            if deadline_ms > now_ms || !self.spend_budget() {
                self.ready.ranks[rank_index].cached_head = Some((head, deadline_ms));
                return Some(deadline_ms);
            }
            self.dead_letter_ready(&info, DeathReason::Expired);
        }
    }

    /// Expires overdue messages anywhere in the queue and returns the next deadline.
    fn expire_anywhere(&mut self, context: &mut impl QueueEnv) -> u64 {
        let now_ms = self.ttl_clock_ms(context.now_ms());
        let has_more = self.read_deadlines(context);
        while let Some(&Reverse((deadline_ms, position))) = self.expiry.deadlines.peek()
            && deadline_ms <= now_ms
            && self.spend_budget()
        {
            let info = self.lookup_ready(position, context);
            if matches!(info, Err(LookupMiss::Awaited)) {
                self.hint_next(position, |queue, count| {
                    queue.expiry.expiring(now_ms + LOOKAHEAD_MS, count)
                });
                self.is_behind = true;
                return NEVER;
            }
            self.expiry.deadlines.pop();
            match info {
                Ok(info) if self.deadline_ms(&info) <= now_ms => {
                    self.dead_letter_ready(&info, DeathReason::Expired);
                }
                // The deadline has moved, for example because a consumer that needs permits was
                // attached.
                Ok(info) => self.track_deadline(&info),
                Err(LookupMiss::Unavailable | LookupMiss::Awaited) => {}
            }
        }
        if self.expiry.deadlines.len() as u64 > 2 * self.ready.len() + STALE_MIN {
            let mut deadlines = std::mem::take(&mut self.expiry.deadlines).into_vec();
            deadlines.retain(|Reverse((_, at))| self.ready.contains(*at, self.due_ms(*at)));
            deadlines.sort_unstable();
            deadlines.dedup();
            deadlines.shrink_to_fit();
            self.expiry.deadlines = deadlines.into();
        }
        if has_more {
            return now_ms;
        }
        let next = self.expiry.deadlines.peek();
        next.map_or(NEVER, |Reverse((deadline_ms, _))| *deadline_ms)
    }

    /// Loads more deadlines, and returns true if it can continue immediately. This does not use the
    /// queue's work budget, because gets would then have to wait, and each delivery checks its own
    /// deadline anyway.
    fn read_deadlines(&mut self, context: &mut impl QueueEnv) -> bool {
        for _ in 0..TICK_BUDGET {
            let Some(position) = self.expiry.unread.last().map(|run| run.start) else {
                return false;
            };
            match self.lookup_ready(position, context) {
                Ok(info) => self.track_deadline(&info),
                Err(LookupMiss::Unavailable) => {}
                Err(LookupMiss::Awaited) => {
                    self.hint_next(position, |queue, count| {
                        let unread = queue.expiry.unread.iter().rev();
                        unread.cloned().flatten().take(count).collect()
                    });
                    return false;
                }
            }
            self.expiry
                .unread
                .pop_if(|run| run.next().is_none() || run.start == run.end);
        }
        !self.expiry.unread.is_empty()
    }

    /// Looks up a ready message. Fails with `Unavailable` if it is not ready.
    pub(super) fn lookup_ready(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Result<MessageInfo, LookupMiss> {
        if !self.ready.contains(position, self.due_ms(position)) {
            return Err(LookupMiss::Unavailable);
        }
        self.lookup(position, context)
    }

    /// Delays a detached message until the time in `state`.
    pub(super) fn delay(&mut self, position: u64, state: DeliveryState, body_bytes: u32) {
        self.has_delays = true;
        self.track_in_group(position, MemberState::Delayed);
        self.states.insert(position, state);
        self.delayed_bytes += u64::from(body_bytes);
        self.delayed.insert((state.at, position));
        self.evict_record(position);
    }

    /// Removes a message, identified by due time and position, from the delayed set.
    pub(super) fn remove_delayed(&mut self, key: (u64, u64), body_bytes: u32) {
        self.delayed.remove(&key);
        let left = self.delayed_bytes.saturating_sub(body_bytes.into());
        self.delayed_bytes = if self.delayed.is_empty() { 0 } else { left };
    }

    /// Makes messages ready whose delay has ended.
    pub(super) fn end_delays(&mut self, context: &mut impl QueueEnv) {
        let now_ms = context.now_ms();
        while let Some(&(due_ms, position)) = self.delayed.first()
            && due_ms <= now_ms
            && self.spend_budget()
        {
            let state = self.states.get(position).unwrap_or_default();
            let info = match self.lookup_due(position, context) {
                Ok(info) => info,
                Err(LookupMiss::Unavailable) => {
                    self.delayed.pop_first();
                    self.delay(position, state.delayed(now_ms, UNREADABLE_RETRY_MS), 0);
                    continue;
                }
                Err(LookupMiss::Awaited) => {
                    self.hint_next(position, |queue, count| {
                        let due = queue.delayed.range(..=(now_ms + LOOKAHEAD_MS, u64::MAX));
                        due.take(count).map(|(_, position)| *position).collect()
                    });
                    return self.is_behind = true;
                }
            };
            self.remove_delayed((due_ms, position), info.metadata.body_bytes);
            if self.drop_if_duplicate(position, now_ms) {
                continue;
            }
            // With a TTL of 0 this is the message's only chance of delivery, as arrival is for
            // undelayed ones.
            let is_last_chance = self.deadline_ms(&info) == due_ms && state.returns == 0;
            if is_last_chance
                && !self.is_grouped()
                && self.ready.len() == 0
                && self.can_deliver()
                && let Some(index) = self.consumers.next_receiver()
                && self.reach(&info)
            {
                self.deliver_detached(index, &info, context);
                continue;
            }
            let priority = self.priority(info.metadata.priority);
            self.make_ready(position, priority, info.metadata.body_bytes, state);
            self.track_deadline(&info);
            if is_last_chance && self.is_grouped() {
                self.deliver_if_next(&info, context);
            }
            // The message was admitted long ago, so it is no reason to hold publishers back.
            self.min_len_while_behind = self.min_len_while_behind.map(|len| len + 1);
        }
    }

    /// Looks up a message whose delay has ended. Its record is read only if a TTL or a byte limit
    /// depends on it: messages can become due much faster than they are consumed, so the record
    /// would often be evicted and read again.
    fn lookup_due(
        &mut self,
        position: u64,
        context: &mut impl QueueEnv,
    ) -> Result<MessageInfo, LookupMiss> {
        if self.replicated.is_none()
            || self.settings.message_ttl_ms.is_some()
            || self.settings.bytes_max.is_some()
            || position < self.expiry.message_ttl_end
        {
            return self.lookup(position, context);
        }
        let mut info = self
            .lookup_in_index(position, context)
            .ok_or(LookupMiss::Unavailable)?;
        // The average keeps the total exact once all delays have ended.
        info.metadata.body_bytes = (self.delayed_bytes / self.delayed.len() as u64) as u32;
        Ok(info)
    }

    /// Applies the unacked ages that a reattached consumer reports, so that its timeout continues
    /// across a leader change.
    pub(crate) fn backdate(&mut self, id: ConsumerId, ages: &[UnackedAge], now_ms: u64) {
        let index = self.consumers.index_of(id);
        let Some(consumer) = index.and_then(|index| self.consumers.get_mut(index)) else {
            return;
        };
        let delivery = |age: &UnackedAge| (age.position, now_ms.saturating_sub(age.unacked_ms));
        if let Some(since_ms) = consumer.unacked.backdate(ages.iter().map(delivery)) {
            self.expiry
                .schedule_consumer_timeout(&consumer.options, &self.settings, since_ms);
        }
    }

    /// Requeues the messages that have exceeded their timeout, and stops their consumers.
    pub(super) fn enforce_consumer_timeouts(&mut self, context: &mut impl QueueEnv) {
        let now_ms = context.now_ms();
        if self.expiry.timeout_ms.take_if(|at| *at <= now_ms).is_none() {
            return;
        }
        let mut late = Vec::new();
        for consumer in self.consumers.holders() {
            let Some(timeout_ms) = timeout_ms(&consumer.options, &self.settings) else {
                continue;
            };
            let mut positions = Vec::new();
            for unacked in consumer.unacked.iter() {
                if deadline_after(unacked.since_ms, timeout_ms) <= now_ms {
                    positions.push(unacked.position);
                } else {
                    self.expiry.schedule_consumer_timeout(
                        &consumer.options,
                        &self.settings,
                        unacked.since_ms,
                    );
                }
            }
            if !positions.is_empty() {
                late.push((consumer.id, positions, timeout_ms));
            }
        }
        self.expiry.timeout_ms = self
            .expiry
            .timeout_ms
            .map(|at| at.max(now_ms + TIMEOUT_SCAN_INTERVAL_MS));
        for (id, mut positions, timeout_ms) in late {
            positions.sort_unstable();
            let holder = self.consumers.index_or_insert(id);
            for position in &positions {
                if let Some(unacked) = self.take_unacked(holder, *position) {
                    self.requeue(&unacked, (ChangeCause::TimedOut, None), context);
                }
            }
            self.consumers
                .time_out(holder, (positions, timeout_ms), context);
            self.consumers.refresh(holder);
        }
    }
}
