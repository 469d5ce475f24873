//! The queues that shovels had before an edit of their source's exchange or key.
//!
//! Messages arrive in such a queue until it is unbound, so it can have some even if the edit found no
//! backlog. While its destination is the same, the shovel forwards them before it consumes its new
//! queue. Every node keeps the list in memory, because the shovel may move.

use super::upstream_queues::deletion;
use crate::client::{Connection, short};
use crate::definition::shovel::{Shovel, Source};
use crate::plan::LinkId;
use crate::plan::shovel_queue::inherits_queue;
use crate::status::Failure;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_amqp091::{QueueDelete, QueueUnbind};
use warren_amqp091_client::CHANNEL;

/// Maximum number of queues per shovel.
const QUEUES_MAX: usize = 16;

/// The former queues of each shovel, oldest first.
#[derive(Clone, Default)]
pub(crate) struct FormerQueues(Arc<Mutex<BTreeMap<LinkId, Vec<FormerQueue>>>>);

/// A queue, and the definition that it has served.
#[derive(Clone)]
pub(super) struct FormerQueue {
    pub(super) name: String,
    pub(super) shovel: Arc<Shovel>,
}

/// The state of a queue after [`FormerQueue::retire`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Remains {
    Nothing,
    Messages,
    /// No message is ready, but a consumer may requeue some.
    Consumers,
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

    /// Returns the queues whose messages `shovel` may forward.
    pub(super) fn inherited_by(&self, id: &LinkId, shovel: &Shovel) -> Vec<FormerQueue> {
        let mut queues = self.0.lock().get(id).cloned().unwrap_or_default();
        queues.retain(|queue| inherits_queue(&queue.shovel, shovel));
        queues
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
    pub(super) async fn unbind(&self, source: &mut Connection) -> Result<(), Failure> {
        // The AMQP 1.0 adapter has no request to unbind.
        if let Source::Exchange { name, key } = &self.shovel.source
            && !source.is_amqp10()
        {
            let unbind = QueueUnbind {
                queue: short(&self.name),
                exchange: short(name),
                routing_key: short(key),
                ..QueueUnbind::default()
            };
            source.call(CHANNEL, unbind).await?;
        }
        Ok(())
    }

    /// Unbinds the queue, and deletes it if it is unused and empty.
    pub(super) async fn retire(&self, source: &mut Connection) -> Result<Remains, Failure> {
        self.unbind(source).await?;
        let queue = short(&self.name);
        match source.queue_counts(queue).await? {
            None => return Ok(Remains::Nothing),
            Some(counts) if counts.ready > 0 => return Ok(Remains::Messages),
            Some(counts) if counts.consumers > 0 => return Ok(Remains::Consumers),
            Some(_) => {}
        }
        let delete = QueueDelete {
            // RabbitMQ refuses the condition for a quorum queue.
            if_empty: source.is_warren(),
            ..deletion(queue)
        };
        source.call(CHANNEL, delete).await.map(|_| Remains::Nothing)
    }
}
