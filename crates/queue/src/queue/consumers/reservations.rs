//! Keeps a large message in its queue until a consumer's node has reserved memory for it.
//!
//! A consumer's credit also counts as reserved, for a body up to [`QueueEnv::unreserved_bytes_max`]. Only
//! a small message may [overdraw](Credit::overdraft) it, because all consumers could do so at once.
//!
//! The queue asks the consumer whose turn it is, and no more consumers at once than it has messages. A
//! consumer that was asked leaves the rotation, and returns to its front with the reservation. If its
//! session reports a delay, the next one is asked. While an answer is missing, no consumer is asked twice and
//! lower priorities wait, or the nearest node would get most of a burst. An overdue answer counts as a
//! delay, so a paused node does not stop the queue.
//!
//! Invariant: after a dispatch, a consumer has a reservation only if it wants a message that waits
//! for the disk, the log or a permit. Any other would hold up the requests of its connection's
//! other consumers until it expires. The size of a message on disk is an estimate, so even a
//! delivery may leave the reservation unused.
//!
//! A session may grant more than it was asked for. A queue's only consumer gets further messages for
//! that *surplus*, even beyond its credit. The session ends a reservation when its first message
//! arrives, so the surplus lasts only for that dispatch.
//!
//! Cost: at most one round trip to the session for each large message. Each dispatch visits the kept
//! reservations.

use super::{ANSWER_TIMEOUT_MS, Consumer, Consumers};
use crate::queue::{MessageInfo, Queue, QueueEnv};
use warren_model::{ConsumerId, Credit};

/// A message with a shorter TTL could expire during the round trip, so it needs no reservation.
const TTL_MIN_MS: u64 = 100;

/// The memory that a consumer has for its next large message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reservation {
    None,
    Requested,
    /// Granted in answer to a request, with no delivery since. The session certainly still has it.
    Answered(u32),
    /// Good for one message. The session may have ended it for another one.
    Granted(u32),
    /// The rest of a reservation that the current dispatch has begun to use.
    Surplus(u32),
}

impl Reservation {
    /// Accounts for a delivered record of `len` bytes.
    #[inline]
    pub(super) fn charge(&mut self, len: u32) {
        match *self {
            Self::None | Self::Requested | Self::Granted(_) => {}
            Self::Answered(bytes) => *self = Self::Granted(bytes),
            Self::Surplus(bytes) => {
                let left = bytes.saturating_sub(len.saturating_add(Credit::OVERHEAD));
                *self = if left == 0 {
                    Self::None
                } else {
                    Self::Surplus(left)
                };
            }
        }
    }
}

impl Queue {
    /// Returns the consumer that receives a message, which is `next` unless it lacks a reservation.
    /// The caller must then deliver the message.
    #[inline]
    pub(in crate::queue) fn claim_receiver(
        &mut self,
        next: u32,
        info: &MessageInfo,
        context: &mut impl QueueEnv,
    ) -> Option<u32> {
        let Some(bytes) = self.reservation_for(info, context) else {
            return Some(next);
        };
        let index = self.find_reservation(bytes, context)?;
        // Among several consumers, the first to answer would take the turns of the others.
        let is_alone = self.consumers.len() == 1;
        let reservation = &mut self.consumers.get_mut(index)?.reservation;
        *reservation = match *reservation {
            Reservation::Answered(bytes) | Reservation::Surplus(bytes) if is_alone => {
                Reservation::Surplus(bytes)
            }
            Reservation::None
            | Reservation::Requested
            | Reservation::Answered(_)
            | Reservation::Granted(_)
            | Reservation::Surplus(_) => Reservation::None,
        };
        Some(index)
    }

