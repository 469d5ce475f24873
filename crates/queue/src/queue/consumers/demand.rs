//! Decides whether a federated queue should fetch messages from its upstreams.
//!
//! A consumer shows its demand for as long as it has capacity. A `basic.get` or an AMQP 1.0 drain is
//! answered at once, so its demand is remembered briefly, and the client's next poll is served.

use super::Consumers;
use crate::queue::Queue;
use warren_model::link::FEDERATION_PRIORITY;

/// How long a poll counts as demand. It spans several of a link's checks.
const POLL_DEMAND_MS: u64 = 1000;

impl Queue {
    /// Returns whether a client wants a message that only a new arrival could provide.
    pub(in crate::queue) fn has_demand(&mut self, now_ms: u64) -> bool {
        let is_starved =
            self.ready.len() == 0 || (self.needs_other_groups() && self.is_below_half_limits());
        is_starved && !self.paused && self.consumers.has_demand(now_ms)
    }

    /// Whether messages wait because none of the queue's consumers can take one. A dispatch that
    /// leaves messages removes such consumers from the rotation.
    #[inline]
    pub(crate) fn is_saturated(&self) -> bool {
        self.consumers.rotation.is_empty()
            && self.consumers.len() > 0
            && self.ready.len() > 0
            && self.has_token()
    }

    /// Fetching behind a blocked group must not make the queue overflow.
    fn is_below_half_limits(&self) -> bool {
        let is_below = |limit: Option<u64>, used| limit.is_none_or(|limit| used < limit / 2);
        is_below(self.settings.length_max, self.ready.len())
            && is_below(self.settings.bytes_max, self.ready.bytes)
    }
}

impl Consumers {
    /// Records a poll that has asked for more messages than it got.
    pub(in crate::queue) fn record_poll(&mut self, now_ms: u64) {
        self.polled_ms = Some(now_ms);
    }

    /// Records a poll if a draining link has credit left.
    pub(in crate::queue) fn record_drains(&mut self, now_ms: u64) {
        let mut seekers = self
            .report_seekers
            .iter()
            .filter_map(|index| self.list[*index as usize].as_ref());
        if seekers.any(|consumer| {
            consumer.link_credit() > 0
                && consumer.link.as_ref().is_some_and(|link| link.grant.drain)
        }) {
            self.record_poll(now_ms);
        }
    }

    /// Another queue's link is no demand, because two queues may federate each other.
    fn has_demand(&mut self, now_ms: u64) -> bool {
        let next = self.next_in_turn().and_then(|_| self.rotation.front());
        match next {
            Some((priority, _)) => *priority != FEDERATION_PRIORITY,
            None => self
                .polled_ms
                .is_some_and(|at| at.abs_diff(now_ms) < POLL_DEMAND_MS),
        }
    }
}
