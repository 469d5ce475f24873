//! Log lines about a client's mistakes: channel errors, unroutable messages and stuck consumers.
//! Each names the client by its address, user, virtual host and connection name.
//!
//! Cost: none for a routed message or a delivery. An unroutable message costs one comparison.
//! Consumers are checked by a timer, four times per `stuck_consumer_after`.

use super::SessionHost;
use std::collections::BTreeMap;
use tokio::time::Instant;
use warren_node_core::stats::protocol::ClientProtocol;
use warren_session_host::{Publish, QueueSession};

/// Unroutable messages are examined at most this often.
const UNROUTABLE_SAMPLE_MS: u64 = 100;
/// A connection logs each unroutable exchange and key once in this period.
const UNROUTABLE_PERIOD_MS: u64 = 5 * 60 * 1000;
/// Maximum number of exchanges and keys that a connection logs in that period.
const UNROUTABLE_KEYS_MAX: usize = 10;
const CHECKS_PER_STUCK_PERIOD: u32 = 4;

/// The state that a connection keeps for its log lines.
#[derive(Default)]
pub(super) struct ClientLog {
    /// The name that the client gave its connection, or else the client's product name.
    name: String,
    next_unroutable_sample_ms: u64,
    /// The exchanges and keys that were recently logged as unroutable, and when.
    unroutable: Vec<(Vec<u8>, Vec<u8>, u64)>,
    has_logged_dropped_annotations: bool,
    /// `None` if stuck consumers are not logged.
    next_consumer_check: Option<Instant>,
    /// The consumers that had unsettled deliveries at the last check.
    waiting: BTreeMap<u32, WaitingConsumer>,
}

/// A consumer's oldest unsettled delivery. A slow consumer with a large prefetch also holds old
/// deliveries, so only the time that one delivery stays the oldest counts.
#[derive(Clone, Copy)]
struct WaitingConsumer {
    delivery_tag: u64,
    oldest_since_ms: u64,
    is_logged: bool,
}

impl SessionHost {
    /// Starts logging for a connection that has completed its handshake.
    pub(super) fn start_logging(&mut self, session: &impl QueueSession) {
        session.view().client.clone_into(&mut self.log.name);
        self.schedule_consumer_check();
    }

    pub(super) fn log_channel_error(&self, channel: u16, code: u16, reason: &str) {
        let protocol = self.identity.protocol;
        let object = match protocol {
            ClientProtocol::Amqp091 | ClientProtocol::Stream => "channel",
            ClientProtocol::Amqp10 => "session or link",
            ClientProtocol::Mqtt | ClientProtocol::Stomp => "operation",
        };
        tracing::warn!(
            peer = %self.identity.peer, user = self.identity.user(), vhost = self.identity.vhost(), client = self.log.name,
            session = %self.id, channel = protocol.channel_number(channel), code, reason,
            "{object} closed by the broker with an error"
        );
    }

    pub(super) fn log_ack_timeout(&self, consumer: u32, timeout_ms: u64) {
        tracing::warn!(
            peer = %self.identity.peer, user = self.identity.user(), vhost = self.identity.vhost(), client = self.log.name,
            session = %self.id, queue = self.queue_name_of(consumer), timeout_ms,
            "cancelling consumer: delivery acknowledgement timed out; its messages are requeued; fix the consumer or raise its consumer timeout"
        );
    }

    pub(super) fn log_link_timeout(&self, consumer: u32, timeout_ms: u64) {
        tracing::warn!(
            peer = %self.identity.peer, user = self.identity.user(), vhost = self.identity.vhost(), client = self.log.name,
            session = %self.id, queue = self.queue_name_of(consumer), timeout_ms,
            "suspending link: settlement timed out; its messages are requeued; fix the receiver or raise its consumer timeout"
        );
    }

    /// Logs once per connection.
    pub(super) fn log_dropped_annotations(&mut self, consumer: u32) {
        if !std::mem::replace(&mut self.log.has_logged_dropped_annotations, true) {
            tracing::warn!(
                peer = %self.identity.peer, user = self.identity.user(), vhost = self.identity.vhost(), client = self.log.name,
                session = %self.id, queue = self.queue_name_of(consumer),
                "dropping annotations of modified messages: they exceed a size limit, a key lacks the prefix 'x-', or memory or disk space is short"
            );
        }
    }

