//! Gives consumers with a channel-wide prefetch limit their turns.
//!
//! Such a consumer needs a *permit* from its session for each delivery. When its turn comes, the queue
//! begins a *round*: it divides the ready messages among the next consumers and *offers* each its share.
//! Sessions answer at once, and the queue waits for them, so the order of the answers does not matter.
//!
//! A consumer whose channel is full leaves the rotation, and the queue *requests* permits, which arrive
//! after an ack. No round waits for those, so a slow consumer does not delay the others during a backlog.
//!
//! Any other consumer would already have the messages that wait for an answer. They are therefore not dropped
//! at a length limit, and the clock for TTLs stops. Both resume as soon as no consumer has room.
//!
//! Invariant: a queue keeps permits only while it waits for the answer to an offer, and for one round.
//! No answer waits for permits, so queues that share channels cannot deadlock.
//!
//! Cost: one round trip for each round, with at most one offer for each ready message.

use super::{ANSWER_TIMEOUT_MS, Consumer, Consumers};
use crate::queue::expiry::PERMIT_TTL_MIN_MS;
use crate::queue::{EventSink, MessageInfo, Queue, QueueEnv};
use std::ops::Range;
use warren_model::{ConsumerId, mutant};

/// The longest that the clock for TTLs stops. A message that arrives during a round also needs the next one.
const CLOCK_LAG_MAX_MS: u64 = 2 * ANSWER_TIMEOUT_MS;

/// A queue's wait for permits, which may span consecutive rounds.
#[derive(Debug, Default)]
pub(in crate::queue) struct PermitWait {
    /// When the clock for TTLs stopped.
    since_ms: Option<u64>,
    /// When the awaited answer is overdue, if the last dispatch stopped for one.
    pub(in crate::queue) until_ms: Option<u64>,
    /// When the queue waits for the consumers that it asked after an overdue answer.
    fallback_ms: Range<u64>,
}

/// The queue's view of the prefetch limit of a consumer's channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Permits {
    /// The channel has no limit.
    Unneeded,
    /// The channel is assumed to have room.
    Idle,
    Offered {
        count: u32,
        until_ms: u64,
    },
    /// `fills_channel` is whether these were the channel's last permits.
    Held {
        count: u32,
        fills_channel: bool,
    },
    /// The consumer has reached a limit. It becomes `Requested` if messages are left, and otherwise `Idle`.
    Spent,
    Requested,
}

impl Permits {
    pub(super) fn new(are_needed: bool) -> Self {
        if are_needed {
            Self::Idle
        } else {
            Self::Unneeded
        }
    }

    pub(super) fn allow_turn(self) -> bool {
        !matches!(self, Self::Spent | Self::Requested)
    }

    pub(super) fn allow_delivery(self) -> bool {
        matches!(self, Self::Unneeded | Self::Held { .. })
    }

    pub(super) fn are_awaited(self) -> bool {
        matches!(self, Self::Offered { .. } | Self::Requested)
    }
}

impl Queue {
    /// Handles a session's answer to an offer or a request. A count of 0 declines an offer.
    pub(crate) fn grant_permits(
        &mut self,
        id: ConsumerId,
        count: u32,
        context: &mut impl QueueEnv,
    ) {
        self.consumers.grant_permits(id, count, context);
        self.dispatch(context);
    }

    /// Sets whether a consumer needs permits, after a global `basic.qos` limit was set or lifted on
    /// its channel.
    pub(crate) fn set_needs_permits(
        &mut self,
        id: ConsumerId,
        needs_permits: bool,
        context: &mut impl QueueEnv,
    ) {
        self.consumers.set_needs_permits(id, needs_permits);
        self.dispatch(context);
    }

    /// Continues a dispatch until it needs an answer from a session, or has nothing left to do.
    pub(in crate::queue) fn dispatch_with_permits(&mut self, context: &mut impl QueueEnv) {
        self.permit_wait.until_ms = None;
        while self.consumers.any_needs_permits() && self.exchange_permits(context) {
            self.deliver_ready(context);
        }
        let (now_ms, wait) = (context.now_ms(), &mut self.permit_wait);
        if wait.fallback_ms.contains(&now_ms) && self.ready.len() > 0 {
            wait.until_ms.get_or_insert(wait.fallback_ms.end);
        }
        if wait.until_ms.is_some() {
            wait.since_ms.get_or_insert(now_ms);
        } else if !self.awaits_horizon() {
            self.permit_wait.since_ms = None;
        }
    }

    /// Returns all permits and awaits no more, because the queue may not deliver.
    pub(in crate::queue) fn suspend_turns(&mut self, context: &mut impl QueueEnv) {
        self.permit_wait = PermitWait::default();
        self.consumers.release_permits(context);
    }

