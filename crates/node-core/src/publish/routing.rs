//! Routes a user's message to its queues: permission checks, route lookup, `CC` and `BCC`, and
//! direct reply-to.
//!
//! Cost: a route and its permissions are looked up once per routing table version, and then cached.

pub mod routes;

use super::outcomes::ItemOutcome;
use super::spans::routing_step;
use super::{BatchTarget, Hops, OutgoingMessage, PublishTag, Publisher, interceptors};
use crate::audit::{self, Actor};
use crate::auth::permissions::Access;
use crate::auth::principal::Principal;
use crate::cluster::directory::assignment::{RingAssignment, WorkerAddress, slot_of_queue};
use crate::publish::replies;
use crate::stats::protocol::ClientProtocol;
use crate::stats::traffic::{CountedMessage, RouteExchanges};
use routes::{CachedRoute, Hop, RouteCache, RouteKey};
use smallvec::SmallVec;
use tokio::time::Instant;
use warren_amqp091::{Properties, SYNTAX_ERROR, property_flags};
use warren_model::command::QueueLocation;
use warren_model::metadata::RecordFlags;
use warren_model::mqtt::native::routed_topic;
use warren_model::{NodeId, QueueId, Refusal};
use warren_queue::death::names_queue;
use warren_routing::{RouteError, Table, cc_keys};

/// The user who publishes. Cached routes reflect this user's permissions, so call
/// [`Publisher::forget_routes`] when the principal changes.
pub struct PublishingUser<'a> {
    pub principal: &'a Principal,
    pub vhost: &'a str,
    /// Returns the user's identity for the audit log.
    pub actor: &'a dyn Fn() -> Actor,
}

/// The routing information taken from a message's headers.
#[derive(Clone, Copy, Default)]
pub(super) struct HeaderRouting<'a> {
    /// The packed keys from `CC` and `BCC`.
    pub(super) cc_keys: &'a [u8],
    pub(super) flags: RecordFlags,
    /// Whether a shovel or federation link publishes a message with a deduplication key, which may be
    /// a dead letter on its way back.
    pub(super) may_be_returning: bool,
    /// The start of the message's `publish` span, if it is sampled.
    pub(super) span_began: Option<Instant>,
}

impl Publisher {
    /// Routes a message and adds it to its batches. Returns the number of outcomes that a tagged
    /// publish will get, which is 0 if it is unroutable. The caller must ensure that the node may
    /// route.
    #[inline]
    pub fn publish(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        tag: Option<PublishTag>,
    ) -> Result<u32, Refusal> {
        self.publish_and_inspect(publishing_user, message, tag, |_| {})
    }

    /// Like [`Self::publish`], and passes the message's queues to `inspect`.
    #[inline]
    pub(super) fn publish_and_inspect(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        tag: Option<PublishTag>,
        inspect: impl FnOnce(&[Hop]),
    ) -> Result<u32, Refusal> {
        self.with_route(
            publishing_user,
            message,
            |publisher, message, hops, header_routing| {
                inspect(hops);
                publisher.traffic.totals.to_confirm += u64::from(tag.is_some());
                let vhost = publishing_user.vhost;
                let receivers = publisher.dispatch(vhost, message, hops, header_routing, tag);
                // An MQTT topic without subscribers is normal.
                if receivers == 0 && routed_topic(message.native, message.routing_key).is_none() {
                    let unroutable = &mut publisher.unroutable;
                    unroutable.record(vhost, message.exchange, message.routing_key);
                }
                receivers
            },
        )
    }

