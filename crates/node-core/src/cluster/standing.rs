//! How far this node is behind its peers. The node's withdrawal task and its workers record that.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// The status of a node that is behind its peers.
#[derive(Default)]
pub struct Standing {
    is_lagging: AtomicBool,
    is_withdrawn: AtomicBool,
    is_catching_up: AtomicBool,
    /// The highest metadata index for which a message's wait has timed out.
    overdue_index: AtomicU64,
}

impl Standing {
    /// Records whether the peers have routed for several seconds without this node, because it lags or
    /// because its disk hangs.
    pub fn set(&self, is_lagging: bool, is_withdrawn: bool, is_catching_up: bool) {
        self.is_lagging.store(is_lagging, Relaxed);
        self.is_withdrawn.store(is_withdrawn, Relaxed);
        self.is_catching_up.store(is_catching_up, Relaxed);
    }

    /// Records that a message's wait for the metadata `index` has timed out. Returns whether that is news.
    pub fn record_overdue(&self, index: u64) -> bool {
        self.overdue_index.fetch_max(index, Relaxed) < index
    }

    /// Whether the peers have routed without this node for several seconds.
    pub(crate) fn is_left_behind(&self) -> bool {
        self.is_lagging.load(Relaxed) || self.is_withdrawn.load(Relaxed)
    }

    /// Whether one of them has recently confirmed that this node is still up.
    pub fn is_catching_up(&self) -> bool {
        self.is_catching_up.load(Relaxed)
    }

    /// Whether a routing table that has applied `index` is known to lag.
    pub(crate) fn is_table_stale(&self, index: u64) -> bool {
        index < self.overdue_index.load(Relaxed) || self.is_lagging.load(Relaxed)
    }
}