    /// Stops the clock just before a message's arrival, if it lacks only a permit. As with a delivery on
    /// arrival, the duration of its commit then does not count.
    pub(in crate::queue) fn await_permit_on_arrival(&mut self, info: &MessageInfo) {
        if self.ready.len() == 1
            && !self.is_restored(info.position)
            && !self.consumers.next_permits().allow_delivery()
        {
            let before_ms = self.waiting_since_ms(info).saturating_sub(1);
            self.permit_wait.since_ms.get_or_insert(before_ms);
        }
    }

    /// Returns the time with which the deadlines of messages are compared.
    #[inline]
    pub(in crate::queue) fn ttl_clock_ms(&self, now_ms: u64) -> u64 {
        self.permit_wait.since_ms.map_or(now_ms, |since_ms| {
            since_ms.clamp(now_ms.saturating_sub(CLOCK_LAG_MAX_MS), now_ms)
        })
    }

    /// Whether the clock for TTLs stands still, because messages wait for a session's answer.
    #[inline]
    pub(crate) fn is_ttl_clock_stopped(&self, now_ms: u64) -> bool {
        self.permit_wait
            .since_ms
            .is_some_and(|since_ms| now_ms < since_ms + CLOCK_LAG_MAX_MS)
    }

    /// Whether the first ready message waits only for a session's answer.
    pub(in crate::queue) fn awaits_permit(&self, head: u64) -> bool {
        self.permit_wait.until_ms.is_some() && self.group_allows_delivery(head)
    }

    /// Asks for permits and returns unused ones, after all possible deliveries. Returns true if the
    /// rotation has changed, in which case the caller must repeat both steps.
    fn exchange_permits(&mut self, context: &mut impl QueueEnv) -> bool {
        let next = self.consumers.next_permits();
        let has_holders = !self.consumers.permit_holders.is_empty();
        if next == Permits::Unneeded && !has_holders && self.consumers.permit_seekers.is_empty() {
            return false;
        }
        if !self.can_use_permits(context) {
            self.consumers.release_permits(context);
            return false;
        }
        self.consumers.request_permits(context);
        let now_ms = context.now_ms();
        match next {
            Permits::Idle | Permits::Offered { .. } if !self.keeps_turns() => {
                self.consumers.skip_turns(context);
            }
            Permits::Offered { until_ms, .. } if now_ms < until_ms => {
                self.permit_wait.until_ms = Some(until_ms);
                return false;
            }
            Permits::Offered { .. } => {
                self.consumers.skip_turns(context);
                self.permit_wait.fallback_ms = now_ms..now_ms + PERMIT_TTL_MIN_MS;
            }
            // A round that included only some consumers would leave each to wait for its own.
            _ if has_holders => self.consumers.return_permits(context),
            Permits::Idle => {
                let ready = self.within_rate(self.ready.len());
                self.consumers
                    .begin_round(ready, now_ms + ANSWER_TIMEOUT_MS, context);
            }
            Permits::Unneeded | Permits::Held { .. } | Permits::Spent | Permits::Requested => {
                return false;
            }
        }
        true
    }

    /// Whether there is a next message that lacks only a permit. For any other, permits would be
    /// offered, granted and returned without end.
    fn can_use_permits(&mut self, context: &mut impl QueueEnv) -> bool {
        if !self.has_token() || self.awaits_horizon() || self.awaits_reservations() {
            return false;
        }
        if self.is_grouped() {
            return self.find_deliverable(context).is_some();
        }
        self.ready
            .first()
            .is_some_and(|head| !self.is_held_up(head, context))
    }

    /// Whether the first ready message waits for the disk, for a repair, or for the current settings
    /// that decide whether it has expired.
    fn is_held_up(&mut self, head: u64, context: &impl QueueEnv) -> bool {
        let now_ms = context.now_ms();
        match self.lookup_in_memory(head) {
            Some(info) => {
                !context.settings_are_current()
                    && self.deadline_ms(&info) <= self.ttl_clock_ms(now_ms)
            }
            None => self.awaited().contains(&head) || self.awaits_retry(head, now_ms),
        }
    }

    /// Whether messages may wait for the consumer whose turn it is.
    fn keeps_turns(&self) -> bool {
        if mutant!(TurnsSkipped) {
            return false;
        }
        // Such a queue admitted its excess for the consumers that need no permits.
        let is_overfull = self.settings.rejects_publishes()
            && self
                .settings
                .exceeds_limits(self.ready.len(), self.ready.bytes);
        !is_overfull
    }
}

impl Consumer {
    /// Uses a permit for a delivery that does not yet count as unacked. Returns true if it was the last.
    #[inline]
    pub(super) fn use_permit(&mut self) -> bool {
        let Permits::Held {
            count,
            fills_channel,
        } = self.permits
        else {
            return false;
        };
        self.permits = match count - 1 {
            0 if fills_channel || self.credit <= 0 || self.prefetch_left() <= 1 => Permits::Spent,
            0 => Permits::Idle,
            count => Permits::Held {
                count,
                fills_channel,
            },
        };
        count == 1
    }

