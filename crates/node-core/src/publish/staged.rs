//! Messages that are routed now and enqueued later, for transactions.

use super::routing::routes::Hop;
use super::routing::{HeaderRouting, reply_addresses};
use super::{MeteredPublishes, OutgoingMessage, PublishTag, Publisher, PublishingUser};
use crate::spans::MessageStep;
use tokio::time::Instant;
use warren_model::Refusal;
use warren_model::message::{Message, Native};
use warren_model::metadata::RecordFlags;

/// A routed message. It is valid only for the publisher that created it.
pub struct StagedMessage {
    exchange: Box<[u8]>,
    routing_key: Box<[u8]>,
    properties: Box<[u8]>,
    body: Box<[u8]>,
    native: Box<[u8]>,
    cc_keys: Box<[u8]>,
    flags: RecordFlags,
    hops: Vec<Hop>,
    /// The `publish` span lasts until the commit, and a rollback leaves none.
    span_began: Option<Instant>,
}

impl StagedMessage {
    fn outgoing(&self) -> OutgoingMessage<'_> {
        OutgoingMessage {
            exchange: &self.exchange,
            routing_key: &self.routing_key,
            properties: &self.properties,
            body: &self.body,
            native: Native::from_bytes(&self.native),
        }
    }
}

impl Publisher {
    /// Validates and routes a message like [`Self::publish`], and returns it with its number of
    /// destinations. Returns `None` if it is unroutable.
    pub fn stage(
        &mut self,
        publishing_user: &PublishingUser<'_>,
        message: &OutgoingMessage<'_>,
    ) -> Result<Option<(StagedMessage, u32)>, Refusal> {
        self.with_route(
            publishing_user,
            message,
            |publisher, message, hops, routing| {
                let HeaderRouting {
                    cc_keys,
                    flags,
                    span_began,
                    ..
                } = routing;
                let receivers = hops.len() + reply_addresses(message, cc_keys).len();
                if receivers == 0 {
                    let unroutable = &mut publisher.unroutable;
                    unroutable.record(publishing_user.vhost, message.exchange, message.routing_key);
                    if let Some(began) = span_began {
                        let (vhost, step) = (publishing_user.vhost, MessageStep::Unroutable);
                        publisher.end_span(began, vhost, message, &[], step);
                    }
                }
                let staged = || StagedMessage {
                    exchange: message.exchange.into(),
                    routing_key: message.routing_key.into(),
                    properties: message.properties.into(),
                    body: message.body.into(),
                    native: message.native.as_bytes().into(),
                    cc_keys: cc_keys.into(),
                    flags,
                    hops: hops.into(),
                    span_began,
                };
                (receivers > 0).then(|| (staged(), receivers as u32))
            },
        )
    }

    /// Takes a whole commit from its virtual host's allowance, until the result is dropped. A commit cannot
    /// stop halfway, so others must not begin on the strength of its first messages alone.
    pub fn meter_commit<'a>(
        &self,
        vhost: &str,
        messages: impl Iterator<Item = &'a StagedMessage>,
    ) -> MeteredPublishes {
        let bytes = |staged: &StagedMessage| {
            Message::from(staged.outgoing()).record_len() as u64 * staged.hops.len() as u64
        };
        let mut metered = MeteredPublishes::default();
        metered.add(&self.handles.alarms, vhost, || messages.map(bytes).sum());
        metered
    }

    /// Publishes a staged message to those of its queues that still exist. Returns the number of
    /// outcomes to expect.
    pub fn publish_staged(
        &mut self,
        vhost: &str,
        mut staged: StagedMessage,
        tag: PublishTag,
    ) -> u32 {
        {
            let table = self.handles.cluster.metadata().table().read();
            staged
                .hops
                .retain(|hop| table.queue_by_id(hop.queue).is_some());
        }
        self.dispatch(
            vhost,
            &staged.outgoing(),
            &staged.hops,
            HeaderRouting {
                cc_keys: &staged.cc_keys,
                flags: staged.flags,
                // Links do not use transactions.
                may_be_returning: false,
                span_began: staged.span_began,
            },
            Some(tag),
        )
    }
}