    /// Returns false if the first message is large and only on disk, and no consumer has memory for it.
    /// Many queues could otherwise read their messages at once, only to wait.
    #[inline]
    pub(in crate::queue) fn may_read_head(&mut self, context: &mut impl QueueEnv) -> bool {
        // Backlogs of small messages skip the lookups.
        if self.ready.bytes
            <= self
                .ready
                .len()
                .saturating_mul((context.unreserved_bytes_max() / 16).into())
        {
            return true;
        }
        // Until its retry, a reservation for an unreadable message would be returned and requested
        // without end.
        let head = self.ready.first().filter(|head| {
            !(self.records.contains(*head) || self.awaits_retry(*head, context.now_ms()))
        });
        let bytes = head
            .and_then(|head| self.reservation_for(&self.lookup_in_index(head, context)?, context));
        // A surplus counts too: it would not outlast a disk read, but a recent entry needs none.
        bytes.is_none_or(|bytes| self.find_reservation(bytes, context).is_some())
    }

    /// Stops waiting for answers if a length limit would drop a message during their round trip.
    #[inline]
    pub(in crate::queue) fn waive_reservations_on_overflow(&mut self) {
        while let Some(&index) = self.consumers.unanswered.first()
            && self
                .settings
                .exceeds_limits(self.ready.len(), self.ready.bytes)
        {
            self.consumers
                .grant_reservation(index, Reservation::Granted(u32::MAX));
        }
    }

    /// Returns the next consumer that has memory for a message of this size, and asks those before it.
    #[cold]
    fn find_reservation(&mut self, bytes: u32, context: &mut impl QueueEnv) -> Option<u32> {
        loop {
            let (index, has_asked_enough) =
                (self.consumers.next_receiver()?, self.awaits_reservations());
            let consumer = self.consumers.get_mut(index)?;
            match consumer.reservation {
                Reservation::Answered(size)
                | Reservation::Granted(size)
                | Reservation::Surplus(size)
                    if size >= bytes =>
                {
                    return Some(index);
                }
                Reservation::Surplus(_) => {
                    // The consumer may have no credit either.
                    consumer.reservation = Reservation::None;
                    continue;
                }
                Reservation::None
                | Reservation::Requested
                | Reservation::Answered(_)
                | Reservation::Granted(_) => {}
            }
            if has_asked_enough {
                return None;
            }
            if i64::from(bytes) <= consumer.credit.min(context.unreserved_bytes_max().into()) {
                return Some(index);
            }
            consumer.reservation = Reservation::Requested;
            context.reserve(consumer.id, bytes);
            self.consumers.record_request(index, context.now_ms());
            self.waive_reservations_on_overflow();
        }
    }

    /// Whether there is an unanswered request for each ready message or for the one that is arriving, or
    /// the next consumer must let an unanswered one go first.
    pub(in crate::queue) fn awaits_reservations(&mut self) -> bool {
        self.consumers.unanswered.len() as u64 >= self.within_rate(self.ready.len()).max(1)
            || self.consumers.next_would_overtake()
    }

    /// Returns the memory that must be reserved for the next get, if any.
    pub(crate) fn reservation_for_get(&mut self, context: &mut impl QueueEnv) -> Option<u32> {
        let info = self.can_deliver().then(|| match self.is_grouped() {
            true => self.peek_deliverable(context),
            false => self.peek_next(context),
        })??;
        self.reservation_for(&info, context)
    }

    #[inline]
    pub(in crate::queue) fn reservation_for(
        &self,
        info: &MessageInfo,
        context: &impl QueueEnv,
    ) -> Option<u32> {
        let bytes = info.metadata.body_bytes;
        let is_needed = bytes > Credit::overdraft(context.unreserved_bytes_max())
            && self.deadline_ms(info) >= self.waiting_since_ms(info).saturating_add(TTL_MIN_MS)
            && !self.settings.exceeds_limits(1, bytes.into());
        is_needed.then_some(bytes)
    }

    /// Uses a reservation, or returns it if the consumer has no message coming.
    pub(crate) fn use_reservation(
        &mut self,
        id: ConsumerId,
        bytes: u32,
        context: &mut impl QueueEnv,
    ) {
        let Some(index) = self.consumers.index_of(id) else {
            return context.reserve(id, 0);
        };
        let reservation = match self.consumers.get(index).reservation == Reservation::Requested {
            true => Reservation::Answered(bytes),
            false => Reservation::Granted(bytes),
        };
        self.consumers.grant_reservation(index, reservation);
        self.consumers.reserved.insert(index);
        self.dispatch(context);
    }

