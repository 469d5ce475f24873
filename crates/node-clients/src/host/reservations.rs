//! Answers the requests of queues for the memory of a large delivery, and holds back the gets for which
//! the connection has no room.

use super::SessionHost;
use crate::unread::Recipient;
use tokio::time::Instant;
use warren_node_core::cluster::wire::ControlAction;
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_session_host::QueueSession;

impl SessionHost {
    /// Handles a queue's request. `is_reading` is whether the client keeps up with its output.
    pub(super) fn handle_reserve(
        &mut self,
        session: &impl QueueSession,
        consumer: u32,
        bytes: u32,
        is_reading: bool,
    ) {
        let recipient = Recipient::Consumer(consumer);
        if bytes == 0 {
            return self.unread.release(recipient);
        }
        if self.link_routing.is_some()
            && let Some(attachment) = self.attachments.get(&consumer)
        {
            let table = self.handles.cluster.metadata().table().read();
            let source = table.queue_by_id(attachment.queue.id);
            self.unread.unblocks_links =
                source.is_some_and(|queue| table.queue_settings(&queue).rejects_publishes());
        }
        self.unread.request(recipient, bytes);
        self.make_reservations(session, is_reading);
        if self.unread.is_requested(recipient) {
            self.consumer_call(consumer, ControlAction::ReservationDelayed);
        }
    }

    /// Makes the reservations whose turn has come, and notifies their queues.
    pub(crate) fn make_reservations(&mut self, session: &impl QueueSession, is_reading: bool) {
        while let Some((recipient, bytes)) = self.reserve_next(session, is_reading) {
            match recipient {
                Recipient::Consumer(consumer) => {
                    self.consumer_call(consumer, ControlAction::Reserved(bytes))
                }
                Recipient::Get(id) => self.resume_get(id),
                Recipient::Streams => {}
            }
        }
    }

    fn reserve_next(
        &mut self,
        session: &impl QueueSession,
        is_reading: bool,
    ) -> Option<(Recipient, u32)> {
        let exists = |recipient| match recipient {
            Recipient::Consumer(consumer) => self
                .attachments
                .get(&consumer)
                .is_some_and(|a| a.is_consuming),
            Recipient::Get(id) => {
                self.waiting_gets.contains_key(&id)
                    || self.pending.contains_key(&id)
                    || self.pending_gets.contains_key(&id)
            }
            Recipient::Streams => true,
        };
        let has_unsettled = |recipient| {
            let mut busy = session.consumers().filter(|consumer| consumer.unacked > 0);
            match recipient {
                Recipient::Consumer(number) => busy.any(|consumer| consumer.number == number),
                Recipient::Streams => {
                    busy.any(|consumer| !self.attachments.contains_key(&consumer.number))
                }
                Recipient::Get(_) => false,
            }
        };
        self.unread.reserve_next(is_reading, exists, has_unsettled)
    }

    /// Sends the gets that have only waited for the client to read.
    pub(super) fn resume_gets(&mut self) {
        let ids = self.waiting_gets.keys().copied();
        for id in Vec::from_iter(ids.filter(|id| !self.unread.is_requested(Recipient::Get(*id)))) {
            self.resume_get(id);
        }
    }

    fn resume_get(&mut self, id: u64) {
        if let Some(mut request) = self.waiting_gets.remove(&id) {
            request.deadline = Instant::now() + COMMAND_TIMEOUT;
            self.send_request(id, request);
        }
    }
}