    /// Routes a message and calls `then` with the message as its queues will receive it, those
    /// queues, and the routing information from its headers.
    #[inline]
    pub(super) fn with_route<R>(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        then: impl FnOnce(&mut Self, &OutgoingMessage<'_>, &[Hop], HeaderRouting<'_>) -> R,
    ) -> Result<R, Refusal> {
        let stamped = interceptors::apply(&self.handles.cluster, message);
        let message = &OutgoingMessage {
            properties: stamped.as_deref().unwrap_or(message.properties),
            ..*message
        };
        let mut hops = Hops::new();
        if !property_flags(message.properties).is_ok_and(|f| f.has_headers()) {
            self.resolve_route(publishing_user, message, &[], &mut hops)?;
            self.trace_publish(publishing_user, message, &hops);
            return Ok(then(self, message, &hops, HeaderRouting::default()));
        }
        let properties = Properties::parse(message.properties)
            .map_err(|_| Refusal::new(SYNTAX_ERROR, "malformed properties"))?;
        let mut cc_keys = cc_keys::from_headers(properties.headers.unwrap_or_default())?;
        let has_ignored_keys = self.ignores_cc && !std::mem::take(&mut cc_keys).is_empty();
        let span_began = self.begin_span(properties.headers.unwrap_or_default());
        if let Err(refusal) = self.resolve_route(publishing_user, message, &cc_keys, &mut hops) {
            self.end_refused_span(span_began, publishing_user, message, &refusal);
            return Err(refusal);
        }
        let mut flags = record_flags(&hops, &properties);
        if has_ignored_keys {
            // The keys must not route a dead letter either.
            flags = flags.without(RecordFlags::HAS_BCC) | RecordFlags::KEYS_REPLACED;
        }
        // Only a dead letter can return.
        let may_be_returning = publishing_user.principal.is_link()
            && properties
                .headers
                .filter(|headers| headers.get("x-death").is_some())
                .is_some_and(|headers| hops.iter().any(|hop| self.has_key_for(hop, headers)));
        self.settle_before_keyed_publish(&hops, properties.headers.unwrap_or_default());
        self.trace_publish(publishing_user, message, &hops);
        let keeps_bcc = flags.has(RecordFlags::HAS_BCC);
        let rewritten = (!keeps_bcc)
            .then(|| properties.without_header("BCC"))
            .flatten();
        let properties = rewritten.as_deref().unwrap_or(message.properties);
        Ok(then(
            self,
            &OutgoingMessage {
                properties,
                ..*message
            },
            &hops,
            HeaderRouting {
                cc_keys: &cc_keys,
                flags,
                may_be_returning,
                span_began,
            },
        ))
    }

