//! Deletions that a queue's leader sees to: those that sessions ask for, those of auto-delete
//! queues that have lost their last consumer, and those of queues that have expired.
//!
//! Flow: the queue is closed to publishes, the conditions are checked, and the caller proposes the
//! [`QueueDeletion`]. When that is applied, the leader hears of it with everybody else
//! ([`Leader::queue_deleted`]). If it comes to nothing, the queue is opened again
//! ([`Leader::deletion_failed`]).
//! Invariant: a closed queue has a deletion under way that opens it or ends it, whoever asked for
//! it and may be gone by now.

use super::surroundings::QueueContext;
use super::{QueueDefinition, QueueLeader, ServedQueue, StepContext};
use crate::calls::{QueueRequest, QueueRequestKind, QueueResponse};
use warren_model::{QueueId, SessionId};

/// A deletion to propose to the routing table's log.
#[derive(Debug)]
pub struct QueueDeletion {
    /// The queue.
    pub queue: QueueId,
    /// Its names.
    pub definition: QueueDefinition,
    /// Why it goes.
    pub reason: DeletionReason,
    /// The question, by session and id, that is answered with its end.
    pub awaited: Option<(SessionId, u64)>,
}

/// Why a queue is deleted.
#[derive(Debug)]
pub enum DeletionReason {
    /// It has expired or lost its last consumer: with this session, whose next fence waits for it.
    Unused(Option<SessionId>),
    /// A client asks for it.
    Requested {
        /// Its user.
        user: String,
        /// Its address.
        peer: String,
        /// The ready messages that go with the queue.
        messages: u64,
    },
}

impl QueueLeader {
    /// A queue is gone from the table.
    pub fn queue_deleted(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        if self.deleted_queues.contains_key(&id) {
            return;
        }
        self.with_queue(id, step, |served, context| served.queue.delete(context));
        if let Some(term) = &mut self.term {
            term.intake.may_resume = true;
        }
        let Some(mut served) = self.queues.remove(&id) else {
            return self.drop_index(id, None, step);
        };
        self.memory_bytes -= served.memory_bytes;
        if let Some(wake_ms) = served.wake_ms {
            self.timers.remove(&(wake_ms, id));
        }
        for (_, request) in served.waiting.drain(..) {
            let response = request.kind.response_for_deleted_queue();
            (step.out.outbox).respond(request.session, request.id, response);
        }
        self.deleted_queues.insert(id, served);
        self.flush_dead_letters(id, step);
    }

    /// A deleted queue's messages stay on disk until it has sent the dead letters that it owes.
    pub(super) fn flush_dead_letters(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let Some(mut served) = self.deleted_queues.remove(&id) else {
            return;
        };
        let mut context = QueueContext::new(id, self.term(), step);
        let is_done = served.queue.flush_dead_letters(&mut context);
        context.finish(&served);
        if is_done {
            self.drop_index(id, Some(&served), step);
        } else {
            self.deleted_queues.insert(id, served);
            self.reads.enqueue(id);
        }
    }

    fn drop_index(&mut self, id: QueueId, served: Option<&ServedQueue>, step: &StepContext<'_>) {
        let has_pending_index = |served: &ServedQueue| {
            served.was_consumed_from || served.idle.is_in_log() || served.queue.expects_messages()
        };
        if let Some(term) = &mut self.term
            && (step.state.queue(id).is_some() || served.is_some_and(has_pending_index))
        {
            term.proposals.urgently().dropped(id);
        }
    }

    /// A deletion has come to nothing. `try_again`: it was that of an unused queue, and lacked only
    /// a majority. Nobody else would.
    pub fn deletion_failed(&mut self, id: QueueId, try_again: bool, step: &mut StepContext<'_>) {
        self.reopen(id, step);
        if try_again {
            self.delete_if_unused(id, step);
        }
    }

    fn reopen(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        self.with_queue(id, step, |served, _| {
            served.deletions = served.deletions.saturating_sub(1)
        });
        if let Some(term) = &mut self.term {
            term.intake.may_resume = true;
        }
    }

    /// Deletes a queue that was closed for this question, if it may be.
    pub(super) fn delete_requested(&mut self, request: QueueRequest, step: &mut StepContext<'_>) {
        let QueueRequest {
            session,
            id,
            queue,
            kind,
        } = request;
        let (
            QueueRequestKind::Delete {
                if_unused,
                if_empty,
                user,
                peer,
            },
            Some(served),
        ) = (kind, self.queues.get(&queue))
        else {
            // Deleted meanwhile, and other nodes may route to it yet: the session asks the log.
            return step
                .out
                .outbox
                .respond(session, id, QueueResponse::NotLeader);
        };
        // Messages that consumers hold do not count, as in RabbitMQ.
        let messages = served.queue.counts().ready;
        if if_unused && served.has_consumers() {
            step.out
                .outbox
                .respond(session, id, served.refusal(406, "in use"));
        } else if if_empty && !served.queue.is_empty() {
            step.out
                .outbox
                .respond(session, id, served.refusal(406, "not empty"));
        } else {
            // This node may be lost before it can answer: nobody else will know what was there.
            step.out
                .outbox
                .respond(session, id, served.counts_response());
            self.propose_deletion(
                queue,
                DeletionReason::Requested {
                    user,
                    peer,
                    messages,
                },
                Some((session, id)),
                step,
            );
        }
        self.reopen(queue, step);
    }

    /// A queue that has had consumers goes, if it is an auto-delete queue and has none now.
    pub(super) fn delete_if_unused(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        if step.env.definition(id).is_some_and(|d| d.auto_delete)
            && self.open(id, step)
            && !self.queues[&id].has_consumers()
        {
            self.delete_unused(id, None, None, step);
        }
    }

    /// A queue has lost its last consumer, `with` a session or by a cancel that is `awaited`.
    pub(super) fn delete_unused(
        &mut self,
        id: QueueId,
        closing_session: Option<SessionId>,
        awaited: Option<(SessionId, u64)>,
        step: &mut StepContext<'_>,
    ) {
        if self
            .queues
            .get(&id)
            .is_some_and(|served| served.definition.auto_delete)
        {
            if self.can_deliver() {
                return self.propose_deletion(
                    id,
                    DeletionReason::Unused(closing_session),
                    awaited,
                    step,
                );
            }
            // Its consumers may be on their way back to this leader, or with another one by now.
            if let Some(term) = &mut self.term {
                term.auto_delete_candidates.insert(id);
            }
        }
        if let Some((session, id)) = awaited {
            step.out.outbox.respond(session, id, QueueResponse::Done);
        }
    }

    pub(super) fn propose_deletion(
        &mut self,
        queue: QueueId,
        reason: DeletionReason,
        awaited: Option<(SessionId, u64)>,
        step: &mut StepContext<'_>,
    ) {
        if let Some(served) = self.queues.get_mut(&queue) {
            served.deletions += 1;
            let definition = served.definition.clone();
            step.out.deletions.push(QueueDeletion {
                queue,
                definition,
                reason,
                awaited,
            });
        }
    }
}
