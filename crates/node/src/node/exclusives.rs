//! The exclusive queues of sessions that have ended.

use super::{Node, UnderWay};
use crate::node::COMMAND_DEADLINE;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;
use warren_consensus::ProposeError;
use warren_model::planted;
use warren_model::{Command, SessionId};

/// Queues deleted by one entry. Nobody routes while an entry is applied: this many take some milliseconds.
const AT_ONCE: usize = 512;
/// Before it is tried again.
const PAUSE: Duration = Duration::from_millis(100);

impl Node {
    /// Deletes a session's exclusive queues, however long that takes; if this node dies before, its incarnation's end does it.
    /// `proposals` is shared with the session's proposals that are still under way: what they declare must go, too.
    pub(crate) fn delete_exclusive(
        self: Arc<Self>,
        session: SessionId,
        proposals: Arc<UnderWay>,
    ) -> JoinHandle<()> {
        let work = self.work.clone();
        work.spawn(async move {
            if planted!(ExclusivesKept) {
                return;
            }
            loop {
                let deleted = self.delete_in_parts(session).await;
                let under_way = proposals.any();
                match deleted {
                    Ok(()) if !under_way => return,
                    Ok(()) => {}
                    Err(error) => tracing::warn!(%session, %error, "exclusive queues of a closed connection are not deleted yet"),
                }
                if self.incarnation() != session.incarnation || self.is_stopping() {
                    return;
                }
                tokio::time::sleep(PAUSE).await;
            }
        })
    }

    /// Deletes what is there of a session's exclusive queues: most of many by name, and the rest by the session's end.
    async fn delete_in_parts(&self, session: SessionId) -> Result<(), ProposeError> {
        loop {
            let part = self.part_of_many(session);
            if part.is_empty() {
                break;
            }
            self.metadata().propose_all(part, COMMAND_DEADLINE).await?;
        }
        let end = Command::SessionClosed { session };
        self.metadata().propose(end, COMMAND_DEADLINE).await?;
        Ok(())
    }

    /// Deletes the first of a session's exclusive queues, if they are too many to go at once.
    fn part_of_many(&self, session: SessionId) -> Vec<Command> {
        let table = self.metadata().table().read();
        if table.exclusive_queues(session).nth(AT_ONCE).is_none() {
            return Vec::new();
        }
        table
            .exclusive_queues(session)
            .take(AT_ONCE)
            .map(|queue| Command::DeleteQueue {
                vhost: queue.vhost.to_owned(),
                name: queue.name.to_owned(),
                only: Some(queue.id),
                session,
            })
            .collect()
    }
}
