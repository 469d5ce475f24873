//! The node's totals for deduplication and last-value keys.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Notify;

/// Counts the keys of all queues and replicas on this node.
#[derive(Debug, Default)]
pub struct KeyCounters {
    bytes: AtomicU64,
    evicted: AtomicU64,
    /// Notified while the keys exceed their budget.
    pub(crate) over_budget: Notify,
}

impl KeyCounters {
    /// Returns the memory that keys occupy.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    /// Returns the number of keys that this node's queue leaders have evicted for lack of memory.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    /// Records that a worker's keys changed from `before` to `after` bytes.
    pub(crate) fn account(&self, before: u64, after: u64) {
        self.bytes.fetch_add(after.wrapping_sub(before), Relaxed);
    }

    pub(crate) fn count_evicted(&self, keys: u64) {
        self.evicted.fetch_add(keys, Relaxed);
    }
}
