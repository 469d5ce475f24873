//! The exclusive queues of sessions that have ended.

use super::{InFlightCounter, Node};
use crate::node::COMMAND_TIMEOUT;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use warren_consensus::ProposeError;
use warren_model::planted;
use warren_model::{Command, SessionId};

/// Queues deleted by one entry. Nobody routes while an entry is applied: this many take some milliseconds.
const DELETE_BATCH_MAX: usize = 512;
/// Before it is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Node {
    /// Deletes a session's exclusive queues, however long that takes; if this node dies before, its incarnation's end does it.
    /// `proposals` is shared with the session's proposals that are still under way: what they declare must go, too.
    pub(crate) fn delete_exclusive(
        self: Arc<Self>,
        session: SessionId,
        proposals: Arc<InFlightCounter>,
    ) -> JoinHandle<()> {
        let runtime = self.runtime.clone();
        runtime.spawn(async move {
            if planted!(ExclusivesKept) {
                return;
            }
            loop {
                let deleted = self.delete_exclusive_in_batches(session).await;
                let in_flight = proposals.any();
                match deleted {
                    Ok(()) if !in_flight => return,
                    Ok(()) => {}
                    Err(error) => tracing::warn!(%session, %error, "exclusive queues of a closed connection are not deleted yet"),
                }
                if self.incarnation() != session.incarnation || self.is_stopping() {
                    return;
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }

    /// Deletes what is there of a session's exclusive queues: most of many by name, and the rest by the session's end.
    async fn delete_exclusive_in_batches(&self, session: SessionId) -> Result<(), ProposeError> {
        loop {
            let batch = self.next_deletion_batch(session);
            if batch.is_empty() {
                break;
            }
            self.metadata().propose_all(batch, COMMAND_TIMEOUT).await?;
        }
        let end = Command::SessionClosed { session };
        self.metadata().propose(end, COMMAND_TIMEOUT).await?;
        Ok(())
    }

    /// Deletes the first of a session's exclusive queues, if they are too many to go at once.
    fn next_deletion_batch(&self, session: SessionId) -> Vec<Command> {
        let table = self.metadata().table().read();
        if table
            .exclusive_queues(session)
            .nth(DELETE_BATCH_MAX)
            .is_none()
        {
            return Vec::new();
        }
        table
            .exclusive_queues(session)
            .take(DELETE_BATCH_MAX)
            .map(|queue| Command::DeleteQueue {
                vhost: queue.vhost.to_owned(),
                name: queue.name.to_owned(),
                only: Some(queue.id),
                session,
            })
            .collect()
    }
}
