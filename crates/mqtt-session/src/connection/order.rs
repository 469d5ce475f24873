//! Recognizes the [ordered publishes](warren_session_host::Publishing::publish_in_order) that would take a topic
//! back to an older value. The subscriber has had each of them, or it was published before the SUBACK, or
//! the subscriber's queue has failed it. A publisher above QoS 0 then gets an error, unless a second failure
//! interrupts the routing before the store has logged the first.

use super::Connection;
use super::in_flight::Unsettled;
use crate::message;
use warren_amqp091::Properties;
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::queues::{PUBLISH_ID_HEADER, QueueKind};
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
    /// other is a client's resend, which has the position of its first attempt.
    fn is_repeat(&self, delivery: Unsettled, order: OrderStamp) -> bool {
        !order.is_retry
            && queue_position(delivery.position) > self.queue_position
            && order.number <= self.store_position
            && order.published_ms <= self.latest_ms
    }

    pub(super) fn record(&mut self, delivery: Unsettled, order: OrderStamp) {
        let position = queue_position(delivery.position);
        if position > self.queue_position && !order.is_retry && !self.is_repeat(delivery, order) {
            (self.queue_position, self.store_position) = (position, order.number);
            self.latest_ms = self.latest_ms.max(order.published_ms);
        }
    }
}

/// Returns whether a queue drops the repeats of a message itself. One that it delivers is then new,
/// because the queue has failed the earlier attempts.
fn is_deduplicated(kind: QueueKind, message: &Message<'_>) -> bool {
    let headers = Properties::parse(message.properties)
        .ok()
        .and_then(|list| list.headers);
    kind != QueueKind::Shared
        && headers.is_some_and(|headers| headers.get(PUBLISH_ID_HEADER).is_some())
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
        let is_repeat =
            consumer.seen.is_repeat(delivery, order) && !is_deduplicated(consumer.kind, message);
        (is_repeat && !mutant!(RetainedRepeatsSent))
            || (may_be_early && since().is_some_and(|since| order.number < since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::TableBuilder;
    use warren_model::message::Native;

    /// The time that marks a delivery as a retry.
    const RETRIED: u64 = 1;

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
                is_retry: published_ms == RETRIED,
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
    fn retry_is_no_repeat_and_hides_none() {
        let deliveries = [(1, 6, 10), (2, 4, RETRIED), (3, 6, 10)];
        assert_eq!(repeats(deliveries), [false, false, true]);
    }

    #[test]
    fn only_queues_of_sessions_deduplicate_by_the_publish_id() {
        for (header, kind, expected) in [
            (PUBLISH_ID_HEADER, QueueKind::Qos1, true),
            (PUBLISH_ID_HEADER, QueueKind::Shared, false),
            ("other", QueueKind::Qos1, false),
        ] {
            let (mut headers, mut properties) = (TableBuilder::new(), Vec::new());
            headers.put(header, &1_i64.into());
            let list = Properties {
                headers: Some(headers.as_table()),
                ..Properties::default()
            };
            list.encode(&mut properties);
            let message = Message {
                exchange: b"",
                routing_key: b"a",
                properties: &properties,
                body: b"",
                persistent: false,
                native: Native::NONE,
            };
            assert_eq!(is_deduplicated(kind, &message), expected, "{header}");
        }
    }

    #[test]
    fn publishes_of_a_recovered_store_are_no_repeats() {
        let deliveries = [(1, 900, 10), (2, 2, 50), (3, 4, 50), (4, 4, 50)];
        assert_eq!(repeats(deliveries), [false, false, false, true]);
    }
}
