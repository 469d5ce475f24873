//! Sends messages to the client.
//!
//! A delivery waits in the *outbox* before CONNACK, behind a subscription's retained messages, and
//! while the client's window is full. Its consumer gets no credit for it meanwhile, which bounds the
//! outbox. A shared subscription gets no permits meanwhile, so its messages go to other members.

use super::access::Verdict;
use super::aliases::OutboundAliases;
use super::in_flight::Unsettled;
use super::queues::CONSUMER_TAG;
use super::{Connection, Phase, channel};
use crate::codec::properties::{SUBSCRIPTION_ID, TOPIC_ALIAS};
use crate::codec::{PublishHeader, put_variable};
use crate::failure::{Failure, reason};
use crate::message;
use crate::subscriptions::{Matched, split_shared};
use std::collections::{BTreeMap, VecDeque};
use warren_model::Settlement;
use warren_model::message::Message;
use warren_model::metadata::OrderStamp;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::queues::QueueKind;
use warren_model::mqtt::{Qos, topic};
use warren_session_host::{
    CancelCause, ConsumerDelivery, ConsumerSession, ConsumerStatus, Host, LOST_POSITION,
    OldestUnacked, queue_position, shrink_if_sparse,
};

#[derive(Debug, Default)]
pub(super) struct Outbox {
    waiting: VecDeque<(Arrival, Vec<u8>)>,
    waiting_bytes: usize,
    /// The bytes that were written outside of [`ConsumerSession::deliver`].
    written_bytes: usize,
    aliases: OutboundAliases,
    /// The topic of the message that is being sent.
    topic: Vec<u8>,
}

/// The facts of a delivery apart from its message.
#[derive(Clone, Copy, Debug)]
struct Arrival {
    unsettled: Unsettled,
    kind: QueueKind,
    redelivered: bool,
    credit_batch: u32,
    order: Option<OrderStamp>,
}

/// How a message is sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outbound<'a> {
    pub(super) qos: Qos,
    pub(super) id: u16,
    pub(super) is_duplicate: bool,
    pub(super) retain: bool,
    pub(super) topic: &'a [u8],
    pub(super) subscription_ids: &'a [u32],
}

impl Arrival {
    fn needs_settlement(self) -> Option<Unsettled> {
        (self.kind != QueueKind::Qos0).then_some(self.unsettled)
    }

    /// Returns the highest QoS of the delivery, if no subscription decides that.
    fn qos_max(self) -> Qos {
        match self.kind {
            QueueKind::Qos0 => Qos::AtMostOnce,
            // The client may have begun a QoS 2 exchange before it unsubscribed.
            QueueKind::Qos1 if self.redelivered => Qos::ExactlyOnce,
            QueueKind::Qos1 | QueueKind::Shared => Qos::AtLeastOnce,
        }
    }
}

impl Outbox {
    pub(super) fn set_aliases_max(&mut self, max: u16) {
        self.aliases = OutboundAliases::with_max(max);
    }

    pub(super) fn take_written_bytes(&mut self) -> usize {
        std::mem::take(&mut self.written_bytes)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the stamp of each waiting delivery of a consumer, oldest first.
    pub(super) fn stamps_of(&self, consumer: u32) -> impl Iterator<Item = Option<OrderStamp>> {
        let arrivals = self.waiting.iter().map(|(arrival, _)| arrival);
        let own = arrivals.filter(move |arrival| arrival.unsettled.consumer == consumer);
        own.map(|arrival| arrival.order)
    }

    pub(super) fn clear(&mut self) {
        (self.waiting, self.waiting_bytes) = (VecDeque::new(), 0);
    }
}

impl Connection {
    /// Returns the bytes of the messages that wait for the client's window.
    pub fn waiting_delivery_bytes(&self) -> u64 {
        (self.outbox.waiting_bytes + self.retained.bytes()) as u64
    }

    /// Returns the bytes of the deliveries that wait until all retained messages are sent.
    pub fn bytes_behind_retained(&self) -> u64 {
        match self.retained.holds_deliveries() {
            true => self.outbox.waiting_bytes as u64,
            false => 0,
        }
    }

    /// Returns whether retained messages may be sent.
    #[inline]
    pub(super) fn may_send(&self) -> bool {
        self.phase == Phase::Open && self.filters.is_none() && !self.ending.is_requested()
    }

    /// Returns whether nothing has to be sent before a new delivery.
    #[inline]
    fn is_caught_up(&self) -> bool {
        self.may_send() && !self.retained.holds_deliveries() && self.outbox.waiting.is_empty()
    }

    /// Returns the number of new deliveries that would not have to wait.
    #[inline]
    fn delivery_room(&self) -> u32 {
        if self.is_caught_up() {
            self.in_flight.room()
        } else {
            0
        }
    }

