//! Counts the messages that stopping or deleting a link would discard.
//!
//! Cost: one request per [`INTERVAL`] while the link holds messages. The queue of a link that holds
//! none is empty.

use super::Pump;
use crate::client::{Connection, passive_queue, short};
use crate::run::subscription::Retention;
use crate::status::Backlog;
use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091_client::CHANNEL;

const INTERVAL: Duration = Duration::from_millis(500);

impl Pump {
    /// Keeps [`Self::backlog`] current.
    pub(in crate::run) fn refresh_backlog(&mut self) {
        if self.pending() > 0
            && let (Some(source), Some(queue)) = (&mut self.source, &self.subscription.own_queue)
            && source.describes_queues()
        {
            self.gauge.refresh(source, queue);
        }
    }

    pub(in crate::run) fn backlog(&self) -> Backlog {
        let (held, has_own_queue) = (self.pending() as u64, self.subscription.own_queue.is_some());
        let all = if held > 0 {
            held + self.gauge.ready()
        } else {
            0
        };
        let lost_on_stop = match (self.retention(), &self.source) {
            (Retention::Lost, Some(_)) if self.subscription.is_exclusive => all,
            // A source that has failed may have dropped them.
            (Retention::Lost, _) | (Retention::Requeued, None) => held,
            (Retention::Requeued, Some(source)) if !source.is_warren() => self.stalled_at_limit(),
            (Retention::Requeued, Some(_)) | (Retention::Stream, _) => 0,
        };
        let is_counted = held == 0
            || self
                .source
                .as_ref()
                .is_none_or(|source| self.throttle.is_reading() && source.describes_queues());
        Backlog {
            lost_on_stop,
            lost_on_delete: if has_own_queue { all } else { lost_on_stop },
            is_lower_bound: self.skipped_size.is_some()
                || (!is_counted && (has_own_queue || self.retention() == Retention::Lost)),
        }
    }
}

/// The length of a queue that exists only for its link.
#[derive(Debug, Default)]
pub(super) struct QueueGauge {
    /// The ready messages in the link's own queue, and in the one that it replaces.
    ready: [u32; 2],
    requested_at: Option<Instant>,
    is_awaited: bool,
}

impl QueueGauge {
    /// Requests the queue's length if that is due.
    fn refresh(&mut self, source: &mut Connection, queue: &str) {
        if !self.is_awaited && self.requested_at.is_none_or(|at| at.elapsed() >= INTERVAL) {
            (self.requested_at, self.is_awaited) = (Some(Instant::now()), true);
            source.send(CHANNEL, passive_queue(short(queue)));
        }
    }

    pub(super) fn record(&mut self, is_own_queue: bool, ready: u32) {
        self.ready[usize::from(!is_own_queue)] = ready;
        self.is_awaited &= !is_own_queue;
    }

    fn ready(&self) -> u64 {
        self.ready.into_iter().map(u64::from).sum()
    }
}