    /// Sends a message to its queues and reply addresses. Returns the number of outcomes to expect.
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        vhost: &str,
        message: &OutgoingMessage<'_>,
        hops: &[Hop],
        HeaderRouting {
            cc_keys,
            flags,
            may_be_returning,
            span_began,
        }: HeaderRouting<'_>,
        tag: Option<PublishTag>,
    ) -> u32 {
        let size = || warren_model::message::Message::from(*message).record_len() as u64;
        let bytes = || size() * hops.len() as u64;
        self.metered.add(&self.handles.alarms, vhost, bytes);
        let (histories, hops) = match hops.first() {
            Some(hop) if hop.is_history => {
                let count = self.enqueue_history(message, flags, hops, tag);
                (count, &hops[count as usize..])
            }
            Some(_) | None => (0, hops),
        };
        // The copy in a history stays unmarked, because each replay would repeat its spans.
        if let Some(began) = span_began {
            let step = routing_step(hops.len() + reply_addresses(message, cc_keys).len() > 0);
            self.is_marking = self.end_span(began, vhost, message, hops, step);
        }
        let queues = histories
            + if may_be_returning {
                self.enqueue_returning(message, flags, hops, tag)
            } else if flags.has(RecordFlags::EXCHANGE_DELAY) {
                self.enqueue_delayed(message, flags, hops, tag)
            } else {
                self.enqueue(message, flags, hops, tag)
            };
        self.is_marking = false;
        // No queue is named like a reply address, so a single key that matched a queue cannot be
        // one.
        if queues > 0 && cc_keys.is_empty() {
            return queues;
        }
        queues + self.send_direct_replies(vhost, message, cc_keys, tag)
    }

    /// Enqueues a message from a link. The queues that have dead-lettered it do not deduplicate it.
    #[cold]
    fn enqueue_returning(
        &mut self,
        message: &OutgoingMessage<'_>,
        flags: RecordFlags,
        hops: &[Hop],
        tag: Option<PublishTag>,
    ) -> u32 {
        let headers = Properties::parse(message.properties)
            .unwrap_or_default()
            .headers;
        let (own, others): (Hops, Hops) = {
            let table = self.handles.cluster.metadata().table().read();
            hops.iter().copied().partition(|hop| {
                let queue = table.queue_by_id(hop.queue);
                headers
                    .zip(queue)
                    .is_some_and(|(headers, queue)| names_queue(headers, queue.name))
            })
        };
        self.enqueue_delayed(message, flags | RecordFlags::MOVED, &own, tag)
            + self.enqueue_delayed(message, flags, &others, tag)
    }

    /// Enqueues a message with `x-delay`, which applies only to queues reached through a
    /// delayed-message exchange.
    fn enqueue_delayed(
        &mut self,
        message: &OutgoingMessage<'_>,
        flags: RecordFlags,
        hops: &[Hop],
        tag: Option<PublishTag>,
    ) -> u32 {
        let (later, now): (Hops, Hops) = hops.iter().copied().partition(|hop| hop.is_delayed);
        self.enqueue(
            message,
            flags.without(RecordFlags::EXCHANGE_DELAY),
            &now,
            tag,
        ) + self.enqueue(message, flags, &later, tag)
    }

    fn send_direct_replies(
        &mut self,
        vhost: &str,
        message: &OutgoingMessage<'_>,
        cc_keys: &[u8],
        tag: Option<PublishTag>,
    ) -> u32 {
        let addresses = reply_addresses(message, cc_keys);
        for &(node, address) in &addresses {
            let blind = (!cc_keys.is_empty()).then(|| {
                Properties::parse(message.properties)
                    .ok()?
                    .without_header("BCC")
            });
            let blind = blind.flatten();
            let reply = OutgoingMessage {
                routing_key: address.as_bytes(),
                properties: blind.as_deref().unwrap_or(message.properties),
                ..*message
            };
            let outcome = match replies::send(&self.handles, node, vhost, &reply.into()) {
                true => ItemOutcome::Accepted,
                false => ItemOutcome::ReplyDropped,
            };
            self.outcomes.extend(tag.map(|tag| (tag, outcome)));
        }
        addresses.len() as u32
    }

    /// Returns the location of each queue that a publish would reach, without the route cache.
    pub fn destinations(&self, vhost: &str, publish: &OutgoingMessage<'_>) -> Vec<QueueLocation> {
        let table = self.handles.cluster.metadata().table().read();
        let route = self.route_uncached(&table, vhost, publish, Default::default());
        route.queues.iter().map(|queue| queue.place).collect()
    }

    /// Returns the route that a publish would take. The publish itself reports errors.
    pub(super) fn route_uncached(
        &self,
        table: &Table,
        vhost: &str,
        publish: &OutgoingMessage<'_>,
        mut route: warren_routing::Route,
    ) -> warren_routing::Route {
        let headers = Properties::parse(publish.properties)
            .unwrap_or_default()
            .headers;
        let headers = headers.filter(|_| !self.ignores_cc).unwrap_or_default();
        let cc_keys = cc_keys::from_headers(headers).unwrap_or_default();
        let keys =
            Vec::from_iter(std::iter::once(publish.routing_key).chain(cc_keys::keys(&cc_keys)));
        let query = warren_routing::Publish {
            vhost,
            exchange: publish.exchange,
            routing_keys: &keys,
            mqtt_topic: routed_topic(publish.native, publish.routing_key),
            properties: publish.properties,
        };
        let _ = table.route(&query, &mut route);
        route
    }

    /// Discards the cached routes, and with them the results of permission checks.
    pub fn forget_routes(&mut self) {
        self.hits.forget_routes();
        self.cache = RouteCache::default();
    }

    /// Adds the publish counts since the last call to the node's counters.
    pub fn count_traffic(&mut self, protocol: ClientProtocol, at: Instant) {
        self.handles
            .counters
            .add_publish_totals(protocol, std::mem::take(&mut self.traffic.totals));
        let counters = &self.handles.counters;
        counters.unroutable.add(&mut self.unroutable, at);
        self.hits.flush(at);
        if self.traffic.has_counts() {
            counters.traffic.release_expired_keys(at);
        }
        if !self.traffic.flush(at) {
            self.forget_routes();
        }
    }

    /// Fills `hops` from the route cache or the routing table, provided that the user may use all
    /// of the message's keys. `hops` is an output parameter because moving a freshly written value
    /// stalls the CPU.
    #[inline]
    pub(super) fn resolve_route(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        cc_keys: &[u8],
        hops: &mut Hops,
    ) -> Result<(), Refusal> {
        let route_key = RouteKey {
            exchange: message.exchange,
            key: message.routing_key,
            cc_keys,
            topic: routed_topic(message.native, message.routing_key),
        };
        let version = self.handles.cluster.metadata().table().version();
        let Some(cached) = self.cache.find(version, route_key) else {
            *hops = self.find_route(publishing_user, message, route_key)?;
            return Ok(());
        };
        match cached.hops {
            [only] => hops.push(*only),
            all => hops.extend_from_slice_copy(all),
        }
        self.handles.access.denials.count(cached.denied);
        self.traffic
            .totals
            .count(message.body.len(), cached.hops.len());
        let (first, onward) = (cached.exchange_index, cached.onward);
        if self
            .traffic
            .count_route(RouteExchanges { first, onward }, cached.hops.len())
        {
            let onward = &onward.to_vec();
            self.sample_cached(
                publishing_user,
                (message, route_key),
                RouteExchanges { first, onward },
                hops,
            );
        }
        self.hits.count_cached(self.cache.last_number());
        Ok(())
    }

    fn find_route(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
        route_key: RouteKey<'_>,
    ) -> Result<Hops, Refusal> {
        let keys: SmallVec<&[u8], 4> = std::iter::once(route_key.key)
            .chain(cc_keys::keys(route_key.cc_keys))
            .collect();
        let (handles, vhost) = (self.handles.clone(), publishing_user.vhost);
        let table = handles.cluster.metadata().table().read();
        let exchange = String::from_utf8_lossy(message.exchange);
        let principal = publishing_user.principal;
        let query = warren_routing::Publish {
            vhost,
            exchange: message.exchange,
            routing_keys: &keys,
            mqtt_topic: route_key.topic,
            properties: message.properties,
        };
        let checked = principal
            .check_publish(&table, vhost, &exchange, &keys)
            .and_then(|()| principal.check_published_levels(&table, &query));
        if let Err(refusal) = checked {
            if !principal.has_open_questions() {
                let actor = (publishing_user.actor)();
                audit::change_refused(&actor, "exchange.publish", vhost, &exchange, &refusal.text);
            }
            return Err(refusal);
        }
        if let Err(error) = table.route(&query, &mut self.route) {
            if let RouteError::NoExchange { .. } = error {
                let sender = self.sender(publishing_user);
                handles
                    .counters
                    .missing_exchanges
                    .add_refused(vhost, &exchange, sender);
            }
            return Err(error.refusal());
        }
        let exchange_index =
            self.traffic
                .exchange_index(&handles.counters.traffic, vhost, message.exchange);
        let onward =
            self.traffic
                .onward_counts(&handles.counters.traffic, vhost, &table, &self.route);
        let assignment = handles.cluster.assignment(&table);
        let mut hops = Hops::with_capacity(self.route.queues.len());
        let checks = handles.cluster.settings().queue_write_checks;
        let mut denied = 0;
        for i in 0..self.route.queues.len() {
            let queue = self.route.queues[i];
            if self.route.histories().contains(&queue.id) {
                continue;
            }
            if checks && self.is_denied(publishing_user, &table, queue.id, &exchange)? {
                // A link would acknowledge the message at its source, and thus lose it.
                if let Some(view) = table.queue_by_id(queue.id).filter(|_| principal.is_link()) {
                    principal.check(&table, vhost, Access::Write, "queue", view.name)?;
                }
                denied += 1;
            } else {
                hops.push(Hop {
                    is_delayed: self.route.is_delayed(queue.id),
                    ..self.hop(&assignment, queue.id, queue.place)
                });
            }
        }
        if denied > 0 && principal.has_open_questions() {
            let text = "write permission on a destination queue is undecided";
            return Err(Refusal::access_refused(text));
        }
        let mut cached_as = None;
        if self.route.cacheable {
            let cached = CachedRoute {
                hops: &hops,
                denied,
                exchange_index,
                onward: &onward,
            };
            cached_as = self.cache.insert(table.index(), route_key, cached);
        }
        if cached_as.is_some() {
            self.cache
                .add_bindings(table.matched_bindings(&self.route).len());
        }
        handles.access.denials.count(denied);
        let exchanges = RouteExchanges {
            first: exchange_index,
            onward: &onward,
        };
        if self.traffic.count_route(exchanges, hops.len()) {
            self.sample(
                publishing_user,
                &table,
                (query, message.body),
                exchanges,
                &hops,
            );
        }
        // Reply addresses are secret, and would crowd out the other keys.
        let is_reply = message.exchange.is_empty() && replies::parse(message.routing_key).is_some();
        let counted = CountedMessage {
            keys: if is_reply {
                const { &[warren_amqp091_session::REPLY_TO.as_bytes()] }
            } else {
                &keys
            },
            is_routed: is_reply || !hops.is_empty(),
            is_dead_letter: false,
            cached_as,
        };
        self.traffic
            .count_matches(&mut self.hits, exchanges, (&table, &self.route), counted);
        self.traffic.totals.count(message.body.len(), hops.len());
        if !self.route.histories().is_empty() {
            self.add_history_hops(&assignment, &mut hops);
        }
        Ok(hops)
    }

    pub fn hop(
        &mut self,
        assignment: &RingAssignment,
        queue: QueueId,
        location: QueueLocation,
    ) -> Hop {
        let target = match location {
            QueueLocation::Shard(shard) => Some(BatchTarget::Shard(shard)),
            QueueLocation::Node(node, incarnation) => {
                let (leader, worker) = (
                    assignment.node_if_alive(node, incarnation),
                    slot_of_queue(queue),
                );
                leader.map(|node| BatchTarget::Worker(WorkerAddress { node, worker }))
            }
        };
        let outgoing = target.map(|target| self.outgoing_index(target) as u16);
        Hop {
            queue,
            outgoing,
            is_delayed: false,
            is_history: false,
        }
    }

    /// Returns whether the user lacks write permission on a destination queue, and audits the
    /// denial.
    fn is_denied(
        &self,
        publishing_user: &PublishingUser<'_>,
        table: &Table,
        queue: QueueId,
        exchange: &str,
    ) -> Result<bool, Refusal> {
        let Some(view) = table.queue_by_id(queue) else {
            return Ok(false);
        };
        let (user, vhost, name) = (publishing_user.principal, publishing_user.vhost, view.name);
        let is_allowed = user.check_destination(table, vhost, name)?;
        if !is_allowed && !user.has_open_questions() {
            self.handles
                .access
                .denials
                .log(publishing_user.actor, vhost, exchange, name);
        }
        Ok(!is_allowed)
    }
}

/// Returns the distinct reply addresses among a message's keys. They are reachable only through the
/// default exchange.
pub(super) fn reply_addresses<'a>(
    message: &OutgoingMessage<'a>,
    cc_keys: &'a [u8],
) -> SmallVec<(NodeId, &'a str), 1> {
    let mut addresses = SmallVec::new();
    if message.exchange.is_empty() {
        let keys = std::iter::once(message.routing_key).chain(cc_keys::keys(cc_keys));
        addresses.extend(keys.filter_map(replies::parse));
        addresses.sort_unstable();
        addresses.dedup();
    }
    addresses
}

/// Returns the flags for a message's record.
pub(super) fn record_flags(hops: &[Hop], properties: &Properties<'_>) -> RecordFlags {
    let headers = properties.headers.unwrap_or_default();
    RecordFlags::for_publish(headers, hops.iter().any(|hop| hop.is_delayed))
}
