//! Recognizes the [ordered publishes](warren_session_host::Publishing::publish_in_order) that would take a topic
//! back to an older value. The subscriber has had each of them, or it was published before the SUBACK, or
//! the subscriber's queue has failed it and its publisher is told so. That last report is lost only if the
//! store's leader fails before it has logged it.

use super::Connection;
use super::in_flight::Unsettled;
use crate::message;
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::queues::QueueKind;
use warren_model::mutant;
use warren_session_host::queue_position;

/// How far the clock of a publisher's node may be ahead of this one. Nodes agree within a second.
const CLOCK_SKEW_MAX_MS: u64 = 5000;

/// How far the deliveries of one consumer have come in the order of the store.
#[derive(Debug, Default)]
pub(super) struct SeenPublishes {
    /// The highest position of such a delivery in the consumer's queue, and in the store.
    queue_position: u64,
    store_position: u64,
    latest_ms: u64,
}

/// The position in the store, and the time, at which the newest subscription began.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LatestBeginning {
    position: u64,
    unix_ms: u64,
}

impl SeenPublishes {
    /// Returns whether the store has routed a publish again, which its new leader does.
    ///
    /// A leader routes in order, so a later message in the queue with an earlier position in the store
    /// repeats another. One exception is a store that was recovered, whose publishes are newer than all. The
    /// other is a message with a publish id, which the queue itself drops if it has had it.
    fn is_repeat(&self, delivery: Unsettled, order: OrderStamp) -> bool {
        !order.has_publish_id
            && queue_position(delivery.position) > self.queue_position
            && order.number <= self.store_position
            && order.published_ms <= self.latest_ms
    }

    pub(super) fn record(&mut self, delivery: Unsettled, order: OrderStamp) {
        let position = queue_position(delivery.position);
        if position > self.queue_position
            && !order.has_publish_id
            && !self.is_repeat(delivery, order)
        {
            (self.queue_position, self.store_position) = (position, order.number);
            self.latest_ms = self.latest_ms.max(order.published_ms);
        }
    }
}

impl Connection {
    /// Records that new subscriptions begin at a position in the store. Their retained messages reflect
    /// all earlier publishes. Returns false if the store's positions have begun again.
    pub(super) fn begin_subscriptions<'a>(
        &mut self,
        filters: impl Iterator<Item = &'a [u8]>,
        position: u64,
    ) -> bool {
        let previous = std::mem::replace(&mut self.beginning.position, position);
        self.beginning.unix_ms = self.conditions.unix_ms;
        if position < previous {
            self.subscriptions.forget_beginnings();
        }
        // An earlier publish may be owed to a subscription of an earlier connection.
        if !self.client.has_resumed {
            filters.for_each(|filter| self.subscriptions.begin_at(filter, position));
        }
        position >= previous
    }

    /// Returns whether a delivery repeats another, or precedes all subscriptions that match it.
    pub(super) fn is_outdated(
        &self,
        delivery: Unsettled,
        order: OrderStamp,
        message: &Message<'_>,
    ) -> bool {
        let Some(consumer) = self.queues.get(delivery.consumer) else {
            return false;
        };
        let may_be_early = order.number < self.beginning.position
            && order.published_ms <= self.beginning.unix_ms + CLOCK_SKEW_MAX_MS
            && consumer.kind != QueueKind::Shared;
        let since = || {
            self.subscriptions
                .matching_since(&message::topic_of(message))
        };
        (consumer.seen.is_repeat(delivery, order) && !mutant!(RetainedRepeatsSent))
            || (may_be_early && since().is_some_and(|since| order.number < since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time that gives a delivery a publish id.
    const WITH_ID: u64 = 1;

    /// Returns which deliveries are repeats. Each has its positions in the queue and the store, and a time.
    fn repeats<const N: usize>(deliveries: [(u64, u64, u64); N]) -> [bool; N] {
        let mut seen = SeenPublishes::default();
        deliveries.map(|(position, number, published_ms)| {
            let delivery = Unsettled {
                consumer: 1,
                position,
                since_ms: 0,
            };
            let order = OrderStamp {
                number,
                published_ms,
                has_publish_id: published_ms == WITH_ID,
            };
            let is_repeat = seen.is_repeat(delivery, order);
            seen.record(delivery, order);
            is_repeat
        })
    }

    #[test]
    fn publishes_that_a_new_leader_routes_again_are_repeats() {
        let deliveries = [(1, 4, 11), (2, 6, 10), (3, 4, 11), (4, 6, 10), (5, 8, 9)];
        assert_eq!(repeats(deliveries), [false, false, true, true, false]);
    }

    #[test]
    fn redelivered_or_delayed_message_is_no_repeat() {
        let deliveries = [(2, 6, 10), (1, 4, 10), (2, 6, 10), (3, 6, 10)];
        assert_eq!(repeats(deliveries), [false, false, false, true]);
    }

    #[test]
    fn message_with_a_publish_id_is_no_repeat_and_hides_none() {
        let deliveries = [(1, 6, 10), (2, 4, WITH_ID), (3, 6, 10)];
        assert_eq!(repeats(deliveries), [false, false, true]);
    }

    #[test]
    fn publishes_of_a_recovered_store_are_no_repeats() {
        let deliveries = [(1, 900, 10), (2, 2, 50), (3, 4, 50), (4, 4, 50)];
        assert_eq!(repeats(deliveries), [false, false, false, true]);
    }
}
