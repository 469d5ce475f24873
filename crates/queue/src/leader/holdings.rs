//! Attributes a leader's memory to virtual hosts.
//!
//! Cost: a visit of every queue that the leader serves.

use super::QueueLeader;
use super::deletion::deleted::DELETED_QUEUE_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;

impl QueueLeader {
    /// Adds each virtual host's part of the [required memory](Self::memory) and of the keys to `held`.
    pub fn add_memory_holdings(&self, held: &mut BTreeMap<Arc<str>, u64>) {
        let mut add = |vhost: &Arc<str>, bytes: u64| {
            if bytes > 0 {
                *held.entry(vhost.clone()).or_default() += bytes;
            }
        };
        for closed in self.closed.values() {
            add(&closed.definition.vhost, closed.required_bytes);
        }
        let deleted = self.deleted_queues.values().map(|deleted| &deleted.served);
        for served in deleted.clone() {
            add(&served.definition.vhost, DELETED_QUEUE_BYTES);
        }
        for served in self.queues.values() {
            add(&served.definition.vhost, served.key_bytes);
        }
        for served in self.queues.values().chain(deleted) {
            // The records of a replicated queue are a cache.
            let shared = self
                .term
                .is_none()
                .then(|| served.queue.part_of_shared_blocks());
            add(
                &served.definition.vhost,
                served.memory.required + shared.unwrap_or(0),
            );
        }
    }
}
