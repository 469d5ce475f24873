//! Messages that are routed now and enqueued later, as a transaction's are.

use super::routes::Hop;
use super::routing::{ByHeaders, reply_addresses};
use super::{Author, Draft, Publisher, Tag};
use warren_model::Refusal;
use warren_model::head::Flags;

/// A message with its way. It is good for the publisher alone that made it.
pub(crate) struct Staged {
    exchange: Box<[u8]>,
    routing_key: Box<[u8]>,
    properties: Box<[u8]>,
    body: Box<[u8]>,
    copies: Box<[u8]>,
    flags: Flags,
    hops: Vec<Hop>,
}

impl Publisher {
    /// Checks and routes a message like [`Self::publish`], and returns it with the number of its
    /// receivers. None if it has no route.
    pub(crate) fn stage(
        &mut self,
        author: &Author<'_>,
        draft: &Draft<'_>,
    ) -> Result<Option<(Staged, u32)>, Refusal> {
        self.with_way(
            author,
            draft,
            |_, draft, hops, ByHeaders { copies, flags }| {
                let receivers = hops.len() + reply_addresses(draft, copies).len();
                let staged = || Staged {
                    exchange: draft.exchange.into(),
                    routing_key: draft.routing_key.into(),
                    properties: draft.properties.into(),
                    body: draft.body.into(),
                    copies: copies.into(),
                    flags,
                    hops: hops.into(),
                };
                (receivers > 0).then(|| (staged(), receivers as u32))
            },
        )
    }

    /// Publishes a message to those of its queues that are still there. Returns how many outcomes
    /// will come.
    pub(crate) fn publish_staged(&mut self, vhost: &str, mut staged: Staged, tag: Tag) -> u32 {
        {
            let table = self.node.metadata().table().read();
            staged
                .hops
                .retain(|hop| table.queue_by_id(hop.queue).is_some());
        }
        let draft = Draft {
            exchange: &staged.exchange,
            routing_key: &staged.routing_key,
            properties: &staged.properties,
            body: &staged.body,
        };
        self.dispatch(
            vhost,
            &draft,
            &staged.hops,
            ByHeaders {
                copies: &staged.copies,
                flags: staged.flags,
            },
            Some(tag),
        )
    }
}
