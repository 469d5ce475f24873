//! Time in a queue: messages expire, delays end, and consumers time out.
//!
//! A message's deadline follows from its arrival time, which the log has, and the rules of now.
//! Cost: a queue looks at its head only, unless it asks for exact expiry. Then it keeps 16 bytes
//! for each ready message, which a new leader gathers by reading them bit by bit.

use super::reading::{Miss, UNREADABLE_PAUSE_MS};
use super::{Context, Queue, STEPS_MAX, Seen};
use crate::calls::Age;
use crate::cause::Cause;
use crate::mark::{Mark, Reason, State, after};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use warren_model::{ConsumerId, Rules, Terms, planted};

/// The deadline of a message that has none.
const NEVER: u64 = u64::MAX;
/// Deadlines of messages that have left, which are never worth clearing away.
const STALE_MIN: u64 = 1024;
/// Consumer timeouts are looked for this often at most: each look costs what consumers hold.
const TIMEOUT_PAUSE_MS: u64 = 100;
/// The least time to live while a consumer needs its channel's leave for each message: it could
/// take none at once, and a time to live of 0 would end them all.
const ASKING_MS: u64 = 50;

#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// Messages from this position on have no expiration of their own.
    pub(super) own_to: u64,
    /// For exact expiry: deadline and position of messages that are ready, or were.
    deadlines: BinaryHeap<Reverse<(u64, u64)>>,
    /// Runs of messages whose deadlines are not among those yet, the last one first.
    unread: Vec<Range<u64>>,
    /// No consumer times out before this.
    pub(super) timeout_ms: Option<u64>,
}

fn timeout_ms(terms: &Terms, rules: &Rules) -> Option<u64> {
    terms
        .timeout_ms
        .or(rules.consumer_timeout_ms)
        .filter(|_| !terms.no_ack && !planted!(TimeoutsIgnored))
}

impl Expiry {
    /// The positions of the first messages whose deadlines have passed.
    fn expired(&mut self, now_ms: u64, count: usize) -> Vec<u64> {
        let first: Vec<_> = std::iter::from_fn(|| self.deadlines.pop())
            .take(count)
            .collect();
        self.deadlines.extend(&first);
        let expired = first.iter().filter(|Reverse((at, _))| *at <= now_ms);
        expired.map(|Reverse((_, position))| *position).collect()
    }

    /// A consumer has held a message since then.
    #[inline]
    pub(super) fn watch_holding(&mut self, terms: &Terms, rules: &Rules, since_ms: u64) {
        if let Some(timeout_ms) = timeout_ms(terms, rules) {
            let at = after(since_ms, timeout_ms);
            self.timeout_ms = Some(self.timeout_ms.map_or(at, |known| known.min(at)));
        }
    }
}

impl Queue {
    /// Since when a message counts as waiting in the queue.
    pub(super) fn waiting_since_ms(&self, seen: &Seen) -> u64 {
        let arrived_ms = match (seen.arrived_ms, &self.replicated) {
            (0, Some(replicated)) => replicated.since_ms,
            (arrived_ms, _) => after(arrived_ms, seen.head.delay_ms),
        };
        arrived_ms.max(self.unparked_ms(seen.position))
    }

    /// When an operator returned a parked message; 0 for others.
    pub(super) fn unparked_ms(&self, position: u64) -> u64 {
        let mark = self.marks.get(position);
        mark.filter(|mark| mark.state == State::Ready)
            .map_or(0, |mark| mark.at)
    }

    /// When a message expires.
    #[inline]
    pub(super) fn deadline_ms(&self, seen: &Seen) -> u64 {
        let own = seen.head.ttl_ms.filter(|_| seen.arrived_ms > 0);
        match own
            .unwrap_or(NEVER)
            .min(self.rules.message_ttl_ms.unwrap_or(NEVER))
        {
            NEVER => NEVER,
            ttl_ms if planted!(ExpiresEarly) => after(self.waiting_since_ms(seen), ttl_ms / 2),
            ttl_ms if planted!(ExpiresLate) => after(self.waiting_since_ms(seen), ttl_ms * 2),
            ttl_ms if ttl_ms < ASKING_MS && self.consumers.any_waits_for_leave() => {
                after(self.waiting_since_ms(seen), ASKING_MS)
            }
            ttl_ms => after(self.waiting_since_ms(seen), ttl_ms),
        }
    }

    pub(super) fn may_have_own_deadlines(&self) -> bool {
        self.expiry.own_to > 0 && self.ready.len() > 0
    }

