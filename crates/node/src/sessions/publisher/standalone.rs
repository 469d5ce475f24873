//! A publisher with a session of its own, for a task that serves no connection.
//!
//! Invariant: its owner awaits [`Standalone::turn`] whenever it waits at all, since a shard's new
//! leader delivers nothing until every session has heard of it.

use super::Publisher;
use super::batches::Undecided;
use crate::node::Node;
use crate::sessions::connection::Inbox;
use crate::wire::ToSession;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout_at;

/// The pause between two looks at whether the node may route again.
pub(super) const LEASE_PAUSE: Duration = Duration::from_millis(10);

/// The session cannot go on, and the outcomes that it awaits stay unknown.
#[derive(Debug, thiserror::Error)]
pub(super) enum Interrupted {
    /// The node stops, or was cut off.
    #[error("{0}")]
    Closed(String),
    #[error(transparent)]
    Undecided(#[from] Undecided),
}

/// The session ends when this is dropped.
pub(super) struct Standalone {
    pub(super) publisher: Publisher,
    inbox: mpsc::UnboundedReceiver<Inbox>,
}

impl Standalone {
    pub(super) fn open(node: &Arc<Node>) -> Self {
        let (sender, inbox) = mpsc::unbounded_channel();
        let publisher = Publisher::new(node.clone(), node.register_session(sender));
        Self { publisher, inbox }
    }

    /// Sends what was published, and waits until there may be outcomes. Safe to cancel.
    pub(super) async fn turn(&mut self) -> Result<(), Interrupted> {
        self.publisher.flush();
        if !self.publisher.outcomes.is_empty() {
            return Ok(());
        }
        let mut next = match self.publisher.next_deadline() {
            Some(deadline) => timeout_at(deadline, self.inbox.recv()).await.ok().flatten(),
            None => self.inbox.recv().await,
        };
        while let Some(message) = next {
            self.take(message)?;
            next = self.inbox.try_recv().ok();
        }
        Ok(self.publisher.give_up()?)
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all else concerns connections and consumers"
    )]
    fn take(&mut self, message: Inbox) -> Result<(), Interrupted> {
        match message {
            Inbox::Owner(ToSession::Published {
                shard,
                number,
                refused,
            }) => {
                self.publisher.published(shard, number, &refused);
            }
            Inbox::NodeLost(node) => self.publisher.node_lost(node),
            Inbox::Leader(token) => {
                self.publisher
                    .leader_announced(token.shard, token.leader.term);
            }
            Inbox::Close(why) => return Err(Interrupted::Closed(why)),
            _ => {}
        }
        Ok(())
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        self.publisher.leave();
        self.publisher.node.forget_session(self.publisher.id);
    }
}
