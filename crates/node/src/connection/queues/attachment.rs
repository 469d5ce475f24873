//! The state of a consumer's registration with its queue leader.

use super::credit::CreditWindow;
use super::link_credit::LinkCredit;
use crate::cluster::directory::assignment::WorkerAddress;
use crate::connection::registry::QueueUse;
use warren_host::QueueSession;
use warren_model::command::QueueLocation;
use warren_model::{ConsumerOptions, QueueRef, ShardId, Subscription};

/// Queue positions use 48 bits. The bits above hold the attachment epoch, which identifies
/// settlements from an earlier attachment.
pub(super) const ATTACHMENT_SHIFT: u32 = 48;

/// A consumer's registration with its queue leader. A channel's gets from one queue share a
/// pseudo-consumer, called a getter.
pub(super) struct Attachment {
    pub(super) queue: QueueRef,
    /// Lets the admin API find the consumer. A getter has none.
    pub(super) _queue_use: Option<QueueUse>,
    /// The worker that the consumer is attached to; `None` while the leader is lost.
    pub(super) address: Option<WorkerAddress>,
    pub(super) subscription: Subscription,
    pub(super) window: CreditWindow,
    /// Set for a link consumer.
    pub(super) link: Option<Box<LinkCredit>>,
    pub(super) terms: ConsumerOptions,
    /// Whether this is the active consumer, if the queue uses single active consumer.
    pub(super) single_active: Option<bool>,
    pub(super) tag: Vec<u8>,
    /// Incremented each time the consumer is detached; see [`ATTACHMENT_SHIFT`].
    pub(super) epoch: u64,
    /// True for a consumer, false for a getter or a cancelled consumer.
    pub(super) is_consuming: bool,
    /// For a replicated queue, the term of the leader that the consumer is attached to. Late
    /// messages from earlier terms are ignored.
    pub(super) term: u64,
    /// Set for a no-ack consumer of a replicated queue. The session acknowledges each message after
    /// writing it to the client, so that the record of the delivery survives the leader's failure.
    pub(super) auto_settle: bool,
    /// For a consumer that is cancelled on failover, the term of its first leader.
    pub(super) cancel_after_term: Option<u64>,
    /// For a replicated queue, whether the link to the leader was lost and no leader has been
    /// announced since.
    pub(super) is_disconnected: bool,
    /// Id of the latest reattach request. The leader may send more than one response to it.
    pub(super) reattach_request: u64,
    /// For a getter, the id of the last request that returned a message, and that message's
    /// position.
    pub(super) last_get: (u64, u64),
}

impl Attachment {
    /// Creates the attachment of a getter.
    pub(super) fn getter(queue: QueueRef, window: CreditWindow) -> Self {
        Self {
            queue,
            _queue_use: None,
            address: None,
            subscription: Subscription {
                no_ack: false,
                exclusive: false,
                prefetch: 0,
                needs_permits: false,
            },
            window,
            link: None,
            terms: ConsumerOptions::default(),
            single_active: None,
            tag: Vec::new(),
            epoch: 0,
            is_consuming: false,
            term: 0,
            auto_settle: false,
            cancel_after_term: None,
            is_disconnected: false,
            reattach_request: 0,
            last_get: (0, 0),
        }
    }

    /// Creates the attachment of a consumer without a tag or options.
    pub(super) fn consumer(
        queue: QueueRef,
        mut subscription: Subscription,
        window: CreditWindow,
    ) -> Self {
        let auto_settle = subscription.no_ack && matches!(queue.location, QueueLocation::Shard(_));
        subscription.no_ack &= !auto_settle;
        Self {
            subscription,
            is_consuming: true,
            auto_settle,
            ..Self::getter(queue, window)
        }
    }

    /// Notifies the session that the consumer no longer holds the messages at these queue
    /// positions.
    pub(super) fn report_lost(
        &self,
        session: &mut impl QueueSession,
        consumer: u32,
        positions: &[u64],
    ) {
        let epoch_bits = self.epoch << ATTACHMENT_SHIFT;
        let lost: Vec<u64> = positions
            .iter()
            .map(|position| position | epoch_bits)
            .collect();
        session.mark_deliveries_lost(consumer, &lost);
    }

    pub(super) fn shard(&self) -> Option<ShardId> {
        match self.queue.location {
            QueueLocation::Shard(shard) => Some(shard),
            QueueLocation::Node(..) => None,
        }
    }
}
