//! Ordered publishes: the MQTT messages that reach their queues through the store of retained messages,
//! so that the store and all subscribers see them in one order.
//!
//! The publisher's node checks, counts and traces the publish as usual, but sends it only to the store.
//! The store's leader has a [`router`], which sends the committed publishes to their queues. The publisher
//! then asks that leader for the result, by the publish's *ticket*.

pub mod router;
mod write_checks;

use super::outcomes::ItemOutcome;
use super::request::{recoveries_of, request_once};
use super::routing::routes::Hop;
use super::routing::{HeaderRouting, record_flags};
use super::{Hops, OutgoingMessage, PublishHandles, PublishTag, Publisher, PublishingUser};
use crate::cluster::wire::{QueueOperation, QueueRequestKind, QueueResponse};
use crate::proposals::COMMAND_TIMEOUT;
use std::ops::Range;
use tokio::time::timeout;
use warren_amqp091::Properties;
use warren_model::metadata::{OrderStamp, RecordFlags};
use warren_model::mqtt::native::{MqttPart, routed_topic};
use warren_model::mqtt::topic;
use warren_model::{QueueRef, Refusal};
use warren_queue::protocol::store::{
    RoutingFailure, RoutingProgress, RoutingQuery, WRITE_CHECKS_HEADER,
};
use warren_routing::RouteError;
use write_checks::WriteChecks;

/// Where an ordered publish is sent.
#[derive(Clone, Copy)]
pub struct OrderedWrite<'a> {
    pub store: QueueRef,
    pub topic: &'a [u8],
    pub ticket: u64,
}

/// An ordered publish that is on its way to the store.
#[derive(Clone, Copy)]
pub struct Submitted {
    /// The number of outcomes that the store will report. The last is whether it routes the message.
    pub writes: u32,
    /// The number of queues that the message matches on this node.
    pub queues: u32,
}

/// Returns a publisher's first ticket. It is random, so that the ranges of publishers do not meet.
pub fn first_ticket(handles: &PublishHandles) -> u64 {
    handles.cluster.local.random_number() >> 1
}

pub fn routing_request(query: RoutingQuery) -> QueueRequestKind {
    QueueRequestKind::Admin(QueueOperation::AwaitRouting(query.into()).into())
}

fn routing_query<'a>(
    vhost: &'a str,
    message: &'a OutgoingMessage<'a>,
) -> warren_routing::Publish<'a> {
    warren_routing::Publish {
        vhost,
        exchange: message.exchange,
        routing_keys: std::slice::from_ref(&message.routing_key),
        mqtt_topic: routed_topic(message.native, message.routing_key),
        properties: message.properties,
    }
}

/// Asks the store's leader once for the results of committed publishes.
pub(super) async fn request_progress(
    handles: &PublishHandles,
    store: QueueRef,
    tickets: Range<u64>,
) -> Option<RoutingProgress> {
    let request = routing_request(RoutingQuery::Tickets(tickets));
    let response = request_once(handles, store, request, recoveries_of(handles, store));
    let QueueResponse::Routing(progress) = timeout(COMMAND_TIMEOUT, response).await.ok()?? else {
        return None;
    };
    Some(*progress)
}

