//! Counts the messages that the broker routes itself: dead letters, events and firehose copies.

use super::hits::SessionHits;
use super::sample::{RoutedMessage, Sender};
use crate::stats::Counters;
use crate::stats::traffic::{CountedMessage, RouteExchanges, SessionTraffic};
use std::sync::Arc;
use tokio::time::Instant;
use warren_routing::{Publish, Route, Table};

/// A message that `table` has just routed.
pub struct InternalRoute<'a> {
    pub table: &'a Table,
    pub publish: Publish<'a>,
    pub body: &'a [u8],
    pub route: &'a Route,
    /// The queue that has dead-lettered the message.
    pub dead_letter_queue: Option<&'a str>,
}

/// The counts of some messages in one virtual host. They reach the node when this is dropped.
pub struct InternalTraffic {
    counters: Arc<Counters>,
    exchanges: SessionTraffic,
    hits: SessionHits,
}

impl InternalTraffic {
    pub fn new(counters: Arc<Counters>) -> Self {
        Self {
            hits: SessionHits::new(counters.routing.clone()),
            exchanges: SessionTraffic::default(),
            counters,
        }
    }

    pub fn count(&mut self, message: &InternalRoute<'_>, now_ms: impl FnOnce() -> u64) {
        let InternalRoute {
            table,
            publish,
            route,
            ..
        } = *message;
        let accounts = &self.counters.traffic;
        let exchanges = RouteExchanges {
            first: self
                .exchanges
                .exchange_index(accounts, publish.vhost, publish.exchange),
            onward: &self
                .exchanges
                .onward_counts(accounts, publish.vhost, table, route),
        };
        if self.exchanges.count_route(exchanges, route.queues.len()) {
            let routed = RoutedMessage {
                table,
                publish,
                body: message.body,
                route,
                reaches: &|_| true,
                is_reply: false,
                sender: Sender {
                    dead_letter_queue: message.dead_letter_queue.map(str::to_owned),
                    ..Sender::default()
                },
                time_ms: now_ms(),
            };
            self.exchanges.offer_sample(exchanges, &routed);
        }
        let counted = CountedMessage {
            keys: publish.routing_keys,
            is_routed: route.queues.len() > route.histories().len(),
            is_dead_letter: message.dead_letter_queue.is_some(),
            cached_as: None,
        };
        self.exchanges
            .count_matches(&mut self.hits, exchanges, (table, route), counted);
    }
}

impl Drop for InternalTraffic {
    fn drop(&mut self) {
        // There is no route cache to invalidate.
        let _ = self.exchanges.flush(Instant::now());
    }
}
