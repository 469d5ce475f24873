//! Lets the queue worker keep the keys of a leader's queues within the node's memory budget.

use super::{QueueLeader, StepContext};
use warren_model::QueueId;

impl QueueLeader {
    /// Returns the memory of the leader's copy of all keys at the end of the last iteration.
    pub fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    /// Returns each queue that has keys, with its virtual host and the memory of the leader's copy of them.
    pub fn key_sizes(&self) -> impl Iterator<Item = (QueueId, &str, u64)> {
        let sizes = self
            .queues
            .iter()
            .map(|(id, served)| (*id, &*served.definition.vhost, served.queue.key_bytes()));
        sizes.filter(|(_, _, bytes)| *bytes > 0)
    }

    /// Returns the number of a store's values and their record bytes, as its limits count them.
    pub fn store_size(&self, id: QueueId) -> Option<(u64, u64)> {
        self.queues.get(&id)?.queue.store_size()
    }

    /// Makes a queue forget keys until the leader's copy takes at most `bytes_max`, and returns
    /// their number. The replicas follow. One call forgets a bounded number.
    pub fn limit_keys(&mut self, id: QueueId, bytes_max: u64, step: &mut StepContext<'_>) -> u64 {
        let now_ms = step.now.wall_ms;
        self.with_queue(id, step, |served, _| {
            served.queue.limit_keys(bytes_max, now_ms)
        })
        .unwrap_or(0)
    }
}