    fn request_permits(&mut self, sink: &mut impl EventSink) {
        self.permits = Permits::Requested;
        sink.request_permits(self.id);
    }
}

impl Consumers {
    pub(in crate::queue) fn any_needs_permits(&self) -> bool {
        self.permit_consumers > 0
    }

    /// Returns all permits to their channels, because the queue has nothing to deliver.
    fn release_permits(&mut self, sink: &mut impl EventSink) {
        self.return_permits(sink);
        while let Some(index) = self.permit_seekers.pop_first() {
            if let Some(consumer) = self.get_mut(index).filter(|c| c.seeks_permits()) {
                consumer.permits = Permits::Idle;
                self.join_rotation(index);
            }
        }
    }

    /// Returns the permits of the consumer whose turn it is.
    fn next_permits(&mut self) -> Permits {
        self.next_in_turn()
            .map_or(Permits::Unneeded, |index| self.get(index).permits)
    }

    /// Offers the consumers of the highest priority their round-robin shares of `ready` messages.
    fn begin_round(&mut self, ready: u64, until_ms: u64, sink: &mut impl EventSink) {
        let highest = self.rotation.front().map(|(priority, _)| *priority);
        let members: Vec<u32> = self
            .rotation
            .iter()
            .take_while(|(priority, _)| Some(*priority) == highest)
            .map(|(_, index)| *index)
            .filter(|index| {
                self.list[*index as usize]
                    .as_ref()
                    .is_some_and(Consumer::takes_turns)
            })
            .take(ready as usize)
            .collect();
        for (place, index) in members.iter().enumerate() {
            if let Some(consumer) = self.get_mut(*index).filter(|c| c.permits == Permits::Idle) {
                let share = (ready - place as u64).div_ceil(members.len() as u64);
                let count = share.min(consumer.prefetch_left().into()) as u32;
                consumer.permits = Permits::Offered { count, until_ms };
                sink.offer(consumer.id, count);
            }
        }
    }

    /// Passes the turn to the first consumer that can receive now. The others rejoin with their permits.
    /// Skipping only one would cost a timeout for each consumer of an unresponsive node.
    fn skip_turns(&mut self, sink: &mut impl EventSink) {
        while let Some(index) = self.next_in_turn()
            && let Some(consumer) = self.get_mut(index).filter(|c| !c.permits.allow_delivery())
        {
            if std::mem::replace(&mut consumer.permits, Permits::Requested) == Permits::Idle {
                sink.request_permits(consumer.id);
            }
        }
    }

    fn request_permits(&mut self, sink: &mut impl EventSink) {
        while let Some(index) = self.permit_seekers.pop_first() {
            if let Some(consumer) = self.get_mut(index).filter(|c| c.seeks_permits()) {
                consumer.request_permits(sink);
            }
        }
    }

    fn return_permits(&mut self, sink: &mut impl EventSink) {
        while let Some(index) = self.permit_holders.pop_first() {
            if let Some(consumer) = self.get_mut(index)
                && let Permits::Held { count, .. } = consumer.permits
            {
                let has_capacity = consumer.credit > 0 && consumer.below_prefetch();
                consumer.permits = if has_capacity {
                    Permits::Idle
                } else {
                    Permits::Spent
                };
                sink.return_permits(consumer.id, count);
            }
        }
    }

    fn grant_permits(&mut self, id: ConsumerId, count: u32, sink: &mut impl EventSink) {
        let found = self
            .index_of(id)
            .and_then(|index| Some((index, self.list[index as usize].as_mut()?)));
        let Some((index, consumer)) =
            found.filter(|(_, c)| c.subscribed && c.subscription.needs_permits)
        else {
            return sink.return_permits(id, count);
        };
        if count == 0 {
            if consumer.permits.are_awaited() {
                consumer.request_permits(sink);
            }
            return;
        }
        let (count, fills_channel) = match consumer.permits {
            Permits::Offered { count: offered, .. } => (count, count < offered),
            Permits::Held { count: held, .. } => (held.saturating_add(count), true),
            Permits::Unneeded | Permits::Idle | Permits::Spent | Permits::Requested => {
                (count, true)
            }
        };
        consumer.permits = Permits::Held {
            count,
            fills_channel,
        };
        self.permit_holders.insert(index);
        self.join_rotation(index);
    }

    fn set_needs_permits(&mut self, id: ConsumerId, needs_permits: bool) {
        let Some(index) = self.index_of(id) else {
            return;
        };
        let Some(consumer) = self.get_mut(index) else {
            return;
        };
        if !consumer.subscribed || consumer.subscription.needs_permits == needs_permits {
            return;
        }
        consumer.subscription.needs_permits = needs_permits;
        consumer.permits = Permits::new(needs_permits);
        if needs_permits {
            self.permit_consumers += 1;
        } else {
            self.permit_consumers -= 1;
        }
        self.join_rotation(index);
    }
}
