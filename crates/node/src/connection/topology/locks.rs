//! Handles declares of an exclusive queue whose owning connection may have died with its node.
//!
//! A client whose node dies reconnects to another node within milliseconds and redeclares its
//! exclusive queues. They belong to its old connection until the dead node is marked down, and many
//! clients treat the resulting 405 as fatal. The refusal is therefore delayed until the owner's
//! node shows a sign of life or the queue is deleted.

use super::cleanup::{mark_down_timeout, wait_for_cleanup};
use crate::cluster::Cluster;
use crate::cluster::inbox::InboxMessage;
use crate::connection::identity::ClientIdentity;
use crate::tasks;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use warren_host::HostReply;
use warren_model::command::Destination;
use warren_model::{NodeId, QueueId};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl ClientIdentity {
    /// Returns the queue's id and its owner's node if it is exclusive to a connection on another
    /// node.
    pub(super) fn remote_lock(&self, name: &str) -> Option<(QueueId, NodeId)> {
        let table = self.handles.cluster.metadata().table().read();
        let queue = table.queue(self.vhost(), name)?;
        let owner = queue.exclusive?.node;
        (owner != self.handles.cluster.id()).then_some((queue.id, owner))
    }

    /// Replies to the session once it is known whether the queue stays locked.
    pub(in crate::connection) fn await_lock(&self, channel: u16, id: u64, name: &str) {
        let (vhost, object) = (self.vhost().to_owned(), Destination::Queue(name.to_owned()));
        let (handles, inbox, lock) = (
            self.handles.clone(),
            self.inbox.clone(),
            self.remote_lock(name),
        );
        tasks::spawn(async move {
            if let Some((queue, owner)) = lock {
                let wait = wait_for_owner(&handles.cluster, queue, owner);
                // On timeout, the current routing table decides.
                if timeout(mark_down_timeout(&handles.cluster), wait)
                    .await
                    .is_ok()
                {
                    // A node that is shutting down is alive, but its queues are about to go.
                    wait_for_cleanup(&handles, &vhost, &object, true).await;
                }
            }
            let reply = HostReply::Done;
            let _ = inbox.send(InboxMessage::Reply { channel, id, reply });
        });
    }
}

/// Waits until the queue is deleted, or its owner's node shows a sign of life or is marked silent.
async fn wait_for_owner(cluster: &Cluster, queue: QueueId, owner: NodeId) {
    let received = || cluster.transport()?.datagrams_received(owner);
    // Wait first: datagrams that were already in flight do not prove that the node is alive.
    sleep(POLL_INTERVAL).await;
    let mut before = received();
    while cluster
        .metadata()
        .table()
        .read()
        .queue_by_id(queue)
        .is_some()
        && !cluster.is_in_grace_period(owner)
    {
        sleep(POLL_INTERVAL).await;
        match (before, received()) {
            (Some(before), Some(now)) if now > before => return,
            (Some(before), Some(now)) if now == before => {}
            // A different link may belong to a restarted process, which will delete its old queues.
            _ => before = None,
        }
    }
}