    /// Ends a dispatch by returning the reservations for which no message is coming.
    #[inline]
    pub(in crate::queue) fn return_unused_reservations(&mut self, context: &mut impl QueueEnv) {
        if !self.consumers.reserved.is_empty() {
            self.review_reservations(context);
        }
    }

    #[cold]
    fn review_reservations(&mut self, context: &mut impl QueueEnv) {
        self.consumers.end_surplus();
        let has_message = self.can_deliver() && self.ready.len() > 0;
        // This may start a read, so it is evaluated once, and only for a consumer that wants messages.
        let mut awaits_head = None;
        let mut reserved = std::mem::take(&mut self.consumers.reserved);
        reserved.retain(|&index| {
            let is_granted = |c: &&mut Consumer| {
                matches!(
                    c.reservation,
                    Reservation::Answered(_) | Reservation::Granted(_)
                )
            };
            let Some(consumer) = self.consumers.get_mut(index).filter(is_granted) else {
                return false;
            };
            // The record or the permit could be gone again by the time of another reservation.
            let is_coming = has_message
                && consumer.wants_messages()
                && (consumer.permits.are_awaited()
                    || self.permit_wait.until_ms.is_some()
                    || *awaits_head.get_or_insert_with(|| self.awaits_head(context)));
            if !is_coming && let Some(consumer) = self.consumers.get_mut(index) {
                consumer.reservation = Reservation::None;
                context.reserve(consumer.id, 0);
            }
            is_coming
        });
        self.consumers.reserved = reserved;
    }

    /// Offers the message for which a consumer has no memory yet to the others.
    pub(crate) fn delay_reservation(&mut self, id: ConsumerId, context: &mut impl QueueEnv) {
        if let Some(index) = self.consumers.index_of(id) {
            self.consumers.unanswered.remove(&index);
            self.dispatch(context);
        }
    }
}

impl Consumers {
    /// Returns when the queue stops waiting for the missing answers, if there are any.
    pub(in crate::queue) fn reservations_due_ms(&self) -> Option<u64> {
        (!self.unanswered.is_empty()).then(|| self.last_asked_ms + ANSWER_TIMEOUT_MS)
    }

    /// Stops waiting for overdue answers. Their consumers rejoin the rotation with their reservations.
    pub(in crate::queue) fn skip_overdue_reservations(&mut self, now_ms: u64) {
        if self
            .reservations_due_ms()
            .is_some_and(|due_ms| due_ms <= now_ms)
        {
            self.unanswered.clear();
        }
    }

    fn end_surplus(&mut self) {
        for &index in &self.reserved {
            if let Some(Some(consumer)) = self.list.get_mut(index as usize)
                && let Reservation::Surplus(_) = consumer.reservation
            {
                consumer.reservation = Reservation::None;
            }
        }
    }

    fn record_request(&mut self, index: u32, now_ms: u64) {
        self.last_asked_ms = now_ms;
        self.unanswered.insert(index);
        self.reserved.remove(&index);
        if !self.asked.insert(index) {
            self.asked = [index].into();
        }
    }

    fn next_would_overtake(&mut self) -> bool {
        let (Some(awaited), Some(index)) = (self.unanswered.first().copied(), self.next_in_turn())
        else {
            return false;
        };
        let next = self.get(index);
        next.reservation == Reservation::None
            && (self.asked.contains(&index)
                || next.options.priority < self.get(awaited).options.priority)
    }

    fn grant_reservation(&mut self, index: u32, reservation: Reservation) {
        self.unanswered.remove(&index);
        let Some(consumer) = self.get_mut(index) else {
            return;
        };
        consumer.reservation = reservation;
        if consumer.in_rotation || !consumer.takes_turns() {
            return self.join_rotation(index);
        }
        consumer.in_rotation = true;
        let priority = consumer.options.priority;
        let at = self
            .rotation
            .partition_point(|(other, _)| *other > priority);
        self.rotation.insert(at, (priority, index));
    }
}
