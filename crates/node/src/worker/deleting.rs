//! Proposes the queue deletions that leaders request, and responds to the sessions that wait for
//! them.

use super::{QueueGroup, Worker, WorkerHandles, WorkerMessage};
use crate::auth::audit::Actor;
use crate::auth::proposals::COMMAND_TIMEOUT;
use crate::auth::proposals::into_refusal_result;
use crate::cluster::wire::{QueueResponse, ToSession};
use crate::tasks;
use futures::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use warren_consensus::{ProposeError, Proposed};
use warren_model::change::Cause;
use warren_model::{Command, Refusal, SessionId};
use warren_queue::leader::{DeletionReason, QueueDeletion, REQUEST_TIMEOUT};

/// The pause between two proposals to delete a sealed queue.
const SEALED_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Worker {
    pub(super) fn propose_deletion(
        &mut self,
        group: QueueGroup,
        term: u64,
        deletion: QueueDeletion,
    ) {
        let QueueDeletion {
            queue,
            definition,
            reason: purpose,
            awaited,
        } = deletion;
        let (handles, worker) = (self.handles.clone(), self.index);
        let command = |session: Option<SessionId>| Command::DeleteQueue {
            vhost: definition.vhost.to_string(),
            name: definition.name.to_string(),
            only: Some(queue),
            session: session.unwrap_or_else(|| handles.cluster.local.own_session()),
        };
        let propose_automatic = |cause: Cause| {
            let metadata = handles.cluster.metadata();
            metadata
                .propose_as(&cause.into(), command(None), COMMAND_TIMEOUT)
                .boxed()
        };
        let may_reopen = !purpose.is_sealed();
        let (proposed, message_count, fenced) = match purpose {
            DeletionReason::Expired => (propose_automatic(Cause::Expired), None, None),
            DeletionReason::Unused(with) => {
                (propose_automatic(Cause::LastConsumerGone), None, with)
            }
            DeletionReason::Sealed(pruned_by) => {
                let actor = pruned_by.map_or_else(Actor::default, |(user, peer)| Actor {
                    user,
                    peer,
                    via: "http",
                });
                let proposed = delete_sealed(handles.clone(), command(None), actor);
                (proposed.boxed(), Some(0), None)
            }
            DeletionReason::Requested {
                user,
                peer,
                messages,
                is_sealed,
            } => {
                let actor = Actor {
                    user,
                    peer,
                    via: "amqp",
                };
                let proposed = if is_sealed {
                    delete_sealed(handles.clone(), command(None), actor).boxed()
                } else {
                    let command = command(awaited.map(|(session, _)| session));
                    handles
                        .proposer
                        .propose_for(&|| actor.clone(), command, REQUEST_TIMEOUT)
                        .boxed()
                };
                (proposed, Some(messages), None)
            }
        };
        // Flush first, so that the task's response cannot overtake the leader's earlier events.
        self.send_events();
        let task = tasks::spawn(async move {
            let result = proposed.await;
            let may_still_commit = result.as_ref().is_err_and(is_transient);
            let deleted = into_refusal_result(result);
            if deleted.is_err() && may_reopen {
                let try_again = may_still_commit && message_count.is_none();
                // Workers live as long as the node.
                let _ = handles.workers.send(
                    worker,
                    WorkerMessage::DeletionFailed {
                        group,
                        term,
                        queue,
                        try_again,
                    },
                );
            }
            let response = deletion_response(deleted, message_count);
            if let Some((session, id)) = awaited {
                handles
                    .messenger
                    .send_to_session(session, vec![ToSession::Response { id, response }]);
            }
        });
        if let Some(session) = fenced {
            self.deletions.retain(|_, tasks| {
                tasks.retain(|task| !task.is_finished());
                !tasks.is_empty()
            });
            self.deletions.entry(session).or_default().push(task);
        }
    }

    /// Passes a fence once all deletions triggered by the session's releases have finished. Of the
    /// workers that received the fence, the one for which `is_last` returns true responds.
    pub(super) fn fence(
        &mut self,
        session: SessionId,
        id: u64,
        is_last: impl FnOnce() -> bool + Send + 'static,
    ) {
        // The response must not overtake this worker's earlier events.
        self.send_events();
        let messenger = self.handles.messenger.clone();
        let pass = move || {
            if is_last() {
                let response = QueueResponse::Done;
                messenger.send_to_session(session, vec![ToSession::Response { id, response }]);
            }
        };
        match self.deletions.remove(&session) {
            None => pass(),
            Some(tasks) => drop(tasks::spawn(async move {
                // Each task reports its own failure.
                futures::future::join_all(tasks).await;
                pass();
            })),
        }
    }
}

/// Proposes the deletion of a sealed queue until it is applied or the node stops.
async fn delete_sealed(
    handles: Arc<WorkerHandles>,
    command: Command,
    actor: Actor,
) -> Result<Proposed, ProposeError> {
    loop {
        let proposed =
            (handles.proposer).propose_for(&|| actor.clone(), command.clone(), COMMAND_TIMEOUT);
        let result = proposed.await;
        if !result.as_ref().is_err_and(is_transient) {
            return result;
        }
        // Each proposal is audited, so make no more of them while the log is unreachable.
        loop {
            tokio::time::sleep(SEALED_RETRY_DELAY).await;
            let barrier = handles.cluster.metadata().barrier(COMMAND_TIMEOUT).await;
            if !barrier.as_ref().is_err_and(is_transient) {
                break;
            }
        }
    }
}

fn is_transient(error: &ProposeError) -> bool {
    matches!(
        error,
        ProposeError::NoQuorum { .. } | ProposeError::TimedOut { .. }
    )
}

/// Builds the response to a deletion. `message_count` is the queue's length if a client requested
/// the deletion, and `None` if the queue was deleted as unused.
fn deletion_response(deleted: Result<(), Refusal>, message_count: Option<u64>) -> QueueResponse {
    match (deleted, message_count) {
        (Ok(()), Some(messages)) => QueueResponse::MessageCount(messages),
        (Err(Refusal { code, text }), Some(_)) => QueueResponse::Refused { code, text },
        (Ok(()), None) => QueueResponse::Done,
        (Err(refusal), None) => {
            tracing::warn!(error = %refusal.text, "failed to delete an unused queue");
            QueueResponse::Done
        }
    }
}