impl Publisher {
    /// Like [`Self::publish`], but sends the message to the store. The store's outcomes have `tag`.
    pub fn publish_in_order(
        &mut self,
        user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        write: OrderedWrite<'_>,
        tag: PublishTag,
    ) -> Result<Submitted, Refusal> {
        self.with_route(user, message, |publisher, message, hops, _| {
            let cluster = &publisher.handles.cluster;
            let (assignment, published_ms) = (cluster.current_assignment(), cluster.clock.now_ms());
            let restricted = (cluster.settings().queue_write_checks)
                .then(|| publisher.with_write_checks(user.vhost, message, hops));
            let stored = OutgoingMessage {
                routing_key: write.topic,
                properties: restricted.as_deref().unwrap_or(message.properties),
                ..*message
            };
            let part = MqttPart::read(message.native).unwrap_or_default();
            // The value and its copy share one record, and one batch.
            let store = [publisher.hop(&assignment, write.store.id, write.store.location); 2];
            let items = &store[..1 + usize::from(part.retain)];
            publisher.order = Some(OrderStamp {
                number: write.ticket,
                published_ms,
                is_retry: false,
            });
            let writes = publisher.enqueue(&stored, RecordFlags::default(), items, Some(tag));
            publisher.order = None;
            publisher.traffic.totals.to_confirm += u64::from(part.qos as u8 > 0);
            let queues = hops.len() as u32 - publisher.take_history_count();
            Submitted { writes, queues }
        })
    }

    /// Sends an ordered publish to its queues, without checking or counting it again. Its routing key is
    /// its topic. Returns the number of outcomes to expect.
    pub fn route_ordered(
        &mut self,
        vhost: &str,
        stored: &OutgoingMessage<'_>,
        order: Option<OrderStamp>,
        tag: Option<PublishTag>,
    ) -> Result<u32, RouteError> {
        let key = Vec::from_iter(topic::to_key(stored.routing_key));
        let properties = Properties::parse(stored.properties).unwrap_or_default();
        let checks = WriteChecks::of(stored, &properties);
        let stripped = checks.and_then(|_| properties.without_header(WRITE_CHECKS_HEADER));
        let message = OutgoingMessage {
            routing_key: &key,
            properties: stripped.as_deref().unwrap_or(stored.properties),
            ..*stored
        };
        let span_began = self.begin_span(properties.headers.unwrap_or_default());
        let hops = self.find_hops(vhost, &message, checks)?;
        let routing = HeaderRouting {
            flags: record_flags(&hops, &properties),
            span_began,
            ..HeaderRouting::default()
        };
        self.order = order;
        let outcomes = self.dispatch(vhost, &message, &hops, routing, tag);
        (self.order, self.history_count) = (None, 0);
        Ok(outcomes)
    }

    fn find_hops(
        &mut self,
        vhost: &str,
        message: &OutgoingMessage<'_>,
        checks: Option<WriteChecks<'_>>,
    ) -> Result<Hops, RouteError> {
        let cluster = self.handles.cluster.clone();
        let table = cluster.metadata().table().read();
        table.route(&routing_query(vhost, message), &mut self.route)?;
        let (assignment, mut hops) = (cluster.assignment(&table), Hops::new());
        for index in 0..self.route.queues.len() {
            let queue = self.route.queues[index];
            let is_permitted = checks.is_none_or(|checks| checks.permits(&table, queue.id));
            if is_permitted && !self.route.histories().contains(&queue.id) {
                hops.push(Hop {
                    is_delayed: self.route.is_delayed(queue.id),
                    ..self.hop(&assignment, queue.id, queue.place)
                });
            }
        }
        if !self.route.histories().is_empty() {
            self.add_history_hops(&assignment, &mut hops);
        }
        Ok(hops)
    }

    /// Adds the `count` outcomes of an ordered publish that the store has committed.
    pub fn add_routed_outcomes(
        &mut self,
        tag: PublishTag,
        count: u32,
        failure: Option<RoutingFailure>,
    ) {
        let last = match failure {
            None => ItemOutcome::Accepted,
            Some(RoutingFailure::Refused(queue)) => ItemOutcome::Refused(queue),
            Some(RoutingFailure::Unreachable(queue)) => ItemOutcome::Unreachable(queue),
        };
        // If its only queue has refused the message, no subscriber can have it.
        let others = match (last, count) {
            (ItemOutcome::Refused(_), 2) => last,
            _ => ItemOutcome::Accepted,
        };
        let outcomes = std::iter::repeat_n(others, count as usize - 1).chain([last]);
        self.outcomes.extend(outcomes.map(|outcome| (tag, outcome)));
    }
}
