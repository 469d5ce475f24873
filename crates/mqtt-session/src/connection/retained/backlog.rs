//! Lets the older publishes of a page's topics go first. They are on their way only if the session had
//! subscribed to those topics before, as a client does that subscribes again after each reconnect.
//!
//! The store first confirms that it has routed the page's values. That can wait for another client's queue,
//! so deliveries of other topics continue meanwhile. Each of the session's queues then reports its length,
//! and at most that many deliveries are sent. Messages may expire or be purged instead, without notice
//! to the connection, so it asks again while it is idle.

use super::{Connection, Stage, channel};
use crate::connection::deliver::Outbox;
use warren_model::QueueRef;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::queues::QueueKind;
use warren_session_host::{Host, HostReply, HostRequest};

/// The time between two requests for a queue's length.
const RECOUNT_INTERVAL_MS: u64 = 250;

#[derive(Debug)]
pub(super) struct Backlog {
    /// The end of the page's values.
    values_end: u64,
    /// The positions of those that may not be routed yet, in order. The last is awaited first.
    unrouted: Vec<u64>,
    /// The position before which the store has routed all values.
    routed_end: u64,
    request: Option<u64>,
    /// Set once their lengths are requested.
    queues: Option<Vec<QueueBacklog>>,
}

#[derive(Debug)]
struct QueueBacklog {
    consumer: u32,
    queue: QueueRef,
    /// An upper bound on the deliveries that must still be sent, once the queue has responded.
    remaining: Option<u64>,
    request: Option<u64>,
    /// The Unix time from which its length may be requested again.
    recount_ms: u64,
}

impl Backlog {
    pub(super) fn new(mut unrouted: Vec<u64>) -> Self {
        unrouted.sort_unstable();
        Self {
            values_end: unrouted.last().map_or(0, |last| last + 1),
            unrouted,
            routed_end: 0,
            request: None,
            queues: None,
        }
    }

    pub(super) fn awaits_routing(&self) -> bool {
        !self.unrouted.is_empty()
    }

    /// Returns whether deliveries are known to precede the page.
    pub(super) fn is_due(&self) -> bool {
        let mut queues = self.queues.iter().flatten();
        queues.any(|queue| queue.remaining > Some(0))
    }

    /// Returns the position of the last publish that must precede the page. It follows its value.
    fn last_publish(&self) -> u64 {
        self.values_end.max(self.routed_end)
    }

    pub(super) fn record_delivery(&mut self, consumer: u32, order: Option<OrderStamp>) {
        let is_last = order.is_some_and(|order| order.number >= self.last_publish());
        for queue in self.queues.iter_mut().flatten() {
            if queue.consumer == consumer {
                let remaining = queue.remaining.map(|count| count.saturating_sub(1));
                queue.remaining = if is_last { Some(0) } else { remaining };
            }
        }
    }

    /// A queue's response follows the deliveries that it no longer counts, so those are in the `outbox`.
    pub(super) fn record_reply(&mut self, id: u64, reply: &HostReply, outbox: &Outbox) {
        if self.request.take_if(|request| *request == id).is_some()
            && let HostReply::Routed(end) = reply
        {
            self.routed_end = *end;
            self.unrouted.pop();
            self.unrouted.retain(|position| position >= end);
        }
        let last = self.last_publish();
        for queue in self.queues.iter_mut().flatten() {
            if let HostReply::Counts { messages, .. } = *reply
                && queue.request.take_if(|request| *request == id).is_some()
            {
                // If the outbox has the whole backlog, the deliveries after its last older publish can wait.
                let precedes = |order: Option<OrderStamp>| {
                    messages > 0 || order.is_some_and(|order| order.number <= last)
                };
                let waiting = (1..).zip(outbox.stamps_of(queue.consumer));
                let due = waiting.filter(|(_, order)| precedes(*order)).last();
                let count = messages + due.map_or(0, |(count, _)| count);
                queue.remaining = Some(count.min(queue.remaining.unwrap_or(count)));
            }
        }
    }
}

impl Connection {
    /// Returns the time after which the connection needs an iteration, even if nothing happens.
    pub fn wakeup_delay_ms(&self) -> Option<u64> {
        let Stage::Behind(backlog) = &self.retained.page.as_ref()?.stage else {
            return None;
        };
        let queues = backlog.queues.iter().flatten();
        let counted = queues.filter(|queue| queue.request.is_none() && self.is_idle());
        let due_ms = counted.map(|queue| queue.recount_ms).min()?;
        Some(due_ms.saturating_sub(self.conditions.unix_ms))
    }

    /// Returns whether a delivery would be sent at once.
    fn is_idle(&self) -> bool {
        self.may_send() && self.outbox.is_empty() && self.in_flight.room() > 0
    }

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
        if let Some(position) = backlog.unrouted.last() {
            let request = HostRequest::AwaitRouted(*position);
            backlog
                .request
                .get_or_insert_with(|| self.request(channel::RETAINED, request, host));
            return false;
        }
        let (is_idle, now_ms) = (self.is_idle(), self.conditions.unix_ms);
        let queues = backlog.queues.get_or_insert_with(|| self.own_backlogs());
        queues.retain(|queue| queue.remaining != Some(0));
        for queue in queues.iter_mut().filter(|queue| queue.request.is_none()) {
            if queue.remaining.is_none() || (is_idle && now_ms >= queue.recount_ms) {
                let request = HostRequest::Count(queue.queue);
                queue.request = Some(self.request(channel::RETAINED, request, host));
                queue.recount_ms = now_ms + RECOUNT_INTERVAL_MS;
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
            remaining: None,
            request: None,
            recount_ms: 0,
        })
        .collect()
    }
}
