//! Queue deletions driven by the queue's leader: `queue.delete`, pruning, auto-delete after the
//! last consumer has gone, and `x-expires`.
//!
//! The leader blocks publishes to the queue, checks the conditions and emits a [`QueueDeletion`],
//! which the queue worker proposes to the metadata log. If it is applied, the leader learns of it
//! from the routing table, as every node does ([`QueueLeader::queue_deleted`]).
//!
//! A proposal can commit after its timeout, or after a change of leader. Its conditions must still
//! hold then, and no client may have declared the queue again. Every deletion therefore first *seals* its queue: no leader reopens
//! it, and each proposes its deletion until it is applied. That costs one commit in a shard's log,
//! and nothing for an unreplicated queue, which has no other leader.
//!
//! Invariant: a blocked queue always has a deletion in flight that will reopen or remove it, even if
//! the requesting session has ended.

pub(super) mod absent_consumers;
pub(super) mod deleted;
pub(super) mod idle;
pub(super) mod refusals;

use super::proposals::DeferredAction;
use super::{QueueDefinition, QueueLeader, ServedQueue, StepContext};
use crate::protocol::{QueueRequest, QueueRequestKind, QueueResponse};
use crate::types::discard::DiscardReason;
use warren_model::{QueueId, SessionId, mutant};

/// The deletion of a sealed queue, to propose to the metadata log until it is applied.
#[derive(Debug)]
pub struct QueueDeletion {
    /// The queue to delete.
    pub queue: QueueId,
    /// The queue's definition, which supplies its vhost and name.
    pub definition: QueueDefinition,
    /// Why the queue is deleted.
    pub reason: DeletionReason,
    /// The session and id of the request that awaits the result, if any.
    pub awaited: Option<(SessionId, u64)>,
}

/// A client that has removed an auto-delete queue's last consumer, and expects the queue to be gone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DeletionWaiter {
    /// The session's next fence.
    Fence(SessionId),
    /// The session's cancel request with this id.
    Cancel(SessionId, u64),
}

/// Why a queue is deleted.
#[derive(Debug)]
pub enum DeletionReason {
    /// The queue was unused for as long as `x-expires` allows.
    Expired,
    /// The queue lost its last consumer.
    Unused,
    /// The queue was pruned.
    Pruned {
        /// The operator's user name.
        user: String,
        /// The operator's protocol and address, as in the request.
        peer: String,
    },
    /// An earlier leader has sealed the queue. The log does not record why.
    Inherited,
    /// A client requested the deletion.
    Requested {
        /// The client's user name.
        user: String,
        /// The client's protocol and address, as in the request.
        peer: String,
        /// The number of ready messages deleted with the queue.
        messages: u64,
    },
}

impl QueueLeader {
    /// Handles the removal of a queue from the routing table.
    pub fn queue_deleted(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        self.remove_queue(id, DiscardReason::QueueDeleted, step);
    }

    /// Removes a deleted queue, whose messages are discarded for `reason`.
    pub(super) fn remove_queue(
        &mut self,
        id: QueueId,
        reason: DiscardReason,
        step: &mut StepContext<'_>,
    ) {
        if self.deleted_queues.contains_key(&id) {
            return;
        }
        self.resume_outcomes(id, step);
        self.open_deleted(id, step);
        self.count_deletion(id, reason, step);
        self.with_queue(id, step, |served, context| served.queue.delete(context));
        if let Some(term) = &mut self.term {
            term.intake.may_resume = true;
        }
        let Some(mut served) = self.queues.remove(&id) else {
            return self.drop_queue(id, None, step);
        };
        self.schedule.remove(id, served.review_at.take());
        self.key_bytes -= served.key_bytes;
        if let Some(wake_ms) = served.wake_ms.take() {
            self.timers.remove(&(wake_ms, id));
        }
        for (_, request) in served.waiting.take() {
            let response = request.kind.response_for_deleted_queue();
            step.out
                .outbox
                .respond(request.session, request.id, response);
        }
        self.keep_deleted(id, served, step);
    }

    /// Releases what is left of a deleted queue, on all replicas.
    pub(super) fn drop_queue(
        &mut self,
        id: QueueId,
        served: Option<&ServedQueue>,
        step: &StepContext<'_>,
    ) {
        if let Some(served) = served {
            self.memory = self.memory - served.memory;
            if let Some(paging) = &mut self.paging {
                paging.forget(id, &served.queue);
            }
            if let Some(wake_ms) = served.wake_ms {
                self.timers.remove(&(wake_ms, id));
            }
        }
        let has_pending_index = |served: &ServedQueue| {
            served.was_consumed_from
                || served.is_sealed
                || served.stream.is_some()
                || served.idle.is_in_log()
                || served.queue.load_state().is_some()
                || served.queue.expects_messages()
        };
        if let Some(term) = &mut self.term
            && (step.state.queue(id).is_some() || served.is_some_and(has_pending_index))
        {
            term.proposals.urgently().dropped(id);
        }
    }

