//! The state of a consumer's registration with its queue leader.

use super::PendingQueueRequest;
use super::consumer_memory::AdmittedConsumer;
use super::credit::CreditWindow;
use super::link_credit::LinkCredit;
use super::written::WrittenPositions;
use std::collections::BTreeMap;
use warren_model::command::QueueLocation;
use warren_model::{ConsumerOptions, NodeId, QueueRef, ShardId, Subscription, mutant};
use warren_node_core::cluster::directory::assignment::WorkerAddress;
use warren_node_core::cluster::wire::QueueRequestKind;
use warren_session_host::QueueSession;

/// Queue positions use 48 bits. The bits above hold the attachment epoch, which identifies
/// settlements from an earlier attachment.
pub(super) const ATTACHMENT_SHIFT: u32 = warren_session_host::POSITION_BITS;

/// Returns whether a delivery to a session on the node `local` can be lost although the queue and the
/// session both survive, because a leader or a peer link fails.
pub(super) fn may_be_lost_in_transit(queue: QueueRef, local: NodeId) -> bool {
    match queue.location {
        QueueLocation::Shard(_) => true,
        QueueLocation::Node(node, _) => node != local && !mutant!(NoAckUnsettled),
    }
}

/// A consumer's registration with its queue leader. A channel's gets from one queue share a
/// pseudo-consumer, called a getter.
pub(super) struct Attachment {
    pub(super) queue: QueueRef,
    /// A getter has none.
    pub(super) _admitted: Option<AdmittedConsumer>,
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
    /// Set for a no-ack consumer whose deliveries can be [lost in transit](may_be_lost_in_transit). The
    /// session acknowledges each message after writing it to the client.
    pub(super) auto_settle: bool,
    /// The messages that the session has settled in that way.
    pub(super) written: WrittenPositions,
    /// For a consumer that is cancelled on failover, the term of its first leader.
    pub(super) cancel_after_term: Option<u64>,
    /// For a replicated queue, whether the link to the leader was lost and no leader has been
    /// announced since.
    pub(super) is_disconnected: bool,
    /// Id of the latest reattach request. The leader may send more than one response to it.
    pub(super) reattach_request: u64,
    /// For a getter, the id of the last request that returned messages, and their positions.
    pub(super) last_get: (u64, Vec<u64>),
}

impl Attachment {
    /// Creates the attachment of a getter.
    pub(super) fn getter(queue: QueueRef, window: CreditWindow) -> Self {
        Self {
            queue,
            _admitted: None,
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
            written: WrittenPositions::default(),
            cancel_after_term: None,
            is_disconnected: false,
            reattach_request: 0,
            last_get: (0, Vec::new()),
        }
    }

    /// Creates the attachment of a consumer without a tag or options.
    pub(super) fn consumer(
        queue: QueueRef,
        mut subscription: Subscription,
        window: CreditWindow,
        local: NodeId,
    ) -> Self {
        let auto_settle = subscription.no_ack && may_be_lost_in_transit(queue, local);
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

    /// Returns whether the leader has yet to answer a reattach request. It requeues every delivery that
    /// the request does not claim, so those that arrive meanwhile would reach the client twice. A link
    /// recognizes such deliveries by its generation.
    pub(super) fn awaits_reattach(&self, pending: &BTreeMap<u64, PendingQueueRequest>) -> bool {
        let is_reattach = |request: &PendingQueueRequest| {
            matches!(request.kind, QueueRequestKind::Reattach { .. })
        };
        self.link.is_none() && pending.get(&self.reattach_request).is_some_and(is_reattach)
    }

    pub(super) fn shard(&self) -> Option<ShardId> {
        match self.queue.location {
            QueueLocation::Shard(shard) => Some(shard),
            QueueLocation::Node(..) => None,
        }
    }
}
