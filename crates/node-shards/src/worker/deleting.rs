//! Proposes the queue deletions that leaders request, and responds to the sessions that wait for
//! them.

use super::{QueueGroup, Worker, WorkerHandles};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::sync::watch;
use warren_consensus::{ProposeError, Proposed};
use warren_model::change::Cause;
use warren_model::{Command, QueueId, Refusal, SessionId};
use warren_node_core::audit::{Actor, VIA_HTTP};
use warren_node_core::cluster::wire::{QueueResponse, ToSession};
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::proposals::into_refusal_result;
use warren_node_core::tasks;
use warren_queue::leader::{DeletionReason, DeletionWaiter, QueueDeletion, REQUEST_TIMEOUT};

/// The pause between two proposals to delete a sealed queue.
const SEALED_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Worker {
    pub(super) fn propose_deletion(&mut self, group: QueueGroup, deletion: QueueDeletion) {
        let handles = self.handles.clone();
        let active = self.leaders.get_mut(&group);
        let guards = active.and_then(|active| active.deletion_guards.remove(&deletion.queue));
        let message_count = match deletion.reason {
            DeletionReason::Expired | DeletionReason::Unused | DeletionReason::Inherited => None,
            DeletionReason::Pruned { .. } => Some(0),
            DeletionReason::Requested { messages, .. } => Some(messages),
        };
        let proposed = propose(&handles, &deletion);
        // Flush first, so that the task's response cannot overtake the leader's earlier events.
        self.send_events();
        tasks::spawn(async move {
            let mut result = proposed.await;
            while result.as_ref().is_err_and(is_transient) {
                // Make no more audited proposals while the log is unreachable.
                if !matches!(
                    deletion.reason,
                    DeletionReason::Expired | DeletionReason::Unused
                ) {
                    wait_for_quorum(&handles).await;
                }
                result = propose(&handles, &deletion).await;
            }
            let response = deletion_response(into_refusal_result(result), message_count);
            if let Some((session, id)) = deletion.awaited {
                let events = vec![ToSession::Response { id, response }];
                handles.messenger.send_to_session(session, events);
            }
            drop(guards);
        });
    }

    /// Makes a fence or a cancel wait for the deletion of an auto-delete queue.
    pub(super) fn await_deletion(
        &mut self,
        group: QueueGroup,
        queue: QueueId,
        waiter: DeletionWaiter,
    ) {
        let guard = match waiter {
            DeletionWaiter::Fence(session) => {
                // A session that has lost its connection sends no fence.
                if self.fences.len() > 2 * self.fences_kept {
                    self.fences.retain(|_, fence| !fence.is_closed());
                    self.fences_kept = self.fences.len();
                }
                self.fences.entry(session).or_default().subscribe()
            }
            DeletionWaiter::Cancel(session, id) => {
                let (deletion, guard) = watch::channel(());
                self.respond_after(Some(deletion), session, id, || true);
                guard
            }
        };
        if let Some(active) = self.leaders.get_mut(&group) {
            active.deletion_guards.entry(queue).or_default().push(guard);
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
        let deletions = self.fences.remove(&session);
        self.respond_after(deletions, session, id, is_last);
    }

    /// Responds to a request once all guards of `deletions` are dropped, or after a timeout.
    fn respond_after(
        &mut self,
        deletions: Option<watch::Sender<()>>,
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
        match deletions {
            None => pass(),
            Some(deletions) => drop(tasks::spawn(async move {
                // The deletion of a sealed queue can last as long as an outage.
                let _ = tokio::time::timeout(COMMAND_TIMEOUT, deletions.closed()).await;
                pass();
            })),
        }
    }
}

/// Submits a deletion to the metadata log once, on behalf of whoever caused it.
fn propose(
    handles: &WorkerHandles,
    deletion: &QueueDeletion,
) -> BoxFuture<'static, Result<Proposed, ProposeError>> {
    // The deletion of a sealed queue must not be refused because of its requester's session.
    let command = Command::DeleteQueue {
        vhost: deletion.definition.vhost.to_string(),
        name: deletion.definition.name.to_string(),
        only: Some(deletion.queue),
        session: handles.cluster.local.own_session(),
    };
    let automatic = |cause: Cause| {
        let metadata = handles.cluster.metadata();
        metadata
            .propose_as(&cause.into(), command.clone(), COMMAND_TIMEOUT)
            .boxed()
    };
    let actor = match &deletion.reason {
        DeletionReason::Expired => return automatic(Cause::Expired),
        DeletionReason::Unused => return automatic(Cause::LastConsumerGone),
        DeletionReason::Inherited => Actor::default(),
        DeletionReason::Pruned { user, peer } => Actor::from_forwarded(user, peer, VIA_HTTP),
        DeletionReason::Requested { user, peer, .. } => Actor::from_forwarded(user, peer, "amqp"),
    };
    handles
        .proposer
        .propose_for(&|| actor.clone(), command, REQUEST_TIMEOUT)
        .boxed()
}

/// Waits until the metadata log commits again or the node stops.
async fn wait_for_quorum(handles: &WorkerHandles) {
    loop {
        tokio::time::sleep(SEALED_RETRY_DELAY).await;
        let barrier = handles.cluster.metadata().barrier(COMMAND_TIMEOUT).await;
        if !barrier.as_ref().is_err_and(is_transient) {
            return;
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
