//! One request to a queue's leader, for a task that has no session.

use super::PublishHandles;
use crate::cluster::inbox::InboxMessage;
use crate::cluster::messaging::Messenger;
use crate::cluster::shard_watches::ShardWatches;
use crate::cluster::wire::{
    QueueRequest, QueueRequestKind, QueueResponse, ToQueueLeader, ToSession,
};
use tokio::sync::mpsc;
use warren_model::command::QueueLocation;
use warren_model::{QueueRef, SessionId};

/// Returns how often the queue's shard was recovered, which changes the meaning of its positions.
pub fn recoveries_of(handles: &PublishHandles, queue: QueueRef) -> u64 {
    match queue.location {
        QueueLocation::Shard(shard) => handles.messenger.recoveries(shard),
        QueueLocation::Node(..) => 0,
    }
}

/// A temporary session for one request, unregistered on drop.
struct RequestSession<'a>(&'a Messenger, SessionId);

impl Drop for RequestSession<'_> {
    fn drop(&mut self) {
        self.0.unregister_session(self.1);
    }
}

/// Sends a request to a queue's leader. Returns `None` if the response may have been lost.
pub async fn request_once(
    handles: &PublishHandles,
    queue: QueueRef,
    kind: QueueRequestKind,
    recoveries: u64,
) -> Option<QueueResponse> {
    let (sender, mut inbox) = mpsc::unbounded_channel();
    let session = RequestSession(
        &handles.messenger,
        handles.messenger.register_session(sender),
    );
    let mut watches = ShardWatches::new(handles.messenger.clone(), session.1);
    watches.add(queue.location);
    let leader = handles.cluster.worker_for_queue(queue)?;
    // A recovery is counted before its leader is announced, so this check must follow the lookup.
    if recoveries_of(handles, queue) != recoveries {
        return None;
    }
    let request = QueueRequest {
        session: session.1,
        id: 0,
        queue: queue.id,
        kind,
    };
    handles
        .messenger
        .send_to_worker(leader, ToQueueLeader::Request(request))
        .ok()?;
    loop {
        let message = inbox.recv().await?;
        if let InboxMessage::Queue(ToSession::Response { response, .. }) = message {
            return Some(response);
        }
        let is_queue_shard = |shard| queue.location == QueueLocation::Shard(shard);
        if matches!(&message, InboxMessage::LeaderAnnounced(token) if is_queue_shard(token.shard))
            || matches!(message, InboxMessage::NodeLost(lost) if lost == leader.node)
            || matches!(message, InboxMessage::Close(_))
        {
            return None;
        }
    }
}
