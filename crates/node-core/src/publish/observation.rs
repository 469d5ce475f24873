//! Shows a publisher's messages to those who watch an exchange. It changes nothing about a publish.

use super::routing::routes::{Hop, RouteKey};
use super::{OutgoingMessage, Publisher, PublishingUser, replies};
use crate::stats::routing::sample::{RoutedMessage, Sender};
use crate::stats::traffic::RouteExchanges;
use warren_amqp091_session::REPLY_TO;
use warren_routing::{Publish, Table, cc_keys};

impl Publisher {
    /// Offers a message with a cached route to the watches. The cache has no bindings, so this routes the
    /// message again.
    #[cold]
    pub(super) fn sample_cached(
        &mut self,
        user: &PublishingUser<'_>,
        (message, route_key): (&OutgoingMessage<'_>, RouteKey<'_>),
        exchanges: RouteExchanges<'_>,
        hops: &[Hop],
    ) {
        let keys =
            Vec::from_iter(std::iter::once(route_key.key).chain(cc_keys::keys(route_key.cc_keys)));
        let publish = Publish {
            vhost: user.vhost,
            exchange: message.exchange,
            routing_keys: &keys,
            mqtt_topic: route_key.topic,
            properties: message.properties,
        };
        let table = self.handles.cluster.metadata().table().read();
        if table.route(&publish, &mut self.route).is_ok() {
            self.sample(user, &table, (publish, message.body), exchanges, hops);
        }
    }

    /// Offers the message that was last routed to the watches. `hops` must be sorted by queue.
    #[cold]
    pub(super) fn sample(
        &self,
        user: &PublishingUser<'_>,
        table: &Table,
        (publish, body): (Publish<'_>, &[u8]),
        exchanges: RouteExchanges<'_>,
        hops: &[Hop],
    ) {
        // A reply address is secret, because it lets anyone send replies to its client.
        let is_address = |key: &&[u8]| publish.exchange.is_empty() && replies::parse(key).is_some();
        let masked = publish.routing_keys.iter().map(|key| {
            if is_address(key) {
                REPLY_TO.as_bytes()
            } else {
                *key
            }
        });
        let keys = publish.routing_keys;
        let is_in_headers = keys.iter().skip(1).any(is_address);
        let message = RoutedMessage {
            table,
            publish: Publish {
                routing_keys: &Vec::from_iter(masked),
                properties: if is_in_headers {
                    &[]
                } else {
                    publish.properties
                },
                ..publish
            },
            is_reply: keys.iter().any(is_address),
            body,
            route: &self.route,
            reaches: &|queue| hops.binary_search_by_key(&queue, |hop| hop.queue).is_ok(),
            sender: self.sender(user),
            time_ms: self.handles.cluster.clock.now_ms(),
        };
        self.traffic.offer_sample(exchanges, &message);
    }

    pub(super) fn sender(&self, user: &PublishingUser<'_>) -> Sender {
        Sender {
            user: user.principal.name().to_owned(),
            connection: Some(self.firehose.connection.clone()).filter(|name| !name.is_empty()),
            client_name: self.client_name.clone(),
            dead_letter_queue: None,
        }
    }
}