    #[inline]
    pub(super) fn note_unroutable(&mut self, publish: &Publish<'_>) {
        // A topic without subscribers is normal in these protocols.
        let is_topic = || match self.identity.protocol {
            ClientProtocol::Mqtt => true,
            ClientProtocol::Stomp => {
                publish.exchange
                    == self
                        .handles
                        .cluster
                        .settings()
                        .stomp
                        .topic_exchange
                        .as_bytes()
            }
            ClientProtocol::Amqp091 | ClientProtocol::Amqp10 | ClientProtocol::Stream => false,
        };
        if self.now_ms >= self.log.next_unroutable_sample_ms && !is_topic() {
            self.log_unroutable(publish);
        }
    }

    #[cold]
    fn log_unroutable(&mut self, publish: &Publish<'_>) {
        let (now_ms, logged) = (self.now_ms, &mut self.log.unroutable);
        self.log.next_unroutable_sample_ms = now_ms + UNROUTABLE_SAMPLE_MS;
        logged.retain(|(_, _, at_ms)| now_ms < at_ms + UNROUTABLE_PERIOD_MS);
        let is_logged = logged
            .iter()
            .any(|(exchange, key, _)| exchange == publish.exchange && key == publish.routing_key);
        if is_logged || logged.len() >= UNROUTABLE_KEYS_MAX {
            return;
        }
        logged.push((publish.exchange.into(), publish.routing_key.into(), now_ms));
        let cause = if publish.exchange.is_empty() {
            "no queue is named like the routing key; declare the queue or correct the key"
        } else {
            "no binding leads to a queue; compare the key with the bindings (`warrenctl routing explain EXCHANGE KEY`)"
        };
        tracing::warn!(
            peer = %self.identity.peer, user = self.identity.user(), vhost = self.identity.vhost(), client = self.log.name,
            session = %self.id,
            exchange = &*String::from_utf8_lossy(publish.exchange),
            routing_key = &*String::from_utf8_lossy(publish.routing_key),
            "unroutable message: {cause}"
        );
    }

    /// Returns when [`SessionHost::log_stuck_consumers`] must be called next.
    pub(super) fn consumer_check_deadline(&self, session: &impl QueueSession) -> Option<Instant> {
        self.log
            .next_consumer_check
            .filter(|_| session.has_consumers())
    }

    /// Logs each consumer once when it becomes stuck, if a check is due.
    pub(super) fn log_stuck_consumers(&mut self, session: &impl QueueSession) {
        if self
            .log
            .next_consumer_check
            .is_none_or(|at| Instant::now() < at)
        {
            return;
        }
        self.schedule_consumer_check();
        let stuck_after = self.handles.cluster.settings().stuck_consumer_after;
        let before = std::mem::take(&mut self.log.waiting);
        for (consumer, oldest) in session.oldest_unacked() {
            let earlier = before.get(&consumer).copied();
            let mut waiting = earlier
                .filter(|earlier| earlier.delivery_tag == oldest.delivery_tag)
                .unwrap_or(WaitingConsumer {
                    delivery_tag: oldest.delivery_tag,
                    oldest_since_ms: self.now_ms,
                    is_logged: false,
                });
            let waited_ms = self.now_ms - waiting.oldest_since_ms;
            if !waiting.is_logged && u128::from(waited_ms) >= stuck_after.as_millis() {
                waiting.is_logged = true;
                tracing::warn!(
                    peer = %self.identity.peer, user = self.identity.user(), vhost = self.identity.vhost(), client = self.log.name,
                    session = %self.id, channel = self.identity.protocol.channel_number(oldest.channel),
                    queue = self.queue_name_of(consumer),
                    consumer_tag = &*String::from_utf8_lossy(oldest.consumer_tag),
                    unacked = oldest.unacked,
                    oldest_s = self.now_ms.saturating_sub(oldest.since_ms) / 1000,
                    "consumer is stuck: it does not acknowledge its oldest message; restart the client, or requeue its messages by closing its connection (`warrenctl connection close`)"
                );
            }
            self.log.waiting.insert(consumer, waiting);
        }
    }

    fn schedule_consumer_check(&mut self) {
        let period = self.handles.cluster.settings().stuck_consumer_after;
        let next = Instant::now().checked_add(period / CHECKS_PER_STUCK_PERIOD);
        self.log.next_consumer_check = next.filter(|_| !period.is_zero());
    }

    fn queue_name_of(&self, consumer: u32) -> Option<String> {
        let id = self.attachments.get(&consumer)?.queue.id;
        let table = self.handles.cluster.metadata().table().read();
        table.queue_by_id(id).map(|queue| queue.name.to_owned())
    }
}
