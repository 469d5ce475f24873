//! The node's totals for deduplication and last-value keys.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::Notify;
use warren_admission::KeyLimits;

/// Counts the evictions of keys on this node.
#[derive(Debug, Default)]
pub struct KeyCounters {
    evicted: AtomicU64,
    unretained: AtomicU64,
    /// The limits from the last time that the keys exceeded their budget.
    limits: Mutex<Arc<KeyLimits>>,
    /// Notified while the keys exceed their budget.
    pub over_budget: Notify,
}

impl KeyCounters {
    /// Returns the number of keys that this node's queue leaders have evicted for lack of memory.
    pub fn evicted(&self) -> u64 {
        self.evicted.load(Relaxed)
    }

    /// Returns the number of this node's QoS 0 publishes that were routed, but could not be retained.
    pub fn unretained(&self) -> u64 {
        self.unretained.load(Relaxed)
    }

    pub fn set_limits(&self, limits: Arc<KeyLimits>) {
        *self.limits.lock() = limits;
    }

    /// Returns whether the last excess of keys was due to other virtual hosts.
    pub fn is_spared(&self, vhost: &str) -> bool {
        let limits = self.limits.lock();
        !limits.is_empty() && !limits.contains_key(vhost)
    }

    pub fn count_unretained(&self) {
        self.unretained.fetch_add(1, Relaxed);
    }

    pub fn count_evicted(&self, keys: u64) {
        self.evicted.fetch_add(keys, Relaxed);
    }
}
