//! Handles the requests and the modifying settlements of link consumers; see [`crate::protocol::link`].

use crate::leader::{QueueLeader, StepContext};
use crate::protocol::link::{LinkRequest, decode_modification};
use crate::protocol::{QueueRequest, QueueRequestKind, SettlementItem};
use warren_model::{ConsumerId, SessionId, Settlement};

impl QueueLeader {
    /// Takes the grant out of a link's request. Returns the request that remains to be handled.
    pub(super) fn intercept_link_request(
        &mut self,
        request: QueueRequest,
        step: &mut StepContext<'_>,
    ) -> Option<QueueRequest> {
        let QueueRequestKind::Link(link) = request.kind else {
            return Some(request);
        };
        let LinkRequest {
            consumer,
            grant,
            attach,
        } = *link;
        let id = ConsumerId {
            session: request.session,
            number: consumer,
        };
        self.with_queue(request.queue, step, |served, context| {
            if attach.is_some() {
                served.link_grants.insert(id, grant);
            } else if let Some(waiting) = served.link_grants.get_mut(&id) {
                waiting.update(grant);
            } else {
                served.queue.update_link(id, grant, context);
            }
        });
        let kind = attach?.into_request(consumer);
        Some(QueueRequest { kind, ..request })
    }

    /// Handles the settlements of a shard batch, whose `block` holds their modifications. They must
    /// share an entry with the batch's number, or a new leader would apply them again. Returns the
    /// indexes of those that their queues ignored, in ascending order.
    pub(in crate::leader) fn settle_batch(
        &mut self,
        session: SessionId,
        (items, block): (&[SettlementItem], &[u8]),
        step: &mut StepContext<'_>,
    ) -> Vec<usize> {
        let is_plain = |item: &SettlementItem| item.settlement != Settlement::Modify;
        let (mut ignored, mut first) = (Vec::new(), 0);
        for run in items.chunk_by(|a, b| is_plain(a) && is_plain(b)) {
            if is_plain(&run[0]) {
                self.settle_each(session, run, step, |index| ignored.push(first + index));
            } else if self.modify(session, &run[0], block, step) == Some(false) {
                ignored.push(first);
            }
            first += run.len();
        }
        ignored
    }

    /// Returns whether the queue applied the item, or `None` if it reached no queue.
    fn modify(
        &mut self,
        session: SessionId,
        item: &SettlementItem,
        block: &[u8],
        step: &mut StepContext<'_>,
    ) -> Option<bool> {
        let modified = decode_modification(block, item.position)?;
        if step.now.has_applied_declaration(item.queue) {
            self.open(item.queue, step);
        }
        let (env, number) = (step.env, item.consumer);
        self.with_queue(item.queue, step, |served, context| {
            let claim = |bytes| env.claim_log_space(bytes);
            served
                .queue
                .modify(ConsumerId { session, number }, modified, claim, context)
        })
    }
}
