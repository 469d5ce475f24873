//! The consumers of one queue, and the choice of which one receives the next message.
//!
//! `rotation` lists the consumers that can take a message, by priority and then round-robin. A
//! consumer drops out when it runs out of byte credit, link credit or prefetch, and rejoins when it
//! gets more. A channel-wide prefetch limit also needs [`permits`], and large messages [`reservations`].
//!
//! A *getter* is an unsubscribed entry that holds the unacked messages of `basic.get`.
//!
//! Invariant: `Consumer::in_rotation` is true exactly if the consumer is in `rotation`.
//!
//! Cost: adding, removing or electing a consumer takes O(log consumers), amortised.

mod demand;
mod election;
mod links;
mod permits;
mod reconfigure;
mod reservations;

pub(super) use links::Supply;
pub(super) use permits::PermitWait;

use super::ConsumeError;
use super::delivery::unacked::UnackedSet;
use crate::protocol::link::LinkGrant;
use election::Seniority;
use links::LinkFlowState;
use permits::Permits;
use reservations::Reservation;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;
use warren_model::{
    ConsumerId, ConsumerOptions, Credit, QueueSettings, SessionId, Subscription, mutant,
};

/// How long a consumer keeps its turn while its node does not answer an offer or a reservation request.
const ANSWER_TIMEOUT_MS: u64 = 500;

/// Returns the range of all possible consumer and getter ids of a session.
pub(crate) fn consumers_of(session: SessionId) -> RangeInclusive<ConsumerId> {
    let id = |number| ConsumerId { session, number };
    id(0)..=id(u32::MAX)
}

/// A consumer or getter, with its flow-control state.
#[derive(Debug)]
pub(super) struct Consumer {
    pub(super) id: ConsumerId,
    pub(super) subscription: Subscription,
    pub(super) options: ConsumerOptions,
    pub(super) unacked: UnackedSet,
    seniority: Seniority,
    /// The prefetch count that applies if the consumer has no limit; 0 means unlimited.
    default_prefetch: u32,
    /// Whether the consumer is waiting to become the single active consumer.
    standby: bool,
    /// The single-active-consumer status that was last sent to the session.
    reported_active: Option<bool>,
    /// Remaining byte credit. It may go negative by one message, so that a message larger than the
    /// window can still be delivered, and by the surplus of a reservation.
    credit: i64,
    reservation: Reservation,
    link: Option<Box<LinkFlowState>>,
    permits: Permits,
    in_rotation: bool,
    /// False for getters and cancelled consumers, which stay listed while they have unacked
    /// messages.
    subscribed: bool,
    /// Whether the session's peer link is down. The consumer receives nothing until it reattaches,
    /// because a message sent before it reports its unacked messages would be delivered twice.
    disconnected: bool,
}

impl Consumer {
    fn can_receive(&self) -> bool {
        self.permits.allow_delivery() && self.wants_messages()
    }

    fn takes_turns(&self) -> bool {
        self.permits.allow_turn() && self.wants_messages()
    }

    fn seeks_permits(&self) -> bool {
        self.permits == Permits::Spent && self.wants_messages()
    }

    /// Whether the consumer could receive a message if it had a permit.
    fn wants_messages(&self) -> bool {
        #[cfg(test)]
        crate::testing::count_step();
        self.subscribed
            && !self.disconnected
            && !self.standby
            && self.has_room()
            && self.link_credit() > 0
            && self.below_prefetch()
    }

    /// Whether the consumer's session can buffer another delivery.
    fn has_room(&self) -> bool {
        match self.reservation {
            Reservation::None | Reservation::Answered(_) | Reservation::Granted(_) => {
                self.credit > 0
            }
            Reservation::Requested => false,
            Reservation::Surplus(_) => true,
        }
    }

    /// Returns the maximum number of unacked messages, if there is one.
    fn prefetch(&self) -> Option<u32> {
        let Subscription {
            no_ack,
            needs_permits,
            prefetch,
            ..
        } = self.subscription;
        let has_no_limit = prefetch == 0 && !needs_permits && !self.options.no_ack;
        let prefetch = if has_no_limit {
            self.default_prefetch
        } else {
            prefetch
        };
        (prefetch > 0 && !no_ack).then_some(prefetch)
    }

    fn below_prefetch(&self) -> bool {
        self.prefetch().is_none_or(|max| self.unacked.len() < max)
    }

    fn prefetch_left(&self) -> u32 {
        self.prefetch()
            .map_or(u32::MAX, |max| max.saturating_sub(self.unacked.len()))
    }
}

