//! The firehose: copies of a virtual host's publishes and deliveries on `amq.rabbitmq.trace`.
//!
//! A session publishes its copies through its own [`Publisher`], so they keep their order, and a
//! slow trace queue slows publishers down instead of filling memory. No confirm waits for a copy.
//!
//! Cost: while the firehose is off or unbound, one comparison of routing table versions.

use super::routing::routes::Hop;
use super::{Hops, OutgoingMessage, Publisher, PublishingUser};
use crate::events::encode_within_frame;
use crate::stats::protocol::ClientProtocol;
use crate::stats::routing::internal::{InternalRoute, InternalTraffic};
use warren_admission::Writer;
use warren_amqp091::{OwnedTable, OwnedValue, Properties};
use warren_model::QueueId;
use warren_model::message::{Message, Native};
use warren_model::metadata::RecordFlags;
use warren_routing::{RouteError, TRACE_EXCHANGE, cc_keys};

/// Copies are dropped while a session has this many bytes in flight. The publisher's window is much
/// smaller, but does not hold deliveries back.
const IN_FLIGHT_BYTES_MAX: usize = 32 << 20;

/// A session's view of the firehose.
#[derive(Default)]
pub struct Firehose {
    /// The routing table version at which `is_on` was determined.
    version: u64,
    is_on: bool,
    /// The name of the session's connection; empty if it has none.
    pub connection: String,
    pub protocol: ClientProtocol,
    /// The channel of the current publish.
    pub channel: u16,
}

/// A message that was written to a client.
pub struct TracedDelivery<'a> {
    pub user: &'a str,
    pub vhost: &'a str,
    pub channel: u16,
    pub queue: QueueId,
    pub redelivered: bool,
    pub message: Message<'a>,
}

impl Publisher {
    /// Returns whether messages must be copied. `vhost` must be the same in every call.
    #[inline]
    pub fn is_traced(&mut self, vhost: &str) -> bool {
        if self.firehose.version != self.handles.cluster.metadata().table().version() {
            self.refresh_firehose(vhost);
        }
        self.firehose.is_on
    }

    #[cold]
    fn refresh_firehose(&mut self, vhost: &str) {
        let table = self.handles.cluster.metadata().table().read();
        self.firehose.version = table.index();
        self.firehose.is_on = table.needs_trace_copies(vhost);
    }

    /// Copies a message that was routed to `hops`, if the firehose is on.
    #[inline]
    pub(super) fn trace_publish(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        hops: &[Hop],
    ) {
        if self.is_traced(publishing_user.vhost) {
            self.copy_publish(publishing_user, message, hops);
        }
    }

    #[cold]
    fn copy_publish(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        hops: &[Hop],
    ) {
        let (user, vhost) = (publishing_user.principal.name(), publishing_user.vhost);
        let mut headers = self.trace_headers(user, vhost, self.firehose.channel, message);
        let queues: Vec<OwnedValue> = {
            let table = self.handles.cluster.metadata().table().read();
            let queues = hops.iter().filter(|hop| !hop.is_history);
            let queues = queues.filter_map(|hop| table.queue_by_id(hop.queue));
            queues.map(|queue| queue.name.into()).collect()
        };
        headers.put("routed_queues", queues);
        let key = [b"publish.", message.exchange].concat();
        self.publish_copy(vhost, &key, &headers, message.body);
    }

    /// Copies a delivery or the result of a get, unless the message is itself a copy.
    #[cold]
    pub fn trace_delivery(&mut self, delivery: &TracedDelivery<'_>) {
        let TracedDelivery { user, vhost, .. } = *delivery;
        let message = OutgoingMessage {
            exchange: delivery.message.exchange,
            routing_key: delivery.message.routing_key,
            properties: delivery.message.properties,
            body: delivery.message.body,
            native: delivery.message.native,
        };
        if message.exchange == TRACE_EXCHANGE.as_bytes() {
            return;
        }
        let key = {
            let table = self.handles.cluster.metadata().table().read();
            let Some(queue) = table.queue_by_id(delivery.queue) else {
                return;
            };
            format!("deliver.{}", queue.name)
        };
        let mut headers = self.trace_headers(user, vhost, delivery.channel, &message);
        headers.put("redelivered", i32::from(delivery.redelivered));
        self.publish_copy(vhost, key.as_bytes(), &headers, message.body);
    }

