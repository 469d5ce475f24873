//! Declares of exclusive queues whose owner may be lost with its node.
//!
//! A client whose node dies is at another one within milliseconds, and declares its exclusive
//! queues again. They are its old connection's until that node is marked down, and many clients
//! give up at a 405. So the refusal waits until the owner's node gives a sign of life.

use super::Client;
use crate::node::Node;
use crate::sessions::connection::Inbox;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use warren_model::{NodeId, QueueId};
use warren_session::Reply;

/// Longer than it takes to mark a silent node down, with an election before.
const PATIENCE: Duration = Duration::from_secs(6);
const PAUSE: Duration = Duration::from_millis(20);

impl Client {
    /// The queue of this name and its owner's node, if it is exclusive to a connection elsewhere.
    pub(super) fn foreign_lock(&self, name: &str) -> Option<(QueueId, NodeId)> {
        let table = self.node.metadata().table().read();
        let queue = table.queue(&self.vhost, name)?;
        let owner = queue.exclusive?.node;
        (owner != self.node.id()).then_some((queue.id, owner))
    }

    /// Answers once it is known whether the queue of this name stays locked.
    pub(super) fn await_lock(&self, channel: u16, id: u64, name: &str) {
        let (node, inbox, lock) = (
            self.node.clone(),
            self.inbox.clone(),
            self.foreign_lock(name),
        );
        tokio::spawn(async move {
            if let Some((queue, owner)) = lock {
                // At the deadline the table decides as it is.
                let _ = timeout(PATIENCE, gone_or_alive(&node, queue, owner)).await;
            }
            let reply = Reply::Done;
            let _ = inbox.send(Inbox::Reply { channel, id, reply });
        });
    }
}

async fn gone_or_alive(node: &Node, queue: QueueId, owner: NodeId) {
    let heard = || node.transport()?.heard(owner);
    // Datagrams that were on their way are no sign of life.
    sleep(PAUSE).await;
    let mut before = heard();
    while node.metadata().table().read().queue_by_id(queue).is_some() {
        sleep(PAUSE).await;
        match (before, heard()) {
            (Some(before), Some(now)) if now > before => return,
            (Some(before), Some(now)) if now == before => {}
            // Another link may be that of a new process, which deletes its old queues.
            _ => before = None,
        }
    }
}