    #[inline]
    fn grant_permits(&mut self, host: &mut impl Host) {
        let room = self.delivery_room();
        self.queues.permits.grant(room, host);
    }

    /// Sends the retained messages and the deliveries that no longer have to wait.
    pub(super) fn send_waiting(&mut self, host: &mut impl Host) {
        if !self.may_send() {
            return;
        }
        let before = self.output.bytes.len();
        self.send_retained();
        while !self.retained.holds_deliveries()
            && let Some((arrival, record)) = self.outbox.waiting.pop_front()
        {
            if Message::read(&record, 0)
                .is_ok_and(|message| !self.try_deliver(arrival, &message, host))
            {
                self.outbox.waiting.push_front((arrival, record));
                break;
            }
            self.outbox.waiting_bytes -= record.len();
            shrink_if_sparse(&mut self.outbox.waiting);
        }
        self.outbox.written_bytes += self.output.bytes.len() - before;
        self.grant_permits(host);
    }

    /// Sends or drops a delivery. Returns false if it must wait for the window, a permission or the store.
    #[inline]
    fn try_deliver(
        &mut self,
        arrival: Arrival,
        message: &Message<'_>,
        host: &mut impl Host,
    ) -> bool {
        if self.retained.holds_topic_of(message) {
            return false;
        }
        let is_lost = arrival.unsettled.position == LOST_POSITION;
        let is_outdated = |order| self.is_outdated(arrival.unsettled, order, message);
        if is_lost {
            self.settle(arrival.needs_settlement(), Settlement::Requeue, host);
        } else if arrival.order.is_some_and(is_outdated) {
            self.settle(arrival.needs_settlement(), Settlement::AutoAck, host);
        } else if arrival.kind != QueueKind::Qos1 || !self.adopt(arrival.unsettled, host) {
            let mut topic = std::mem::take(&mut self.outbox.topic);
            let is_done = self.try_send(arrival, message, &mut topic, host);
            self.outbox.topic = topic;
            if !is_done {
                return false;
            }
        }
        let number = arrival.unsettled.consumer;
        self.is_runnable |= self
            .retained
            .record_delivery(number, arrival.order, message);
        if let Some(consumer) = self.queues.get_mut(number) {
            if let Some(order) = arrival.order.filter(|_| !is_lost) {
                consumer.seen.record(arrival.unsettled, order);
            }
            consumer.progress.record_written(
                number,
                message.record_len(),
                arrival.credit_batch,
                host,
            );
        }
        true
    }

    #[inline]
    fn try_send(
        &mut self,
        arrival: Arrival,
        message: &Message<'_>,
        topic: &mut Vec<u8>,
        host: &mut impl Host,
    ) -> bool {
        let (part, unsettled) = (MqttPart::read(message.native), arrival.needs_settlement());
        message::put_topic(topic, message, part.as_ref());
        let published_qos = message::qos_of(message, part.as_ref());
        let matched = self.match_delivery(arrival, message, topic, part.as_ref());
        let is_leftover = matched.is_empty()
            && self.client.has_resumed
            && arrival.kind != QueueKind::Shared
            && message.exchange == self.config.settings.exchange.as_bytes();
        if is_leftover {
            match self.may_receive_leftover(self.own_queue(arrival.kind), topic, host) {
                Verdict::Allowed => {}
                Verdict::Undecided => return false,
                Verdict::Denied => {
                    self.settle(unsettled, Settlement::Discard, host);
                    return true;
                }
            }
        }
        // A message that no subscription matches any more is still sent.
        let granted = matched
            .qos
            .or(matched.is_empty().then(|| arrival.qos_max()));
        let qos = granted.map(|granted| granted.min(published_qos));
        // The client may have received a redelivered message, so QoS 0 must drop it. In a group, another
        // member may have failed to process it, so only its publisher's QoS counts.
        let is_owed = arrival.kind == QueueKind::Shared && published_qos != Qos::AtMostOnce;
        let is_repeat = |qos: &Qos| *qos == Qos::AtMostOnce && arrival.redelivered && !is_owed;
        let Some(qos) = qos.filter(|qos| !is_repeat(qos)) else {
            self.settle(unsettled, Settlement::AutoAck, host);
            return true;
        };
        let position =
            (arrival.kind == QueueKind::Qos1).then(|| queue_position(arrival.unsettled.position));
        let id = if qos == Qos::AtMostOnce {
            Some(0)
        } else {
            self.in_flight.next_id(position)
        };
        let Some(id) = id else { return false };
        let outbound = Outbound {
            qos,
            id,
            is_duplicate: arrival.redelivered && position.is_some(),
            retain: matched.retain_as_published && part.is_some_and(|part| part.retain),
            topic,
            subscription_ids: &matched.ids,
        };
        if !self.write_publish(outbound, message, part.as_ref()) {
            self.settle(unsettled, Settlement::Discard, host);
            return true;
        }
        host.delivered(
            arrival.unsettled.consumer,
            channel::MAIN,
            arrival.redelivered,
            message,
        );
        self.counts.now.redeliver += u64::from(arrival.redelivered);
        if qos == Qos::AtMostOnce {
            self.counts.now.deliver_no_ack += 1;
            self.settle(unsettled, Settlement::AutoAck, host);
        } else {
            self.counts.now.deliver += 1;
            self.in_flight.insert(id, qos, position, unsettled);
        }
        true
    }