#[derive(Debug, Default)]
pub(super) struct Consumers {
    /// Slab of consumers; free indexes are reused.
    list: Vec<Option<Consumer>>,
    free: Vec<u32>,
    index: BTreeMap<ConsumerId, u32>,
    /// Priority and index of the consumers that may be able to receive, highest priority first.
    rotation: VecDeque<(i32, u32)>,
    /// Indexes of removed consumers that are still in `rotation`, and therefore not yet free.
    departed: BTreeSet<u32>,
    /// When a poll last went unserved; see [`demand`].
    polled_ms: Option<u64>,
    /// The subscribed consumers.
    by_seniority: BTreeMap<Seniority, u32>,
    /// The subscribed consumers that the next election must visit, besides the most senior one: new
    /// ones, the active one, and those with unacked messages.
    contenders: BTreeSet<u32>,
    /// Consumers that may have to request permits.
    permit_seekers: BTreeSet<u32>,
    /// Consumers that may have unused permits.
    permit_holders: BTreeSet<u32>,
    /// Consumers whose sessions have yet to answer a request for a reservation.
    unanswered: BTreeSet<u32>,
    /// The time of the latest request for a reservation.
    last_asked_ms: u64,
    /// Consumers that were asked for a reservation in this pass through the rotation.
    asked: BTreeSet<u32>,
    /// Consumers that may have kept a reservation for a message that was not yet deliverable.
    reserved: BTreeSet<u32>,
    /// Links that may be waiting for a report.
    report_seekers: BTreeSet<u32>,
    /// The number of subscribed consumers that need permits.
    permit_consumers: u32,
    exclusive: bool,
    arrivals: u64,
    /// The credit of the consumer that is added next, if it is not the full window.
    pub(super) initial_credit: Option<(ConsumerId, Credit)>,
    /// The grant of the consumer that is added next, if it is a link consumer.
    pub(super) initial_grant: Option<Box<LinkGrant>>,
    /// The last elected single active consumer, which may no longer exist.
    pub(super) active: Option<ConsumerId>,
    /// Whether consumers have changed since the last election, or one of higher priority is
    /// waiting.
    election_due: bool,
}

impl Consumers {
    /// Returns the number of subscribed consumers.
    pub(super) fn len(&self) -> u32 {
        self.by_seniority.len() as u32
    }

    /// Returns whether there is any consumer or getter, subscribed or not.
    pub(super) fn has_holders(&self) -> bool {
        !self.index.is_empty()
    }

    pub(super) fn get(&self, index: u32) -> &Consumer {
        match &self.list[index as usize] {
            Some(consumer) => consumer,
            None => unreachable!("no consumer at index {index}"),
        }
    }

    pub(super) fn get_mut(&mut self, index: u32) -> Option<&mut Consumer> {
        self.list.get_mut(index as usize).and_then(Option::as_mut)
    }

