//! Notifies a session when a queue that it sends to is deleted.
//!
//! The notice comes from the node's own routing table, so it needs no queue leader.

use super::SessionHost;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use warren_model::{QueueId, SessionId};
use warren_node_core::cluster::inbox::InboxMessage;
use warren_node_core::cluster::messaging::Messenger;
use warren_session_host::QueueSession;

/// A session's entry in [`Messenger::queue_watchers`].
pub(super) struct QueueWatch {
    messenger: Arc<Messenger>,
    key: (QueueId, SessionId),
    users: usize,
}

impl Drop for QueueWatch {
    fn drop(&mut self) {
        self.messenger.queue_watchers.write().remove(&self.key);
    }
}

impl SessionHost {
    pub(super) fn add_watch(&mut self, queue: QueueId) {
        if let Some(watch) = self.watches.get_mut(&queue) {
            watch.users += 1;
            return;
        }
        let (messenger, key) = (self.handles.messenger.clone(), (queue, self.id));
        messenger.queue_watchers.write().insert(key);
        self.watches.insert(
            queue,
            QueueWatch {
                messenger,
                key,
                users: 1,
            },
        );
        self.notify_if_deleted(queue);
    }

    pub(super) fn remove_watch(&mut self, queue: QueueId) {
        if let Entry::Occupied(mut watch) = self.watches.entry(queue) {
            watch.get_mut().users -= 1;
            if watch.get().users == 0 {
                watch.remove();
            }
        }
    }

    /// Checks all watched queues after a snapshot, which reports no deletions.
    pub(super) fn review_watches(&self) {
        for queue in self.watches.keys() {
            self.notify_if_deleted(*queue);
        }
    }

    pub(super) fn queue_deleted(&mut self, session: &mut impl QueueSession, queue: QueueId) {
        if self.watches.remove(&queue).is_some() {
            session.handle_queue_deleted(queue, self);
        }
    }

    fn notify_if_deleted(&self, queue: QueueId) {
        let table = self.handles.cluster.metadata().table().read();
        if table.queue_by_id(queue).is_none() {
            // The connection owns the receiver, so this cannot fail.
            let _ = self.inbox.send(InboxMessage::QueueDeleted(queue));
        }
    }
}
