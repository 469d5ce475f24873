//! Limits the memory of the messages that links have received but not yet forwarded.
//!
//! A link below [`LINK_BYTES_MIN`] may always read. Any other link is waiting for its own
//! destination, whose confirms wake it, so no link has to wake another.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const LINK_BYTES_MIN: usize = 128 * 1024;
pub(super) const LINK_BYTES_MAX: usize = 16 << 20;
/// The limit for all links of a node, apart from their minimums.
pub(super) const NODE_BYTES_MAX: usize = 256 << 20;

/// One link's part of the node's total. Dropping it releases that part.
pub(super) struct HeldBytes {
    link: usize,
    node: Arc<AtomicUsize>,
}

impl HeldBytes {
    pub(super) fn new(node: Arc<AtomicUsize>) -> Self {
        Self { link: 0, node }
    }

    pub(super) fn add(&mut self, bytes: usize) {
        self.link += bytes;
        self.node.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.link -= bytes;
        self.node.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Returns whether the link may read more deliveries.
    pub(super) fn has_room(&self) -> bool {
        self.link < LINK_BYTES_MIN
            || (self.link < LINK_BYTES_MAX && self.node.load(Ordering::Relaxed) < NODE_BYTES_MAX)
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        self.node.fetch_sub(self.link, Ordering::Relaxed);
    }
}