    pub(super) fn index_of(&self, id: ConsumerId) -> Option<u32> {
        self.index.get(&id).copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Consumer> {
        self.index
            .values()
            .filter_map(|&i| self.list[i as usize].as_ref())
            .filter(|c| c.subscribed)
    }

    pub(super) fn ids(&self) -> Vec<ConsumerId> {
        self.iter().map(|c| c.id).collect()
    }

    pub(super) fn add(
        &mut self,
        id: ConsumerId,
        subscription: Subscription,
        options: ConsumerOptions,
        settings: &QueueSettings,
    ) -> Result<(), ConsumeError> {
        let grant = self.initial_grant.take();
        let single_active = settings.single_active_consumer;
        if self.exclusive || (subscription.exclusive && self.len() > 0) {
            return Err(ConsumeError::ExclusiveUse);
        }
        if self.index.contains_key(&id) {
            return Err(ConsumeError::Duplicate);
        }
        let index = self.insert(id, subscription, true);
        if let Some(consumer) = self.get_mut(index) {
            (consumer.options, consumer.standby) = (options, single_active);
            consumer.default_prefetch = settings.default_prefetch.unwrap_or(0);
            consumer.seniority.priority = options.priority;
        }
        self.by_seniority.insert(self.get(index).seniority, index);
        self.contenders.insert(index);
        self.election_due = true;
        self.permit_consumers += u32::from(subscription.needs_permits);
        self.exclusive = subscription.exclusive;
        if let Some(grant) = grant {
            self.begin_link(index, *grant);
        }
        self.join_rotation(index);
        Ok(())
    }

    /// Returns all consumers and getters, subscribed or not.
    pub(super) fn holders(&mut self) -> impl Iterator<Item = &mut Consumer> {
        self.list.iter_mut().flatten()
    }

    /// Returns how many messages of `len` record bytes the consumers could take immediately, up to
    /// `max`.
    pub(super) fn capacity(&self, len: u32, max: u64) -> u64 {
        let candidates = self
            .rotation
            .iter()
            .filter_map(|(_, i)| self.list[*i as usize].as_ref());
        let mut sum = 0;
        for consumer in candidates.filter(|c| c.permits == Permits::Unneeded && c.can_receive()) {
            let by_credit = (consumer.credit.max(0) as u64).div_ceil(Credit::cost(len) as u64);
            let by_credit = by_credit.min(consumer.link_credit());
            sum += by_credit.min(consumer.prefetch_left().into());
            if sum >= max {
                return max;
            }
        }
        sum
    }

    /// Returns the index of a consumer, creating a getter if the id is unknown.
    pub(super) fn index_or_insert(&mut self, id: ConsumerId) -> u32 {
        match self.index_of(id) {
            Some(index) => index,
            None => self.insert(
                id,
                Subscription {
                    no_ack: false,
                    exclusive: false,
                    prefetch: 0,
                    needs_permits: false,
                },
                false,
            ),
        }
    }

    fn insert(&mut self, id: ConsumerId, subscription: Subscription, subscribed: bool) -> u32 {
        self.arrivals += 1;
        let requested = self.initial_credit.take().filter(|(of, _)| *of == id);
        // A consumer without credit would never get a message, and so never return any credit.
        let credit = requested.map_or(u32::MAX, |(_, credit)| credit.bytes);
        let credit = credit.clamp(1, Credit::WINDOW.bytes);
        let consumer = Consumer {
            id,
            subscription,
            options: ConsumerOptions::default(),
            unacked: UnackedSet::default(),
            seniority: Seniority {
                is_responsive: true,
                priority: 0,
                arrival: Reverse(self.arrivals),
            },
            default_prefetch: 0,
            standby: false,
            reported_active: None,
            credit: i64::from(credit),
            reservation: Reservation::None,
            link: None,
            permits: Permits::new(subscription.needs_permits),
            in_rotation: false,
            subscribed,
            disconnected: false,
        };
        let index = match self.free.pop() {
            Some(index) => {
                self.list[index as usize] = Some(consumer);
                index
            }
            None => {
                self.list.push(Some(consumer));
                self.list.len() as u32 - 1
            }
        };
        self.index.insert(id, index);
        index
    }

    /// Unsubscribes a consumer. Returns true if it was subscribed.
    pub(super) fn cancel(&mut self, id: ConsumerId) -> bool {
        let Some(index) = self.index_of(id) else {
            return false;
        };
        let Some(consumer) = self.get_mut(index) else {
            return false;
        };
        if !consumer.subscribed {
            return false;
        }
        consumer.subscribed = false;
        let (subscription, seniority) = (consumer.subscription, consumer.seniority);
        self.by_seniority.remove(&seniority);
        self.contenders.remove(&index);
        self.unanswered.remove(&index);
        self.election_due = true;
        self.permit_consumers -= u32::from(subscription.needs_permits);
        if subscription.exclusive {
            self.exclusive = false;
        }
        self.remove_if_idle(index);
        true
    }

    fn remove_if_idle(&mut self, index: u32) {
        let Some(consumer) = self.get_mut(index) else {
            return;
        };
        if consumer.subscribed || consumer.unacked.len() > 0 {
            return;
        }
        let (id, in_rotation) = (consumer.id, consumer.in_rotation);
        self.index.remove(&id);
        self.list[index as usize] = None;
        if !in_rotation {
            return self.free.push(index);
        }
        // Searching the rotation for each consumer would make a mass departure quadratic.
        self.departed.insert(index);
        if 2 * self.departed.len() > self.rotation.len() {
            self.rotation.retain(|(_, index)| {
                #[cfg(test)]
                crate::testing::count_step();
                self.list[*index as usize].is_some()
            });
            self.free.extend(std::mem::take(&mut self.departed));
        }
    }

    /// See [`super::Queue::session_disconnected`].
    pub(super) fn session_disconnected(&mut self, session: SessionId) {
        for id in self.of_session(session) {
            if let Some(index) = self.index_of(id)
                && let Some(consumer) = self.get_mut(index)
            {
                consumer.disconnected = true;
                self.unanswered.remove(&index);
            }
        }
    }

    /// Whether the consumer's peer link failed and it has not reattached.
    pub(super) fn is_disconnected(&self, id: ConsumerId) -> bool {
        let index = self.index_of(id);
        index.is_some_and(|index| self.get(index).disconnected)
    }

    pub(super) fn of_session(&self, session: SessionId) -> Vec<ConsumerId> {
        self.index
            .range(consumers_of(session))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Removes a consumer or getter and returns its unacked messages, which the caller must requeue
    /// immediately.
    pub(super) fn remove(&mut self, id: ConsumerId) -> Option<UnackedSet> {
        self.cancel(id);
        let index = self.index_of(id)?;
        let unacked = std::mem::take(&mut self.get_mut(index)?.unacked);
        self.remove_if_idle(index);
        Some(unacked)
    }

    /// Returns the consumer that should receive the next message, unless it needs permits first.
    #[inline]
    pub(super) fn next_receiver(&mut self) -> Option<u32> {
        self.next_in_turn()
            .filter(|index| self.get(*index).permits.allow_delivery())
    }

    /// Returns the consumer whose turn it is.
    #[inline]
    pub(super) fn next_in_turn(&mut self) -> Option<u32> {
        loop {
            let (_, index) = *self.rotation.front()?;
            if let Some(consumer) = self.get_mut(index) {
                debug_assert!(consumer.in_rotation);
                if consumer.takes_turns() {
                    return Some(index);
                }
                consumer.in_rotation = false;
            } else if self.departed.remove(&index) {
                self.free.push(index);
            }
            self.rotation.pop_front();
        }
    }

    /// Charges the consumer at the front of the rotation for a record of `len` bytes, and advances
    /// the rotation.
    #[inline]
    pub(super) fn charge(&mut self, index: u32, len: u32) {
        if let Some(consumer) = self.get_mut(index) {
            debug_assert!(
                consumer.has_room() && consumer.credit <= i64::from(Credit::WINDOW.bytes),
                "delivery with a credit of {}",
                consumer.credit
            );
            debug_assert!(consumer.below_prefetch(), "delivery beyond the prefetch");
            consumer.credit -= Credit::cost(len);
            consumer.reservation.charge(len);
            if let Some(link) = &mut consumer.link {
                link.sent += 1;
            }
            if consumer.use_permit() {
                self.permit_holders.remove(&index);
                self.permit_seekers.insert(index);
            }
        }
        if self.rotation.len() > 1
            && let Some((priority, index)) = self.rotation.pop_front()
        {
            self.insert_by_priority(priority, index);
        }
    }

    /// Lets a consumer receive messages or request permits, if a change has made that possible.
    fn join_rotation(&mut self, index: u32) {
        if self.get_mut(index).is_some_and(|c| c.seeks_permits()) {
            self.permit_seekers.insert(index);
        }
        if let Some(consumer) = self.get_mut(index)
            && !consumer.in_rotation
            && consumer.takes_turns()
        {
            consumer.in_rotation = true;
            let priority = consumer.options.priority;
            self.insert_by_priority(priority, index);
        }
    }

    /// Inserts a consumer into the rotation after all others of its priority.
    #[inline]
    fn insert_by_priority(&mut self, priority: i32, index: u32) {
        if mutant!(ConsumersUnranked) {
            return self.rotation.push_back((priority, index));
        }
        if self
            .rotation
            .back()
            .is_none_or(|(last, _)| *last >= priority)
        {
            return self.rotation.push_back((priority, index));
        }
        let at = self
            .rotation
            .partition_point(|(other, _)| *other >= priority);
        self.rotation.insert(at, (priority, index));
    }

    /// Adds byte credit, up to the window. Returns false if the consumer does not exist.
    pub(super) fn add_credit(&mut self, id: ConsumerId, credit: Credit) -> bool {
        let Some(index) = self.index_of(id) else {
            return false;
        };
        if let Some(consumer) = self.get_mut(index) {
            let window = i64::from(Credit::WINDOW.bytes);
            consumer.credit = (consumer.credit + i64::from(credit.bytes)).min(window);
        }
        self.join_rotation(index);
        true
    }

    /// Updates a consumer after messages were taken from it: it rejoins the rotation, or is removed
    /// if it is unsubscribed and empty.
    pub(super) fn refresh(&mut self, index: u32) {
        self.join_rotation(index);
        self.remove_if_idle(index);
    }
}