    /// Returns the options of a delivery. A message from another protocol was routed by its key alone, so
    /// its `topic` is spelled like a filter that has this key.
    #[inline]
    fn match_delivery(
        &self,
        arrival: Arrival,
        message: &Message<'_>,
        topic: &mut Vec<u8>,
        part: Option<&MqttPart<'_>>,
    ) -> Matched {
        let (subscriptions, key) = (&self.subscriptions, message.routing_key);
        let mut matched = Matched::default();
        if arrival.kind == QueueKind::Shared {
            let consumer = self.queues.get(arrival.unsettled.consumer);
            let filter = consumer.map_or(&[][..], |consumer| &consumer.shared_filter);
            if let Some(shared) = subscriptions.get(filter) {
                matched.add(shared.options);
            }
            if part.is_none()
                && let Some((_, inner)) = str::from_utf8(filter).ok().and_then(split_shared)
                && !topic::matches(inner.as_bytes(), topic)
            {
                message::fit_topic(topic, key, [inner.as_bytes()]);
            }
            return matched;
        }
        let follows_from_queue = part.is_some_and(|part| part.qos < Qos::ExactlyOnce)
            && !subscriptions.have_options()
            && !self.client.has_resumed;
        if follows_from_queue {
            return matched;
        }
        let is_own = part.is_some_and(|part| part.publisher == self.client.id_hash);
        matched = subscriptions.matching(arrival.kind, topic, is_own);
        if matched.is_empty()
            && part.is_none()
            && message::fit_topic(topic, key, subscriptions.filters_of(arrival.kind))
        {
            matched = subscriptions.matching(arrival.kind, topic, is_own);
        }
        matched
    }

    /// Writes a PUBLISH. Returns false if it is too large for the client.
    #[inline]
    pub(super) fn write_publish(
        &mut self,
        outbound: Outbound<'_>,
        message: &Message<'_>,
        part: Option<&MqttPart<'_>>,
    ) -> bool {
        let (mut properties, mut alias) = (Vec::new(), None);
        if self.output.is_v5() {
            message::put_mqtt_properties(&mut properties, message, part, self.conditions.unix_ms);
            for id in outbound.subscription_ids {
                properties.push(SUBSCRIPTION_ID);
                put_variable(&mut properties, *id);
            }
            alias = self.outbox.aliases.find(outbound.topic);
            if let Some(alias) = alias {
                properties.push(TOPIC_ALIAS);
                properties.extend(alias.number.to_be_bytes());
            }
        }
        let header = PublishHeader {
            qos: outbound.qos,
            is_duplicate: outbound.is_duplicate,
            retain: outbound.retain,
            id: outbound.id,
            topic: if alias.is_some_and(|alias| alias.is_known) {
                &[]
            } else {
                outbound.topic
            },
            properties: &properties,
        };
        let is_written = self.output.publish(header, message.body);
        if let Some(alias) = alias.filter(|_| is_written) {
            self.outbox.aliases.record(outbound.topic, alias);
        }
        is_written
    }

    /// Returns the deliveries that their queues wait for, with their packet identifiers if they are sent.
    fn unsettled(&self) -> impl Iterator<Item = (u16, Unsettled)> {
        let waiting = self
            .outbox
            .waiting
            .iter()
            .filter_map(|(arrival, _)| Some((0, arrival.needs_settlement()?)));
        self.in_flight.unsettled().chain(waiting)
    }
}

impl ConsumerSession for Connection {
    #[inline]
    fn deliver(&mut self, delivery: &ConsumerDelivery<'_>, host: &mut impl Host) -> bool {
        let Some(consumer) = self.queues.get_mut(delivery.consumer) else {
            return false;
        };
        let arrival = Arrival {
            unsettled: Unsettled {
                consumer: delivery.consumer,
                position: delivery.position,
                since_ms: host.now_ms(),
            },
            kind: consumer.kind,
            redelivered: delivery.redelivered,
            credit_batch: delivery.credit_batch,
            order: delivery.order,
        };
        if arrival.needs_settlement().is_some() {
            consumer.progress.record_delivery(host.now_ms());
        }
        if !self.is_caught_up() || !self.try_deliver(arrival, &delivery.message, host) {
            let record = delivery.message.to_record();
            self.outbox.waiting_bytes += record.len();
            self.outbox.waiting.push_back((arrival, record));
        }
        if arrival.kind == QueueKind::Shared {
            self.return_permits(delivery.consumer, 1, host);
        }
        true
    }