    fn reopen(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        self.with_queue(id, step, |served, _| {
            served.deletions = served.deletions.saturating_sub(1)
        });
        self.resume_outcomes(id, step);
        if let Some(term) = &mut self.term {
            term.intake.may_resume = true;
        }
    }

    /// Proposes to delete a queue that was closed for `request`, if the conditions hold.
    pub(super) fn delete_requested(&mut self, request: QueueRequest, step: &mut StepContext<'_>) {
        let QueueRequest {
            session,
            id,
            queue,
            kind,
        } = request;
        let (
            QueueRequestKind::Delete { user, peer, .. } | QueueRequestKind::Prune { user, peer },
            Some(served),
        ) = (&kind, self.queues.get(&queue))
        else {
            // The queue is already deleted, but other nodes may still route to it, so the session
            // must go through the metadata log.
            return step
                .out
                .outbox
                .respond(session, id, QueueResponse::NotLeader);
        };
        // A sealed queue is deleted even if a change of leader has requeued its unacked messages.
        if !served.is_sealed
            && let Some(refusal) = served.deletion_refusal(&kind, self.is_in_use(queue))
        {
            step.out.outbox.respond(session, id, refusal);
            return self.reopen(queue, step);
        }
        let (user, peer) = (user.clone(), peer.clone());
        let reason = if let QueueRequestKind::Delete { .. } = kind {
            // Send the counts now: if this node fails before the final response, no other node
            // knows them.
            step.out
                .outbox
                .respond(session, id, served.counts_response());
            DeletionReason::Requested {
                user,
                peer,
                messages: served.queue.counts().ready,
            }
        } else {
            DeletionReason::Pruned { user, peer }
        };
        self.propose_deletion(queue, reason, Some((session, id)), step);
        // The deletion now blocks the queue in place of the request.
        self.reopen(queue, step);
    }

    /// Deletes an auto-delete queue that has had consumers, if it has none now.
    pub(super) fn delete_if_unused(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        if step.env.definition(id).is_some_and(|d| d.auto_delete)
            && self.open(id, step)
            && !self.queues[&id].is_sealed
        {
            self.delete_unused(id, None, step);
        }
    }

    /// Handles the loss of a queue's last consumer.
    pub(super) fn delete_unused(
        &mut self,
        id: QueueId,
        waiter: Option<DeletionWaiter>,
        step: &mut StepContext<'_>,
    ) {
        if self
            .queues
            .get(&id)
            .is_some_and(|served| served.definition.auto_delete)
            && !self.is_in_use(id)
        {
            if self.can_deliver() {
                step.out
                    .deletion_waiters
                    .extend(waiter.map(|waiter| (id, waiter)));
                return self.propose_deletion(id, DeletionReason::Unused, None, step);
            }
            // The consumers may still be reattaching to this leader, or may have moved to a newer
            // one.
            if let Some(term) = &mut self.term {
                term.auto_delete_candidates.insert(id);
            }
        }
        if let Some(DeletionWaiter::Cancel(session, id)) = waiter {
            step.out.outbox.respond(session, id, QueueResponse::Done);
        }
    }

    /// Blocks and seals a queue, and then emits its deletion.
    pub(super) fn propose_deletion(
        &mut self,
        queue: QueueId,
        reason: DeletionReason,
        awaited: Option<(SessionId, u64)>,
        step: &mut StepContext<'_>,
    ) {
        let Some(served) = self.queues.get_mut(&queue) else {
            return;
        };
        served.deletions += 1;
        let deletion = QueueDeletion {
            queue,
            definition: served.definition.clone(),
            reason,
            awaited,
        };
        if !std::mem::replace(&mut served.is_sealed, true)
            && let Some(term) = &mut self.term
        {
            term.proposals.urgently().sealed(queue);
        }
        self.defer_until_applied(DeferredAction::DeleteSealed(deletion.into()), step);
    }
}

impl ServedQueue {
    /// Returns the response to a deletion whose conditions do not hold.
    fn deletion_refusal(&self, kind: &QueueRequestKind, is_in_use: bool) -> Option<QueueResponse> {
        let counts = self.counts();
        let messages = counts.ready + counts.unacked + self.queue.undeliverable_count();
        let consumers = counts.consumers.max(is_in_use.into());
        if let QueueRequestKind::Delete {
            if_unused,
            if_empty,
            ..
        } = *kind
        {
            let is_ignored = counts.consumers == 0 && mutant!(AbsentConsumersIgnored);
            if if_unused && consumers > 0 && !is_ignored {
                return Some(self.refusal(406, "in use"));
            }
            return (if_empty && messages > 0).then(|| self.refusal(406, "not empty"));
        }
        (messages > 0 || consumers > 0).then_some(QueueResponse::Counts {
            messages,
            consumers,
        })
    }
}
