//! Defers worker messages that arrive before their queue appears in this node's routing table.
//!
//! This happens when another node applies a declare first. The message waits until the table has
//! caught up, together with everything that must stay ordered behind it: later messages from its
//! session, and node-wide messages from its node. Other senders are not delayed.
//!
//! If the wait lasts, a publish to an in-memory queue is refused, and the node hands its shards over until
//! its table has caught up. A batch for a shard is refused only if its session ends first.

use super::{ShardMessage, Worker, WorkerMessage};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, SessionId};
use warren_node_core::tasks;

/// How long a message waits here for the routing table. After that, a request gets `NotLeader`, a
/// shard's batch waits in its leader, and a publish to a non-replicated queue is refused. The node
/// also hands its shards over.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct DeferredMessages {
    /// The messages in arrival order, each with its deadline.
    messages: Vec<(Instant, WorkerMessage)>,
    /// The senders of those messages: a session, or `None` for a node-wide message.
    senders: BTreeSet<(NodeId, Option<SessionId>)>,
}

impl DeferredMessages {
    fn blocks(&self, (node, session): (NodeId, Option<SessionId>)) -> bool {
        let first = self.senders.range((node, None)..).next();
        first.is_some_and(|(other, first)| *other == node && (first.is_none() || session.is_none()))
            || self.senders.contains(&(node, session))
    }
}

impl Worker {
    /// Handles a message now, or defers it.
    pub(super) fn handle_or_defer(&mut self, message: WorkerMessage) {
        self.handle_or_defer_until(
            self.handles.cluster.local.started + self.now.monotonic + CATCH_UP_TIMEOUT,
            message,
        );
    }

    /// Retries the deferred messages after the table caught up or a deadline passed.
    pub(super) fn retry_deferred(&mut self) {
        for (until, message) in std::mem::take(&mut self.deferred).messages {
            self.handle_or_defer_until(until, message);
        }
    }

    fn handle_or_defer_until(&mut self, mut until: Instant, message: WorkerMessage) {
        let (sender, queue) = if let WorkerMessage::Session(call) = &message {
            (
                (call.session().node, Some(call.session())),
                call.newest_queue(),
            )
        } else if let WorkerMessage::Shared(shared) = &message {
            ((shared.session.node, Some(shared.session)), shared.queue())
        } else if let WorkerMessage::PeerGone(node, _)
        | WorkerMessage::PeerSilent(node)
        | WorkerMessage::PeerResubscribed(node)
        | WorkerMessage::Shard(_, ShardMessage::Reattached { node, .. }) = &message
        {
            ((*node, None), None)
        } else {
            return self.handle(message);
        };
        if !self.deferred.blocks(sender) {
            let index = queue.map_or(0, |queue| queue.created_at());
            if index <= self.now.table_index {
                return self.handle(message);
            }
            // The time of a large entry is no lag.
            if self
                .handles
                .cluster
                .metadata()
                .table()
                .is_applying_large_entry()
            {
                until = Instant::now() + CATCH_UP_TIMEOUT;
            }
            if Instant::now() >= until {
                if self.handles.cluster.standing.record_overdue(index) {
                    self.handles.leadership.table_lags();
                }
                return self.handle(message);
            }
            if self.deferred.messages.is_empty() {
                self.wake_when_applied(index, until);
            }
        }
        self.deferred.senders.insert(sender);
        self.deferred.messages.push((until, message));
    }

    fn wake_when_applied(&self, index: u64, until: Instant) {
        let (handles, worker) = (self.handles.clone(), self.index);
        tasks::spawn(async move {
            handles
                .cluster
                .metadata()
                .wait_applied(index, until - Instant::now())
                .await;
            if handles.cluster.metadata().table().version() < index {
                // A stopped metadata group returns immediately, so wait out the deadline here.
                tokio::time::sleep_until(until).await;
            }
            // Workers live as long as the node.
            let _ = handles.workers.send(worker, WorkerMessage::CaughtUp);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deferred_session_blocks_itself_and_node_message_blocks_whole_node() {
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
        let mut deferred = DeferredMessages::default();
        deferred.senders.insert(session(2, 2));
        assert_eq!(
            all.map(|s| deferred.blocks(s)),
            [false, true, true, false, false, false]
        );
        deferred.senders.insert(node(2));
        assert_eq!(
            all.map(|s| deferred.blocks(s)),
            [true, true, true, false, false, false]
        );
    }
}
