//! Passes the host's deliveries and notices about consumers to their links.

use super::Connection;
use super::deletions::OrphanedLinks;
use crate::error::{ProtocolError, Result};
use crate::limits::WAITING_BYTES_MAX;
use crate::link::{LinkId, LinkScope, OutgoingLink};
use crate::session::host_channel;
use std::collections::BTreeMap;
use warren_amqp10::condition;
use warren_model::QueueId;
use warren_model::message::Message;
use warren_session_host::{
    CancelCause, ConsumerDelivery, ConsumerSession, ConsumerStatus, Host, LinkReport, OldestUnacked,
};

impl ConsumerSession for Connection {
    #[inline]
    fn deliver(&mut self, delivery: &ConsumerDelivery<'_>, host: &mut impl Host) -> bool {
        let mut is_taken = false;
        self.with_consumer(delivery.consumer, host, |link, scope| {
            if link.is_attached {
                link.deliver(delivery, scope)?;
                is_taken = true;
            }
            Ok(())
        });
        is_taken
    }

    fn deliver_reply(&mut self, consumer: u32, message: &Message<'_>) -> bool {
        if let Some(id) = self.core.consumers.get(&consumer)
            && let Some(session) = self.sessions.get_mut(&id.channel)
            && let Some(link) = session.links.get_mut(&id.handle).and_then(|l| l.outgoing())
        {
            return link.deliver_reply(message, &mut session.core, &mut self.core);
        }
        false
    }

    fn has_room(&self, consumer: u32) -> bool {
        self.consumer(consumer).is_none_or(|(id, link)| {
            let is_open = |session: &crate::session::Session| session.core.can_send();
            self.sessions.get(&id.channel).is_some_and(|s| is_open(s))
                || (link.waiting == 0 && self.waiting_delivery_bytes() < WAITING_BYTES_MAX)
        })
    }

    fn report_link(&mut self, consumer: u32, report: LinkReport, host: &mut impl Host) {
        self.with_consumer(consumer, host, |link, scope| {
            link.report(report, scope);
            Ok(())
        });
    }

    fn handle_link_activity(&mut self, consumer: u32, is_active: bool, host: &mut impl Host) {
        self.with_consumer(consumer, host, |link, scope| {
            link.report_activity(is_active, scope);
            Ok(())
        });
    }

    fn handle_link_timeout(&mut self, consumer: u32, _: &[u64], host: &mut impl Host) {
        self.with_consumer(consumer, host, |link, scope| {
            link.handle_timeout(consumer, scope);
            Ok(())
        });
    }

    /// The host has cancelled the consumer, so its link cannot stay.
    fn handle_consumer_timeout(&mut self, consumer: u32, timeout_ms: u64, host: &mut impl Host) {
        let text = format!("a delivery was not settled within {timeout_ms} ms");
        let error = ProtocolError::link(condition::PRECONDITION_FAILED, text);
        self.with_consumer(consumer, host, |_, _| Err(error));
    }

    fn cancel_consumer(&mut self, consumer: u32, host: &mut impl Host) {
        self.cancel_with_cause(consumer, CancelCause::QueueDeleted, host);
    }

    fn cancel_with_cause(&mut self, consumer: u32, cause: CancelCause, host: &mut impl Host) {
        match cause {
            CancelCause::QueueDeleted => {
                self.handle_orphans(OrphanedLinks::Consumer(consumer), host)
            }
            CancelCause::QueueUnavailable | CancelCause::Refused => {
                self.end_consumer(consumer, cause, host)
            }
        }
    }

    fn handle_queue_deleted(&mut self, queue: QueueId, host: &mut impl Host) {
        self.handle_orphans(OrphanedLinks::Senders(queue), host);
    }

    fn for_each_unacked(&self, mut each: impl FnMut(u32, u64, u64)) {
        for held in self.sessions.values().flat_map(|s| s.core.held()) {
            each(held.consumer, held.position, held.since_ms);
        }
    }

    fn mark_deliveries_lost(&mut self, consumer: u32, positions: &[u64]) {
        if let Some(id) = self.core.consumers.get(&consumer)
            && let Some(session) = self.sessions.get_mut(&id.channel)
        {
            session.core.mark_lost(consumer, positions);
        }
    }

    fn mark_settlements_ignored(&mut self, settlements: &[(u32, u64)]) {
        // A response outlives its link, so the consumer may no longer identify the session.
        let mut ignored = settlements.iter().copied().collect();
        for session in self.sessions.values_mut() {
            session.core.mark_settlements_ignored(&mut ignored);
        }
    }

    fn supports_cancel_notify(&self) -> bool {
        true
    }

    fn has_consumers(&self) -> bool {
        !self.core.consumers.is_empty()
    }

    fn consumers(&self) -> impl Iterator<Item = ConsumerStatus<'_>> {
        self.core.consumers.keys().filter_map(|&number| {
            let (id, link) = self.consumer(number)?;
            link.is_attached
                .then(|| link.consumer_status(number, id.channel))
        })
    }

    fn oldest_unacked(&self) -> BTreeMap<u32, OldestUnacked<'_>> {
        let mut oldest = BTreeMap::new();
        for (&channel, session) in &self.sessions {
            for held in session.core.held() {
                let entry = oldest
                    .entry(held.consumer)
                    .or_insert_with(|| OldestUnacked {
                        channel: host_channel(channel),
                        consumer_tag: self.consumer(held.consumer).map_or(&[], |(_, l)| &l.tag),
                        delivery_tag: held.delivery_id.into(),
                        since_ms: held.since_ms,
                        unacked: 0,
                    });
                entry.unacked += 1;
            }
        }
        oldest
    }
}

impl Connection {
    /// Applies `action` to a consumer's link, unless that has ended.
    #[inline]
    pub(super) fn with_consumer<H: Host>(
        &mut self,
        consumer: u32,
        host: &mut H,
        action: impl FnOnce(&mut OutgoingLink, &mut LinkScope<'_, H>) -> Result,
    ) {
        if let Some(&id) = self.core.consumers.get(&consumer) {
            self.with_link(id, host, |link, scope| {
                link.outgoing().map_or(Ok(()), |link| action(link, scope))
            });
        }
    }

    fn consumer(&self, consumer: u32) -> Option<(LinkId, &OutgoingLink)> {
        let id = *self.core.consumers.get(&consumer)?;
        let link = self.sessions.get(&id.channel)?.links.get(&id.handle)?;
        Some((id, link.as_outgoing()?))
    }
}
