//! This node's standing while it has no lease and its peers route. The node's withdrawal task sets it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The status of a node that is behind its peers.
#[derive(Default)]
pub(crate) struct Standing {
    is_left_behind: AtomicBool,
    is_catching_up: AtomicBool,
}

impl Standing {
    pub(crate) fn set(&self, is_left_behind: bool, is_catching_up: bool) {
        self.is_left_behind.store(is_left_behind, Relaxed);
        self.is_catching_up.store(is_catching_up, Relaxed);
    }

    /// Whether the peers have routed without this node for several seconds.
    pub(crate) fn is_left_behind(&self) -> bool {
        self.is_left_behind.load(Relaxed)
    }

    /// Whether one of them has recently confirmed that this node is still up.
    pub(crate) fn is_catching_up(&self) -> bool {
        self.is_catching_up.load(Relaxed)
    }
}
