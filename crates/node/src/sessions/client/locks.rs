//! Declares of exclusive queues whose owner may be lost with its node.
//!
//! A client whose node dies is at another one within milliseconds, and declares its exclusive
//! queues again. They are its old connection's until that node is marked down, and many clients
//! give up at a 405. So the refusal waits until the owner's node gives a sign of life.

use super::Client;
use crate::node::Node;
use crate::sessions::connection::InboxMessage;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use warren_model::{NodeId, QueueId};
use warren_session::HostReply;

/// Longer than it takes to mark a silent node down, with an election before.
const LOCK_WAIT_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Client {
    /// The queue of this name and its owner's node, if it is exclusive to a connection elsewhere.
    pub(super) fn remote_lock(&self, name: &str) -> Option<(QueueId, NodeId)> {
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
            self.remote_lock(name),
        );
        tokio::spawn(async move {
            if let Some((queue, owner)) = lock {
                // At the deadline the table decides as it is.
                let _ = timeout(
                    LOCK_WAIT_TIMEOUT,
                    wait_until_deleted_or_owner_alive(&node, queue, owner),
                )
                .await;
            }
            let reply = HostReply::Done;
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }
}

async fn wait_until_deleted_or_owner_alive(node: &Node, queue: QueueId, owner: NodeId) {
    let received = || node.transport()?.datagrams_received(owner);
    // Datagrams that were on their way are no sign of life.
    sleep(POLL_INTERVAL).await;
    let mut before = received();
    while node.metadata().table().read().queue_by_id(queue).is_some() {
        sleep(POLL_INTERVAL).await;
        match (before, received()) {
            (Some(before), Some(now)) if now > before => return,
            (Some(before), Some(now)) if now == before => {}
            // Another link may be that of a new process, which deletes its old queues.
            _ => before = None,
        }
    }
}
