//! Gives consumers with a channel-wide prefetch limit their turns.
//!
//! Such a consumer needs a *permit* from its session for each delivery. When its turn comes, the queue
//! begins a *round*: it divides the ready messages among the next consumers and *offers* each its share.
//! Sessions answer at once, and the queue waits for them, so the order of the answers does not matter.
//!
//! A consumer whose channel is full leaves the rotation, and the queue *requests* permits, which arrive
//! after an ack. No round waits for those, so a slow consumer does not delay the others during a backlog.
//!
//! Invariant: a queue keeps permits only while it waits for the answer to an offer, and for one round.
//! No answer waits for permits, so queues that share channels cannot deadlock.
//!
//! Cost: one round trip for each round, with at most one offer for each ready message.

use super::{ANSWER_TIMEOUT_MS, Consumer, Consumers};
use crate::queue::{EventSink, Queue, QueueEnv};
use warren_model::{ConsumerId, FeatureLevel, mutant};

/// A message that expires within this time goes to any consumer that can take it.
const EXPIRY_MARGIN_MS: u64 = 100;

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

    /// Asks for permits and returns unused ones, after all possible deliveries. Returns true if the
    /// rotation has changed, in which case the caller must repeat both steps.
    pub(in crate::queue) fn exchange_permits(&mut self, context: &mut impl QueueEnv) -> bool {
        let next = self.consumers.next_permits();
        let has_holders = !self.consumers.permit_holders.is_empty();
        if next == Permits::Unneeded && !has_holders && self.consumers.permit_seekers.is_empty() {
            return false;
        }
        let Some(limit_ms) = self.wait_limit_ms(context) else {
            self.consumers.release_permits(context);
            return false;
        };
        self.consumers.request_permits(context);
        let now_ms = context.now_ms();
        match next {
            Permits::Offered { until_ms, .. } if now_ms < until_ms.min(limit_ms) => {
                self.consumers.turn_ends_ms = Some(until_ms.min(limit_ms));
                return false;
            }
            Permits::Offered { .. } => self.consumers.skip_turns(context),
            Permits::Idle if now_ms >= limit_ms => self.consumers.skip_turns(context),
            // A round that included only some consumers would leave each to wait for its own.
            _ if has_holders => self.consumers.return_permits(context),
            Permits::Idle => {
                self.consumers
                    .begin_round(self.ready.len(), now_ms + ANSWER_TIMEOUT_MS, context)
            }
            Permits::Unneeded | Permits::Held { .. } | Permits::Spent | Permits::Requested => {
                return false;
            }
        }
        true
    }

    /// Returns until when the next message can wait for a consumer. Returns `None` if there is none, or
    /// if it waits for the disk, the log or a reservation, so that permits would only be returned.
    fn wait_limit_ms(&mut self, context: &mut impl QueueEnv) -> Option<u64> {
        if self.awaits_horizon() || self.awaits_reservations() {
            return None;
        }
        let info = if self.is_grouped() {
            Some(self.find_deliverable(context)?)
        } else {
            let head = self
                .ready
                .first()
                .filter(|head| !self.awaited().contains(head))?;
            self.lookup_in_memory(head)
        };
        if mutant!(TurnsSkipped) {
            return Some(0);
        }
        if context.level() < FeatureLevel::CONSUMER_TURNS
            || self
                .settings
                .exceeds_limits(self.ready.len(), self.ready.bytes)
        {
            return Some(0);
        }
        let deadline_ms = info.map_or(u64::MAX, |info| self.deadline_ms(&info));
        Some(deadline_ms.saturating_sub(EXPIRY_MARGIN_MS))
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
    pub(in crate::queue) fn release_permits(&mut self, sink: &mut impl EventSink) {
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
        let members: Vec<u32> = (self.rotation.iter())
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
