//! Messages that are routed now and enqueued later, for transactions.

use super::routing::routes::Hop;
use super::routing::{HeaderRouting, reply_addresses};
use super::{OutgoingMessage, PublishTag, Publisher, PublishingUser};
use warren_model::Refusal;
use warren_model::message::Native;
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
            |publisher, message, hops, HeaderRouting { cc_keys, flags, .. }| {
                let receivers = hops.len() + reply_addresses(message, cc_keys).len();
                if receivers == 0 {
                    let unroutable = &mut publisher.unroutable;
                    unroutable.record(publishing_user.vhost, message.exchange, message.routing_key);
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
                };
                (receivers > 0).then(|| (staged(), receivers as u32))
            },
        )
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
        let message = OutgoingMessage {
            exchange: &staged.exchange,
            routing_key: &staged.routing_key,
            properties: &staged.properties,
            body: &staged.body,
            native: Native::from_bytes(&staged.native),
        };
        self.dispatch(
            vhost,
            &message,
            &staged.hops,
            HeaderRouting {
                cc_keys: &staged.cc_keys,
                flags: staged.flags,
                // Links do not use transactions.
                may_be_returning: false,
            },
            Some(tag),
        )
    }
}
