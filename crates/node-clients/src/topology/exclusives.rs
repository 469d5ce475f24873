//! Deletes the exclusive queues of ended sessions and links.

use crate::ConnectionHandles;
use crate::identity::ClientIdentity;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;
use warren_model::mutant;
use warren_model::{Command, SessionId};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::proposals::COMMAND_TIMEOUT;
use warren_node_core::tasks::{self, SpawnBoxed as _};
use warren_session_host::HostReply;

/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Delay between attempts for a link's queue. One connection may have thousands of them.
const TEMPORARY_RETRY_DELAY: Duration = Duration::from_secs(1);

impl ClientIdentity {
    /// Deletes a link's queue, and replies after the first attempt. Further attempts end with the
    /// connection, whose exclusive queues are then deleted together.
    pub(crate) fn delete_temporary(&self, channel: u16, id: u64, name: String) {
        // Proposals keep their order, so the deletion need not wait for the queue's id.
        let command = Command::DeleteQueue {
            vhost: self.vhost().to_owned(),
            name,
            only: None,
            session: self.id,
        };
        let (proposer, actor) = (self.handles.proposer.clone(), self.actor());
        let attempt =
            move || proposer.propose_for(&|| actor.clone(), command.clone(), COMMAND_TIMEOUT);
        let (first, inbox) = (attempt(), self.inbox.clone());
        tasks::spawn(async move {
            let mut has_failed = first.await.is_err();
            let reply = HostReply::Done;
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
            while has_failed && !inbox.is_closed() {
                tokio::time::sleep(TEMPORARY_RETRY_DELAY).await;
                has_failed = attempt().await.is_err();
            }
        });
    }
}

impl ConnectionHandles {
    /// Deletes a session's exclusive queues with the command `end`, retrying until it succeeds. If this node dies first,
    /// the end of its incarnation deletes them.
    ///
    /// `proposals` counts the session's in-flight proposals, because the queues that they declare
    /// must be deleted too.
    pub(crate) fn delete_exclusive(
        self: Arc<Self>,
        session: SessionId,
        end: impl Future<Output = Command> + Send + 'static,
        proposals: Arc<InFlightCounter>,
    ) -> JoinHandle<()> {
        let runtime = self.cluster.local.runtime.clone();
        let permit = self.exclusive_deletions.clone().try_read_owned();
        runtime.spawn_boxed(async move {
            // This node can publish no more events. A peer reports the end of its incarnation.
            let Ok(_permit) = permit else { return };
            if mutant!(ExclusivesKept) {
                return;
            }
            let end = end.await;
            loop {
                let deleted = self.cluster.metadata().propose(end.clone(), COMMAND_TIMEOUT).await;
                let in_flight = proposals.any();
                match deleted {
                    Ok(_) if !in_flight => return,
                    Ok(_) => {}
                    Err(error) => tracing::warn!(%session, %error, "failed to delete the exclusive queues of a closed connection; retrying"),
                }
                if self.cluster.incarnation() != session.incarnation || self.cluster.local.is_stopping() {
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }
}

/// Counts in-flight operations.
#[derive(Debug, Default)]
pub(crate) struct InFlightCounter(AtomicU64);

/// Counts as one in-flight operation until dropped.
#[derive(Debug)]
pub(crate) struct InFlightGuard(Arc<InFlightCounter>);

impl InFlightCounter {
    /// Registers an operation, which ends when the guard is dropped.
    pub(crate) fn enter(counter: &Arc<Self>) -> InFlightGuard {
        counter.0.fetch_add(1, Ordering::AcqRel);
        InFlightGuard(counter.clone())
    }

    /// Returns whether any operation is in flight.
    pub(crate) fn any(&self) -> bool {
        self.0.load(Ordering::Acquire) > 0
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::AcqRel);
    }
}
