//! The queues that shovels had before an edit of their source's exchange or key.
//!
//! Messages arrive in such a queue until it is unbound, so it can have some even if the edit found no
//! backlog. The shovel forwards them before it consumes its new queue. Every node keeps the list in
//! memory, because the shovel may move.

use super::upstream_queues::deletion;
use crate::client::{Connection, short};
use crate::plan::LinkId;
use crate::status::Failure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_client::CHANNEL;
use warren_protocol::{QueueDelete, QueueUnbind};

/// Maximum number of queues per shovel.
const QUEUES_MAX: usize = 16;

/// The former queues of each shovel, oldest first.
#[derive(Clone, Default)]
pub(crate) struct FormerQueues(Arc<Mutex<BTreeMap<LinkId, Vec<FormerQueue>>>>);

/// A queue with its only binding.
#[derive(Clone)]
pub(super) struct FormerQueue {
    pub(super) name: String,
    pub(super) exchange: String,
    pub(super) key: String,
}

impl FormerQueues {
    pub(super) fn add(&self, id: &LinkId, queue: FormerQueue) {
        let mut all = self.0.lock();
        let queues = all.entry(id.clone()).or_default();
        if queues.len() == QUEUES_MAX {
            queues.remove(0);
        }
        queues.push(queue);
    }

    pub(super) fn oldest(&self, id: &LinkId) -> Option<FormerQueue> {
        self.0.lock().get(id)?.first().cloned()
    }

    pub(super) fn forget(&self, id: &LinkId, name: &str) {
        if let Some(queues) = self.0.lock().get_mut(id) {
            queues.retain(|queue| queue.name != name);
        }
    }

    pub(super) fn retain_shovels(&self, exists: impl Fn(&LinkId) -> bool) {
        self.0
            .lock()
            .retain(|id, queues| !queues.is_empty() && exists(id));
    }
}

impl FormerQueue {
    /// Unbinds the queue, and deletes it if it is unused and empty. Returns whether it remains.
    pub(super) async fn retire(&self, source: &mut Connection) -> Result<bool, Failure> {
        let queue = short(&self.name);
        // The AMQP 1.0 adapter has no request to unbind.
        if !source.is_amqp10() {
            let unbind = QueueUnbind {
                queue,
                exchange: short(&self.exchange),
                routing_key: short(&self.key),
                ..QueueUnbind::default()
            };
            source.call(CHANNEL, unbind).await?;
        }
        let Some(counts) = source.queue_counts(queue).await? else {
            return Ok(false);
        };
        if counts.ready > 0 || counts.consumers > 0 {
            return Ok(true);
        }
        let delete = QueueDelete {
            // RabbitMQ refuses the condition for a quorum queue.
            if_empty: source.is_warren(),
            ..deletion(queue)
        };
        source.call(CHANNEL, delete).await.map(|_| false)
    }
}