    fn accept_offer(&mut self, consumer: u32, count: u32) -> u32 {
        if !self.queues.is_active(consumer) {
            return 0;
        }
        let room = self.delivery_room();
        self.queues.permits.reserve(consumer, count, room)
    }

    fn request_permits(&mut self, consumer: u32, host: &mut impl Host) {
        if self.queues.is_active(consumer) {
            self.queues.permits.record_request(consumer);
            self.grant_permits(host);
        }
    }

    fn return_permits(&mut self, consumer: u32, unused: u32, host: &mut impl Host) {
        self.queues.permits.take_back(consumer, unused);
        self.grant_permits(host);
    }

    fn for_each_unacked(&self, mut each: impl FnMut(u32, u64, u64)) {
        for (_, unsettled) in self
            .unsettled()
            .filter(|(_, unsettled)| unsettled.position != LOST_POSITION)
        {
            each(unsettled.consumer, unsettled.position, unsettled.since_ms);
        }
    }

    fn mark_deliveries_lost(&mut self, consumer: u32, positions: &[u64]) {
        let mut positions = positions.to_vec();
        positions.sort_unstable();
        self.in_flight.mark_lost(consumer, &positions);
        for (Arrival { unsettled, .. }, _) in &mut self.outbox.waiting {
            if unsettled.consumer == consumer
                && positions.binary_search(&unsettled.position).is_ok()
            {
                unsettled.position = LOST_POSITION;
            }
        }
    }

    fn mark_settlements_ignored(&mut self, settlements: &[(u32, u64)]) {
        for &(consumer, position) in settlements {
            // The consumers of an ending connection are gone. Keeping an identifier is always safe.
            if self
                .queues
                .get(consumer)
                .is_none_or(|consumer| consumer.kind == QueueKind::Qos1)
            {
                self.in_flight.mark_requeued(position);
            }
        }
    }

    fn handle_consumer_timeout(&mut self, _: u32, timeout_ms: u64, host: &mut impl Host) {
        let text = format!("a delivery was not acknowledged within {timeout_ms} ms");
        self.fail(Failure::new(reason::UNSPECIFIED_ERROR, text), host);
    }

    fn cancel_consumer(&mut self, consumer: u32, host: &mut impl Host) {
        self.cancel_with_cause(consumer, CancelCause::QueueUnavailable, host);
    }

    fn cancel_with_cause(&mut self, consumer: u32, cause: CancelCause, host: &mut impl Host) {
        host.release(consumer);
        // A takeover deletes the exclusive queues, and ends the connection by itself.
        if self.queues.remove(consumer).is_none() || self.ending.has_successor() {
            return;
        }
        let failure = match cause {
            CancelCause::QueueDeleted => Failure::new(
                reason::ADMINISTRATIVE_ACTION,
                "a queue of the session was deleted",
            ),
            CancelCause::QueueUnavailable | CancelCause::Refused => {
                Failure::unavailable("a queue of the session is unavailable")
            }
        };
        self.fail(failure, host);
    }

    /// A client learns of a cancelled consumer through the end of its connection.
    fn supports_cancel_notify(&self) -> bool {
        true
    }

    fn has_consumers(&self) -> bool {
        self.queues.len() > 0
    }

    fn consumers(&self) -> impl Iterator<Item = ConsumerStatus<'_>> {
        self.queues
            .active()
            .map(|(number, consumer)| consumer.status(number))
    }

    fn oldest_unacked(&self) -> BTreeMap<u32, OldestUnacked<'_>> {
        let mut oldest = BTreeMap::new();
        for (id, unsettled) in self.unsettled() {
            let entry = oldest.entry(unsettled.consumer).or_insert(OldestUnacked {
                channel: channel::MAIN,
                consumer_tag: CONSUMER_TAG,
                delivery_tag: id.into(),
                since_ms: unsettled.since_ms,
                unacked: 0,
            });
            entry.unacked += 1;
            if unsettled.since_ms < entry.since_ms {
                (entry.delivery_tag, entry.since_ms) = (id.into(), unsettled.since_ms);
            }
        }
        oldest
    }
}