    /// A message has become ready.
    #[inline]
    pub(super) fn watch_deadline(&mut self, seen: &Seen) {
        if self.rules.exact_expiry
            && let deadline_ms = self.deadline_ms(seen)
            && deadline_ms != NEVER
        {
            self.expiry
                .deadlines
                .push(Reverse((deadline_ms, seen.position)));
        }
    }

    /// The same for one whose record may be on disk only.
    pub(super) fn watch_deadline_of(&mut self, position: u64) {
        if !self.rules.exact_expiry {
            return;
        }
        match self.see_in_memory(position) {
            Some(seen) => self.watch_deadline(&seen),
            None => self.expiry.unread.push(position..position + 1),
        }
    }

    /// The rules are new, and every deadline with them.
    pub(super) fn reconsider_deadlines(&mut self) {
        self.ready.forget_heads();
        self.expiry = Expiry {
            own_to: self.expiry.own_to,
            timeout_ms: (self.unacked > 0).then_some(0),
            ..Expiry::default()
        };
        if self.rules.exact_expiry {
            self.expiry.unread = self.ready.runs();
            self.expiry.unread.reverse();
        }
    }

    /// Lets messages die whose time is over. Returns when the next one's is.
    pub(super) fn expire(&mut self, context: &mut impl Context) -> Option<u64> {
        let mut next_ms = NEVER;
        if self.rules.exact_expiry {
            next_ms = self.expire_anywhere(context);
        }
        for line in 0..self.ready.lines.len() {
            if let Some(deadline_ms) = self.expire_heads(line, context) {
                next_ms = next_ms.min(deadline_ms);
                // A classic queue has one head, that of the highest priority in use.
                if !self.rules.quorum {
                    break;
                }
            }
        }
        (next_ms != NEVER).then_some(next_ms)
    }

    /// Returns the deadline of the head that is left, if one is.
    fn expire_heads(&mut self, line: usize, context: &mut impl Context) -> Option<u64> {
        let now_ms = context.now_ms();
        loop {
            let head = self.ready.lines[line].first()?;
            if self.rules.message_ttl_ms.is_none() && head >= self.expiry.own_to {
                return Some(NEVER);
            }
            if let Some((known, deadline_ms)) = self.ready.lines[line].known_head
                && known == head
                && deadline_ms > now_ms
            {
                return Some(deadline_ms);
            }
            let seen = match self.see_in_line(head, context) {
                Ok(seen) => seen,
                Err(Miss::Lost) => return Some(now_ms + UNREADABLE_PAUSE_MS),
                Err(Miss::Awaited) => {
                    self.is_behind = true;
                    return Some(NEVER);
                }
            };
            let deadline_ms = self.deadline_ms(&seen);
            if deadline_ms > now_ms || !self.step() {
                self.ready.lines[line].known_head = Some((head, deadline_ms));
                return Some(deadline_ms);
            }
            self.take_ready(&seen);
            self.die(head, Reason::Expired, true);
        }
    }

