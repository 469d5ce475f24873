//! A publisher with its own session, for tasks that have no client connection.
//!
//! Invariant: whenever the owning task waits, it must also await [`StandalonePublisher::drive`],
//! because a shard's new leader delivers nothing until all of its sessions have processed its
//! announcement.

use super::Publisher;
use super::batches::deadlines::OutcomeUnknown;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::messaging::RECOVERED_REASON;
use crate::cluster::wire::ToSession;
use crate::publish::PublishHandles;
use crate::tasks;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::timeout_at;

/// The session has ended, and its pending outcomes are unknown.
#[derive(Debug, thiserror::Error)]
pub enum SessionInterrupted {
    /// The node has withdrawn from the cluster, or was marked down.
    #[error("{0}")]
    Closed(String),
    /// A shard that the session has used was recovered. A new session can continue.
    #[error("{}", RECOVERED_REASON)]
    ShardRecovered,
    #[error(transparent)]
    OutcomeUnknown(#[from] OutcomeUnknown),
}

/// A publisher and its inbox. The session ends when this is dropped.
pub struct StandalonePublisher {
    pub publisher: Publisher,
    inbox: mpsc::UnboundedReceiver<InboxMessage>,
}

impl Publisher {
    /// Continues the session of an ended connection until its settlements have committed or timed out.
    pub fn finish_settlements(self, inbox: mpsc::UnboundedReceiver<InboxMessage>) {
        let mut session = StandalonePublisher {
            publisher: self,
            inbox,
        };
        tasks::spawn(async move {
            while session.publisher.has_uncommitted_settlements()
                && !session.publisher.handles.messenger.refuses_sessions()
                && matches!(
                    session.drive().await,
                    Ok(()) | Err(SessionInterrupted::Closed(_))
                )
            {
                session.publisher.outcomes.clear();
            }
        });
    }
}

impl StandalonePublisher {
    pub fn open(handles: &Arc<PublishHandles>) -> Self {
        let (sender, inbox) = mpsc::unbounded_channel();
        let publisher = Publisher::new(handles.clone(), handles.messenger.register_session(sender));
        Self { publisher, inbox }
    }

    /// Flushes pending publishes and waits until outcomes may be available. This method is cancel
    /// safe.
    pub async fn drive(&mut self) -> Result<(), SessionInterrupted> {
        self.publisher.flush();
        if !self.publisher.outcomes.is_empty() {
            return Ok(());
        }
        let mut next = match self.publisher.next_deadline() {
            Some(deadline) => timeout_at(deadline, self.inbox.recv()).await.ok().flatten(),
            None => self.inbox.recv().await,
        };
        while let Some(message) = next {
            self.handle_message(message)?;
            next = self.inbox.try_recv().ok();
        }
        Ok(self.publisher.expire_batches()?)
    }

    /// Whether the node is stopping, and can still receive outcomes. It waits for its sessions then.
    fn is_orderly_stop(&self) -> bool {
        let handles = &self.publisher.handles;
        handles.cluster.local.is_stopping() && !handles.messenger.refuses_sessions()
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "the other messages concern only connections and consumers"
    )]
    fn handle_message(&mut self, message: InboxMessage) -> Result<(), SessionInterrupted> {
        match message {
            InboxMessage::Queue(ToSession::Published {
                shard,
                number,
                refused,
            }) => {
                self.publisher.handle_outcome(shard, number, &refused);
            }
            InboxMessage::Queue(ToSession::Held { shard, number }) => {
                self.publisher.extend_deadlines(shard, number);
            }
            InboxMessage::BatchWaiting(number) => self.publisher.let_batch_wait(number),
            InboxMessage::BatchStranded(number) => self.publisher.batch_stranded(number),
            InboxMessage::NodeLost(node) => self.publisher.node_lost(node),
            InboxMessage::LeaderAnnounced(token) => {
                self.publisher
                    .leader_announced(token.shard, token.leader.term);
            }
            InboxMessage::ShardRecovered(shard) if self.publisher.has_used(shard) => {
                return Err(SessionInterrupted::ShardRecovered);
            }
            // What was sent may be stored, and the owner would send it again without its outcome.
            InboxMessage::Close(_) if self.is_orderly_stop() => {}
            InboxMessage::Close(reason) => return Err(SessionInterrupted::Closed(reason)),
            _ => {}
        }
        Ok(())
    }
}

impl Drop for StandalonePublisher {
    fn drop(&mut self) {
        self.publisher.notify_session_end();
        self.publisher
            .handles
            .messenger
            .unregister_session(self.publisher.id);
    }
}
