//! Lets the older publishes of a page's topics go first. They are on their way only if the session had
//! subscribed to those topics before, as a client does that subscribes again after each reconnect.
//!
//! The store first confirms that it has routed them. Each of the session's queues then reports its length,
//! and that many deliveries are sent. Messages may expire instead, so an idle connection asks again.

use super::{Connection, Stage, channel};
use crate::connection::deliver::Outbox;
use warren_host::{Host, HostReply, HostRequest};
use warren_model::QueueRef;
use warren_model::mqtt::queues::QueueKind;

#[derive(Debug)]
pub(super) struct Backlog {
    /// The end of the page's values, and of those that the store has routed.
    awaited_end: u64,
    routed_end: u64,
    request: Option<u64>,
    /// Set once the values are routed.
    queues: Option<Vec<QueueBacklog>>,
}

#[derive(Debug)]
struct QueueBacklog {
    consumer: u32,
    queue: QueueRef,
    /// An upper bound on the deliveries that must still be sent.
    remaining: u64,
    request: Option<u64>,
    /// Whether the client has made any progress since the last request.
    may_be_shorter: bool,
}

impl Backlog {
    pub(super) fn new(awaited_end: u64) -> Self {
        Self {
            awaited_end,
            routed_end: 0,
            request: None,
            queues: None,
        }
    }

    pub(super) fn record_delivery(&mut self, consumer: u32) {
        for queue in self.queues.iter_mut().flatten() {
            queue.remaining = queue
                .remaining
                .saturating_sub((queue.consumer == consumer).into());
            queue.may_be_shorter = true;
        }
    }

    pub(super) fn record_acknowledgement(&mut self) {
        self.queues
            .iter_mut()
            .flatten()
            .for_each(|queue| queue.may_be_shorter = true);
    }

    /// A queue's response follows the deliveries that it no longer counts, so those are in the `outbox`.
    pub(super) fn record_reply(&mut self, id: u64, reply: &HostReply, outbox: &Outbox) {
        if let HostReply::Routed(end) = reply
            && self.request.take_if(|request| *request == id).is_some()
        {
            self.routed_end = *end;
        }
        for queue in self.queues.iter_mut().flatten() {
            if let HostReply::Counts { messages, .. } = reply
                && queue.request.take_if(|request| *request == id).is_some()
            {
                queue.remaining = queue
                    .remaining
                    .min(messages + outbox.count_of(queue.consumer));
            }
        }
    }
}

impl Connection {
    /// Makes the next requests of a page that waits for the backlog, or ends its wait.
    pub(super) fn await_backlog(&mut self, host: &mut impl Host) {
        let Some(mut page) = self.retained.page.take() else {
            return;
        };
        if let Stage::Behind(backlog) = &mut page.stage
            && self.has_sent(backlog, host)
        {
            self.retained.delivered_end = backlog.routed_end;
            (page.stage, self.is_runnable) = (Stage::Sending, true);
        }
        self.retained.page = Some(page);
    }

    fn has_sent(&mut self, backlog: &mut Backlog, host: &mut impl Host) -> bool {
        if backlog.routed_end < backlog.awaited_end {
            let request = HostRequest::AwaitRouted(backlog.awaited_end);
            backlog
                .request
                .get_or_insert_with(|| self.request(channel::RETAINED, request, host));
            return false;
        }
        let is_first = backlog.queues.is_none();
        let is_idle = self.outbox.is_empty() && self.in_flight.room() > 0;
        let queues = backlog.queues.get_or_insert_with(|| self.own_backlogs());
        queues.retain(|queue| queue.remaining > 0);
        for queue in queues.iter_mut().filter(|queue| queue.request.is_none()) {
            if is_first || (is_idle && queue.may_be_shorter) {
                let request = HostRequest::Count(queue.queue);
                queue.request = Some(self.request(channel::RETAINED, request, host));
                queue.may_be_shorter = false;
            }
        }
        queues.is_empty()
    }

    fn own_backlogs(&self) -> Vec<QueueBacklog> {
        let own = self
            .queues
            .active()
            .filter(|(_, consumer)| consumer.kind != QueueKind::Shared);
        own.map(|(number, consumer)| QueueBacklog {
            consumer: number,
            queue: consumer.queue,
            remaining: u64::MAX,
            request: None,
            may_be_shorter: false,
        })
        .collect()
    }
}
