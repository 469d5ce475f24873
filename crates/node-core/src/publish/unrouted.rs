//! Publishes into one queue without routing, for a link that moves the messages of that queue's
//! original on another broker.
//!
//! The message was routed, delayed, deduplicated and stamped when it was first published, so none of
//! that is repeated. Its exchange and routing key are not checked against any permission, which is
//! why only an administrator's link may do this.

use super::spans::routing_step;
use super::{Hops, OutgoingMessage, PublishTag, Publisher, PublishingUser};
use warren_amqp091::Properties;
use warren_model::Refusal;
use warren_model::metadata::RecordFlags;
use warren_queue::death::{DeathOrigin, has_replaced_keys};
use warren_routing::Table;

impl Publisher {
    /// Adds a message to `queue`, unchanged. Returns the number of outcomes that a tagged publish
    /// will get, which is 0 if the queue does not exist.
    #[cold]
    pub fn publish_into(
        &mut self,
        user: &PublishingUser<'_>,
        queue: &str,
        message: &OutgoingMessage<'_>,
        tag: Option<PublishTag>,
    ) -> Result<u32, Refusal> {
        let flags = {
            let table = self.handles.cluster.metadata().table().read();
            if !user.principal.is_unrestricted_link(&table) {
                return Err(Refusal::access_refused(
                    "only an administrator's link may keep the route of a message",
                ));
            }
            flags_of(&table, user.vhost, message)
        };
        let addressed = OutgoingMessage {
            exchange: b"",
            routing_key: queue.as_bytes(),
            ..*message
        };
        let properties = Properties::parse(message.properties).unwrap_or_default();
        let span_began = self.begin_span(properties.headers.unwrap_or_default());
        let mut hops = Hops::new();
        self.resolve_route(user, &addressed, &[], &mut hops)?;
        self.trace_publish(user, message, &hops);
        self.traffic.totals.to_confirm += u64::from(tag.is_some());
        // The message's own exchange belongs to another virtual host, so the span does not name it.
        let step = routing_step(!hops.is_empty());
        self.is_marking = span_began
            .is_some_and(|began| self.end_span(began, user.vhost, &addressed, &hops, step));
        let outcomes = self.enqueue(message, flags, &hops, tag);
        self.is_marking = false;
        Ok(outcomes)
    }
}

fn flags_of(table: &Table, vhost: &str, message: &OutgoingMessage<'_>) -> RecordFlags {
    let properties = Properties::parse(message.properties).unwrap_or_default();
    let headers = properties.headers.unwrap_or_default();
    // The header does not show a dead-letter routing key that equals the message's own.
    let died_in_queue_with_key = || {
        let name = str::from_utf8(DeathOrigin::from_headers(headers)?.queue).ok()?;
        let settings = table.queue_settings(&table.queue(vhost, name)?);
        settings.dead_letters?.routing_key
    };
    let mut flags = RecordFlags::MOVED;
    if headers.get("BCC").is_some() {
        flags = flags | RecordFlags::HAS_BCC;
    }
    if headers.get("CC").is_some()
        && (has_replaced_keys(headers, message.routing_key) || died_in_queue_with_key().is_some())
    {
        flags = flags | RecordFlags::KEYS_REPLACED;
    }
    flags
}
