//! Buffers the events that leaders produce in one iteration, so that the queue worker can send each
//! session a single message.

use crate::protocol::{Deliveries, DeliveryItem, QueueResponse, ToSession};
use crate::queue::Delivery;
use std::collections::BTreeMap;
use warren_model::{ConsumerId, SessionId};

/// Outgoing events, grouped by session and kept in order.
#[derive(Debug, Default)]
pub struct Outbox {
    sessions: BTreeMap<SessionId, Vec<ToSession>>,
    /// The most recently used session and its events. This avoids a map lookup per delivery, since
    /// deliveries come in long runs for one session.
    current: Option<(SessionId, Vec<ToSession>)>,
}

impl Outbox {
    #[inline]
    pub(in crate::leader) fn events(&mut self, session: SessionId) -> &mut Vec<ToSession> {
        if let Some((other, events)) = self.current.take_if(|(current, _)| *current != session) {
            self.sessions.insert(other, events);
        }
        let earlier = || (session, self.sessions.remove(&session).unwrap_or_default());
        &mut self.current.get_or_insert_with(earlier).1
    }

    pub(in crate::leader) fn push(&mut self, session: SessionId, event: ToSession) {
        self.events(session).push(event);
    }

    /// Queues the response to a session's request.
    pub fn respond(&mut self, session: SessionId, id: u64, response: QueueResponse) {
        self.push(session, ToSession::Response { id, response });
    }

    /// Queues a delivery made by the leader of `term`.
    #[inline]
    pub(in crate::leader) fn deliver(
        &mut self,
        term: u64,
        to: ConsumerId,
        delivery: &Delivery<'_>,
    ) {
        let events = self.events(to.session);
        if !matches!(events.last(), Some(ToSession::Deliveries(last)) if last.term == term) {
            events.push(ToSession::Deliveries(Deliveries::for_term(term)));
        }
        if let Some(ToSession::Deliveries(deliveries)) = events.last_mut() {
            deliveries.push(to.number, delivery);
        }
    }

    /// Removes and returns all events, grouped by session.
    pub fn take(&mut self) -> BTreeMap<SessionId, Vec<ToSession>> {
        let mut all = std::mem::take(&mut self.sessions);
        all.extend(self.current.take());
        all
    }
}

impl Deliveries {
    pub(in crate::leader) fn for_term(term: u64) -> Self {
        Self {
            term,
            ..Self::default()
        }
    }

    #[inline]
    pub(in crate::leader) fn push(&mut self, consumer: u32, delivery: &Delivery<'_>) {
        // Consecutive messages from one block share a single reference to it.
        let last = self.blocks.last();
        if last.is_none_or(|last| last.as_ptr_range() != delivery.block.as_ptr_range()) {
            self.blocks.push(delivery.block.clone());
        }
        self.items.push(DeliveryItem {
            position: delivery.position,
            consumer,
            block: self.blocks.len() as u32 - 1,
            offset: delivery.offset,
            len: delivery.len,
            redelivered: delivery.redelivered,
        });
    }
}