    fn trace_headers(
        &self,
        user: &str,
        vhost: &str,
        channel: u16,
        message: &OutgoingMessage<'_>,
    ) -> OwnedTable {
        let channel = self.firehose.protocol.channel_number(channel);
        let properties = Properties::parse(message.properties).unwrap_or_default();
        let cc = cc_keys::from_headers(properties.headers.unwrap_or_default()).unwrap_or_default();
        let keys = std::iter::once(message.routing_key).chain(cc_keys::keys(&cc));
        let mut headers = OwnedTable::new();
        headers
            .put("exchange_name", message.exchange)
            .put(
                "routing_keys",
                keys.map(OwnedValue::from).collect::<Vec<_>>(),
            )
            .put("properties", properties_table(&properties))
            .put("node", self.handles.cluster.local.config.name.as_str())
            .put("vhost", vhost)
            .put("connection", self.firehose.connection.as_str())
            .put("channel", i32::from(channel))
            .put("user", user)
            .put(
                "timestamp_in_ms",
                self.handles.cluster.clock.now_ms().cast_signed(),
            );
        headers
    }

    fn publish_copy(&mut self, vhost: &str, key: &[u8], headers: &OwnedTable, body: &[u8]) {
        let cluster = &self.handles.cluster;
        if self.in_flight_bytes >= IN_FLIGHT_BYTES_MAX
            || self
                .handles
                .alarms
                .decide(Writer::Trace { vhost }, || [])
                .is_err()
            || !cluster.metadata().may_route()
        {
            return cluster.events.count_dropped();
        }
        let frame_max = cluster.settings().limits.frame_max;
        let copy = OutgoingMessage {
            exchange: TRACE_EXCHANGE.as_bytes(),
            routing_key: &key[..key.len().min(u8::MAX.into())],
            properties: &encode_within_frame(Properties::default(), headers, frame_max),
            body,
            native: Native::NONE,
        };
        if !self.publish_system_message(vhost, &copy) {
            self.handles.cluster.events.count_dropped();
        }
    }

    /// Publishes an event or a copy, without permission checks and without an outcome. Returns
    /// false if an exchange on its route is replaying its history, so that it must be sent later.
    pub(super) fn publish_system_message(
        &mut self,
        vhost: &str,
        message: &OutgoingMessage<'_>,
    ) -> bool {
        let handles = self.handles.clone();
        let table = handles.cluster.metadata().table().read();
        let query = warren_routing::Publish {
            vhost,
            exchange: message.exchange,
            routing_keys: &[message.routing_key],
            mqtt_topic: None,
            properties: message.properties,
        };
        // Another error means that the virtual host has been deleted meanwhile.
        if let Err(error) = table.route_system_message(&query, &mut self.route) {
            return !matches!(error, RouteError::Replaying);
        }
        let routed = InternalRoute {
            table: &table,
            publish: query,
            body: message.body,
            route: &self.route,
            dead_letter_queue: None,
        };
        // The session's own counts belong to its clients, and to one virtual host.
        InternalTraffic::new(handles.counters.clone())
            .count(&routed, || handles.cluster.clock.now_ms());
        let assignment = handles.cluster.assignment(&table);
        let mut hops = Hops::new();
        for index in 0..self.route.queues.len() {
            let queue = self.route.queues[index];
            if !self.route.histories().contains(&queue.id) {
                hops.push(self.hop(&assignment, queue.id, queue.place));
            }
        }
        // The count belongs to the publish that is being copied.
        let history_count = self.history_count;
        self.add_history_hops(&assignment, &mut hops);
        self.history_count = history_count;
        drop(table);
        self.enqueue(message, RecordFlags::default(), &hops, None);
        true
    }
}

/// Returns the properties that are set, under RabbitMQ's names.
fn properties_table(properties: &Properties<'_>) -> OwnedTable {
    let texts = [
        ("content_type", properties.content_type),
        ("content_encoding", properties.content_encoding),
        ("correlation_id", properties.correlation_id),
        ("reply_to", properties.reply_to),
        ("expiration", properties.expiration),
        ("message_id", properties.message_id),
        ("type", properties.kind),
        ("user_id", properties.user_id),
        ("app_id", properties.app_id),
        ("cluster_id", properties.cluster_id),
    ];
    let texts = texts.map(|(name, text)| (name, text.map(|text| text.as_bytes().into())));
    let octet = |value: Option<u8>| value.map(|value| OwnedValue::I32(value.into()));
    let seconds = properties.timestamp.map(u64::cast_signed);
    let headers = properties.headers.map(|headers| headers.to_owned_table());
    let others = [
        ("headers", headers.map(OwnedValue::Table)),
        ("delivery_mode", octet(properties.delivery_mode)),
        ("priority", octet(properties.priority)),
        ("timestamp", seconds.map(OwnedValue::I64)),
    ];
    let all = texts.into_iter().chain(others);
    all.filter_map(|(name, value)| Some((name, value?)))
        .collect()
}
