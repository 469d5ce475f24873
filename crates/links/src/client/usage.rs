//! A source's counts and deliveries on one connection. After a failure, they show whether the
//! source may have counted a failed delivery that never arrived.

use std::time::Duration;
use tokio::time::Instant;
use warren_amqp091::Properties;
use warren_amqp091_client::{Delivery, QueueCounts};

/// A source that has been quiet for longer was not trying to deliver.
const QUIET_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// The highest counts that the source reported before the link consumed.
    pub(crate) counts: Option<QueueCounts>,
    pub(crate) deliveries: u64,
    /// The failed deliveries that the source has reported for the latest message.
    pub(crate) delivery_count: u32,
    /// When the link last requested a consumer or received a delivery.
    active_at: Option<Instant>,
}

impl Usage {
    pub(crate) fn record_counts(&mut self, new: QueueCounts) {
        let counts = self.counts.get_or_insert(new);
        counts.ready = counts.ready.max(new.ready);
        counts.consumers = counts.consumers.max(new.consumers);
    }

    pub(crate) fn record_consume(&mut self) {
        self.active_at = Some(Instant::now());
    }

    pub(crate) fn record_delivery(&mut self, delivery_count: u32) {
        self.delivery_count = delivery_count;
        self.deliveries += 1;
        self.active_at = Some(Instant::now());
    }

    pub(crate) fn has_consumed(&self) -> bool {
        self.active_at.is_some()
    }

    /// Returns whether the consumer has waited for a while, as one on standby does.
    pub(crate) fn is_quiet(&self) -> bool {
        self.active_at.is_none_or(|at| at.elapsed() >= QUIET_TIME)
    }

    /// Returns whether nothing has arrived from a queue with messages and no other consumer.
    pub(crate) fn is_starved(&self) -> bool {
        self.deliveries == 0
            && self
                .counts
                .is_some_and(|counts| counts.ready > 0 && counts.consumers == 0)
    }

    /// Returns whether the source may have had more messages than it has delivered.
    pub(crate) fn may_have_more(&self) -> bool {
        self.counts
            .is_none_or(|counts| self.deliveries < counts.ready.into())
    }
}

/// Returns the failed deliveries that an AMQP 0-9-1 delivery reports.
pub(super) fn delivery_count(delivery: &Delivery) -> Option<u32> {
    // A first delivery can have the header from an earlier queue.
    let properties = delivery
        .redelivered
        .then_some(&delivery.message.properties)?;
    let count = Properties::parse(properties)
        .ok()?
        .headers?
        .get("x-delivery-count")?;
    count.as_integer()?.try_into().ok()
}
