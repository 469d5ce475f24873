//! Messages that have come before this node's routing table has their queue.
//!
//! Another node may have applied a declare first. Such a message is put aside until the table has
//! caught up, and with it all that must stay behind it: later messages of its session, and news of
//! its node as a whole. Everybody else goes on.

use super::{Lane, LaneMessage, ShardMessage};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, SessionId};

/// How long a message waits for the table. Its queue counts as deleted then.
const CATCH_UP: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Early {
    /// In order, each with the end of its wait.
    messages: Vec<(Instant, LaneMessage)>,
    /// Their senders: sessions, and nodes as a whole.
    senders: BTreeSet<(NodeId, Option<SessionId>)>,
}

impl Early {
    fn holds_up(&self, (node, session): (NodeId, Option<SessionId>)) -> bool {
        let first = self.senders.range((node, None)..).next();
        first.is_some_and(|(other, first)| *other == node && (first.is_none() || session.is_none()))
            || self.senders.contains(&(node, session))
    }
}

impl Lane {
    /// Handles a message now, or puts it aside.
    pub(super) fn admit(&mut self, message: LaneMessage) {
        self.admit_until(self.node.started() + self.now.steady + CATCH_UP, message);
    }

    /// The table has caught up with a message, or its wait is over.
    pub(super) fn admit_early(&mut self) {
        for (until, message) in std::mem::take(&mut self.early).messages {
            self.admit_until(until, message);
        }
    }

    fn admit_until(&mut self, until: Instant, message: LaneMessage) {
        let (sender, queue) = if let LaneMessage::Owner(call) = &message {
            (
                (call.session().node, Some(call.session())),
                call.newest_queue(),
            )
        } else if let LaneMessage::PeerGone(node, _)
        | LaneMessage::Shard(_, ShardMessage::Reattached { node, .. }) = &message
        {
            ((*node, None), None)
        } else {
            return self.handle(message);
        };
        if !self.early.holds_up(sender) {
            let index = queue.map_or(0, |queue| queue.created_at());
            if index <= self.node.metadata().table().version() || Instant::now() >= until {
                return self.handle(message);
            }
            if self.early.messages.is_empty() {
                self.wake_when_applied(index, until);
            }
        }
        self.early.senders.insert(sender);
        self.early.messages.push((until, message));
    }

    fn wake_when_applied(&self, index: u64, until: Instant) {
        let (node, lane) = (self.node.clone(), self.number);
        tokio::spawn(async move {
            node.metadata()
                .wait_applied(index, until - Instant::now())
                .await;
            if node.metadata().table().version() < index {
                // A metadata group that has stopped answers at once.
                tokio::time::sleep_until(until).await;
            }
            // Lanes live as long as the node.
            let _ = node.send_here(lane, LaneMessage::CaughtUp);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_holds_up_itself_and_news_of_its_node_holds_up_all_of_that() {
        let session = |node, number| {
            let node = NodeId(node);
            (
                node,
                Some(SessionId {
                    node,
                    number,
                    ..SessionId::default()
                }),
            )
        };
        let node = |node| (NodeId(node), None);
        let all = [
            session(2, 1),
            session(2, 2),
            node(2),
            session(1, 1),
            node(1),
            node(3),
        ];
        let mut early = Early::default();
        early.senders.insert(session(2, 2));
        assert_eq!(
            all.map(|s| early.holds_up(s)),
            [false, true, true, false, false, false]
        );
        early.senders.insert(node(2));
        assert_eq!(
            all.map(|s| early.holds_up(s)),
            [true, true, true, false, false, false]
        );
    }
}