    /// Returns the next deadline.
    fn expire_anywhere(&mut self, context: &mut impl Context) -> u64 {
        let now_ms = context.now_ms();
        let has_more = self.read_deadlines(context);
        while let Some(&Reverse((deadline_ms, position))) = self.expiry.deadlines.peek()
            && deadline_ms <= now_ms
            && self.step()
        {
            let seen = self.see_ready(position, context);
            if matches!(seen, Err(Miss::Awaited)) {
                self.want_next(position, |queue, count| queue.expiry.expired(now_ms, count));
                self.is_behind = true;
                return NEVER;
            }
            self.expiry.deadlines.pop();
            match seen {
                Ok(seen) if self.deadline_ms(&seen) <= now_ms => {
                    self.take_ready(&seen);
                    self.die(position, Reason::Expired, true);
                }
                // Its deadline has moved, as by a consumer that needs leave.
                Ok(seen) => self.watch_deadline(&seen),
                Err(Miss::Lost | Miss::Awaited) => {}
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

    /// Gathers some more deadlines; true if it could go on at once. It takes none of the queue's
    /// steps, since gets would wait for those, and a delivery looks at its own deadline anyway.
    fn read_deadlines(&mut self, context: &mut impl Context) -> bool {
        for _ in 0..STEPS_MAX {
            let Some(position) = self.expiry.unread.last().map(|run| run.start) else {
                return false;
            };
            match self.see_ready(position, context) {
                Ok(seen) => self.watch_deadline(&seen),
                Err(Miss::Lost) => {}
                Err(Miss::Awaited) => {
                    self.want_next(position, |queue, count| {
                        let unread = queue.expiry.unread.iter().rev();
                        unread.cloned().flatten().take(count).collect()
                    });
                    return false;
                }
            }
            (self.expiry.unread).pop_if(|run| run.next().is_none() || run.start == run.end);
        }
        !self.expiry.unread.is_empty()
    }

    /// Looks at a message if it is ready.
    pub(super) fn see_ready(
        &mut self,
        position: u64,
        context: &mut impl Context,
    ) -> Result<Seen, Miss> {
        if !self.ready.contains(position, self.due_ms(position)) {
            return Err(Miss::Lost);
        }
        self.see(position, context)
    }

    /// A message that is in no other state waits until the time in its mark.
    pub(super) fn delay(&mut self, position: u64, mark: Mark, body_bytes: u32) {
        self.marks.insert(position, mark);
        self.delayed_bytes += u64::from(body_bytes);
        self.delayed.insert((mark.at, position));
        self.put_away(position);
    }

    /// A message, given by the end of its delay and its position, is delayed no longer.
    pub(super) fn undelay(&mut self, key: (u64, u64), body_bytes: u32) {
        self.delayed.remove(&key);
        let left = self.delayed_bytes.saturating_sub(body_bytes.into());
        self.delayed_bytes = if self.delayed.is_empty() { 0 } else { left };
    }

    /// Makes messages ready whose delay is over.
    pub(super) fn end_delays(&mut self, context: &mut impl Context) {
        let now_ms = context.now_ms();
        while let Some(&(due_ms, position)) = self.delayed.first()
            && due_ms <= now_ms
            && self.step()
        {
            let mark = self.marks.get(position).unwrap_or_default();
            let seen = match self.see(position, context) {
                Ok(seen) => seen,
                Err(Miss::Lost) => {
                    self.delayed.pop_first();
                    self.delay(position, mark.delayed(now_ms, UNREADABLE_PAUSE_MS), 0);
                    continue;
                }
                Err(Miss::Awaited) => {
                    self.want_next(position, |queue, count| {
                        let due = queue.delayed.range(..=(now_ms, u64::MAX)).take(count);
                        due.map(|(_, position)| *position).collect()
                    });
                    return self.is_behind = true;
                }
            };
            self.undelay((due_ms, position), seen.head.body_bytes);
            // With a time to live of 0 this is its one chance, as its arrival is for others.
            if self.deadline_ms(&seen) == due_ms
                && mark.returns == 0
                && self.ready.len() == 0
                && self.delivers()
                && let Some(index) = self.consumers.next_able()
            {
                self.deliver_taken(index, &seen, context);
                continue;
            }
            let priority = self.priority(seen.head.priority);
            self.line_up(position, priority, seen.head.body_bytes, mark);
            self.watch_deadline(&seen);
        }
    }

    /// A consumer has held messages since before it was attached to this leader.
    pub(crate) fn backdate(&mut self, id: ConsumerId, ages: &[Age], now_ms: u64) {
        let index = self.consumers.index_of(id);
        let Some(consumer) = index.and_then(|index| self.consumers.get_mut(index)) else {
            return;
        };
        for age in ages {
            if let Some(mut holding) = consumer.holdings.remove(age.position) {
                holding.since_ms = holding.since_ms.min(now_ms.saturating_sub(age.held_ms));
                consumer.holdings.insert(holding);
                self.expiry
                    .watch_holding(&consumer.terms, &self.rules, holding.since_ms);
            }
        }
    }

    /// Cancels consumers that have held a message for too long, and takes such messages back.
    pub(super) fn time_consumers_out(&mut self, context: &mut impl Context) {
        let now_ms = context.now_ms();
        if self.expiry.timeout_ms.take_if(|at| *at <= now_ms).is_none() {
            return;
        }
        let mut late = Vec::new();
        for consumer in self.consumers.holders() {
            let Some(timeout_ms) = timeout_ms(&consumer.terms, &self.rules) else {
                continue;
            };
            let mut positions = Vec::new();
            for holding in consumer.holdings.iter() {
                if after(holding.since_ms, timeout_ms) <= now_ms {
                    positions.push(holding.position);
                } else {
                    self.expiry
                        .watch_holding(&consumer.terms, &self.rules, holding.since_ms);
                }
            }
            if !positions.is_empty() {
                late.push((consumer.id, positions, timeout_ms));
            }
        }
        self.expiry.timeout_ms =
            (self.expiry.timeout_ms).map(|at| at.max(now_ms + TIMEOUT_PAUSE_MS));
        for (id, mut positions, timeout_ms) in late {
            positions.sort_unstable();
            self.consumers.cancel(id);
            let holder = self.consumers.holder_at(id);
            for position in &positions {
                if let Some(holding) = self.unhold(holder, *position) {
                    self.put_back(&holding, Cause::TimedOut, context);
                }
            }
            self.consumers.relieved(holder);
            context.timed_out(id, positions, timeout_ms);
        }
    }
}
