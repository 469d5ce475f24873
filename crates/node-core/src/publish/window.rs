//! A publisher's window, which bounds the memory of its publishes until they have outcomes.
//!
//! The window limits bytes and *items*, of which a message has one for each of its queues. With a
//! large fanout, the items take far more memory than the records. Both limits shrink while memory is
//! scarce. A large message passes any window, so the excess counts towards the memory alarm.
//!
//! A publisher to a saturated shard gets the small window too. Its messages then wait in its client,
//! where they take no memory and are not routed yet.
//!
//! Large messages to shards would fill the window with one or two per commit. They get a *wide* window,
//! whose additional bytes are excess too, for as long as the whole node has little of that.

use super::Publisher;
use super::batches::OutgoingBatch;
use std::sync::Arc;
use warren_memory::pools::{WIDE_WINDOW_BYTES, WIDE_WINDOW_ITEMS};
use warren_memory::{Owner, round_down};
use warren_routing::RouteTarget;

/// The maximum number of bytes without an outcome.
const BYTES_MAX: usize = 1 << 20;
/// The maximum number of items without an outcome. Only messages with several queues reach it.
const ITEMS_MAX: usize = 128 << 10;
/// Both limits are divided by this while memory is scarce.
const SCARCE_DIVISOR: usize = 16;
/// The memory of an item in its batch, in the copy that is sent, and in the list of tags.
const ITEM_BYTES: usize = 48;

impl Publisher {
    /// Returns whether the window has room. If not, the caller must stop taking messages from its
    /// source.
    pub fn has_room(&self) -> bool {
        let has_bytes = match self.is_congested {
            true => self.in_flight_bytes < BYTES_MAX / SCARCE_DIVISOR,
            false => self.in_flight_bytes < self.limit(BYTES_MAX) || self.has_room_in_wide_window(),
        };
        has_bytes && self.has_room_for_items()
    }

    fn has_room_in_wide_window(&self) -> bool {
        self.in_flight_bytes < WIDE_WINDOW_BYTES
            && self.unfinished_items < WIDE_WINDOW_ITEMS
            && !self.is_memory_scarce
            && !self.to_workers.has_in_flight()
            && self.handles.alarms.memory.allows_wide_windows()
    }

    /// Like [`Self::has_room`], for a caller that already holds the bytes of its next message.
    #[inline]
    pub fn has_room_for_items(&self) -> bool {
        self.unfinished_items < self.limit(ITEMS_MAX)
    }

    /// Returns the memory that only speeds up later publishes.
    pub fn spare_bytes(&self) -> usize {
        let batches: usize = self.outgoing.iter().map(OutgoingBatch::spare_bytes).sum();
        let route = self.route.queues.capacity() * size_of::<RouteTarget>();
        batches + self.cache.bytes() + self.hits.bytes() + spare_bytes(&self.outcomes) + route
    }

    /// Releases the memory of [`Self::spare_bytes`].
    pub fn release_spare_memory(&mut self) {
        for batch in &mut self.outgoing {
            batch.block.shrink_to_fit();
            batch.items.shrink_to_fit();
        }
        self.outcomes.shrink_to_fit();
        self.route.queues = Vec::new();
        self.forget_routes();
        self.report_memory();
    }

    /// Makes the publishes beyond the window count for a virtual host.
    pub fn assign_memory(&mut self, owner: &Arc<Owner>) {
        self.excess.assign(owner);
    }

    /// Updates the node's count, and adapts the window to the memory that the node has left.
    pub(super) fn report_memory(&mut self) {
        let bytes = self.in_flight_bytes + self.unfinished_items * ITEM_BYTES + self.spare_bytes();
        let excess = self.in_flight_bytes.saturating_sub(self.limit(BYTES_MAX));
        self.memory.set(round_down((bytes - excess) as u64));
        // The log entry is a second copy.
        self.excess.set(round_down(2 * excess as u64));
        if self.unfinished_items == 0 {
            self.metered.settle(0, 0);
        }
        self.is_memory_scarce = self.handles.alarms.memory.is_scarce();
    }

    /// Returns a limit on publishes in flight, which is lower while memory is scarce.
    #[inline]
    pub fn limit(&self, plentiful: usize) -> usize {
        if self.is_memory_scarce {
            plentiful / SCARCE_DIVISOR
        } else {
            plentiful
        }
    }
}

impl OutgoingBatch {
    fn spare_bytes(&self) -> usize {
        spare_bytes(&self.block) + spare_bytes(&self.items)
    }
}

fn spare_bytes<T>(buffer: &Vec<T>) -> usize {
    (buffer.capacity() - buffer.len()) * size_of::<T>()
}
