//! Counts a connection's memory, and decides when the connection releases its spare buffers.

use crate::alarms::Alarms;
use crate::alarms::buffers::{BufferCharge, Buffered};
use crate::alarms::charge::MemoryCharge;
use crate::alarms::spare::{BYTES_TOLERATED, SpareReview, SpareUse};
use std::sync::Arc;
use tokio::time::Instant;
use warren_queue::MemoryUse;

/// While memory is scarce, a connection whose publishes are blocked reads no further than this.
const BLOCKED_INPUT_BYTES_MAX: usize = 64 << 10;

/// The memory of one connection.
pub(crate) struct ConnectionMemory {
    alarms: Arc<Alarms>,
    charge: MemoryCharge,
    messages: BufferCharge,
    review: SpareReview,
}

impl ConnectionMemory {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            charge: MemoryCharge::new(alarms.clone()),
            messages: BufferCharge::new(alarms.clone()),
            alarms,
            review: SpareReview::default(),
        }
    }

    /// Replaces the connection's memory use: its messages, and the rest of its buffers.
    pub(crate) fn report(&mut self, messages: Buffered, reclaimable: u64) {
        self.messages.set(messages);
        self.charge.set(MemoryUse {
            required: 0,
            reclaimable,
        });
    }

    /// Returns when [`Self::should_release`] must next be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.review.deadline()
    }

    /// Returns whether the connection must release its buffers.
    pub(crate) fn should_release(&mut self, now: Instant, spare: SpareUse) -> bool {
        (self.review).should_release(now, spare, self.alarms.is_memory_scarce())
    }

    /// Frees a large, empty output buffer while memory is scarce, and returns whether it did. Before
    /// the next review, a backlog could pass through the buffers of all its consumers.
    pub(crate) fn release_drained(&self, out: &mut Vec<u8>) -> bool {
        let is_due = out.is_empty()
            && out.capacity() as u64 > BYTES_TOLERATED
            && self.alarms.is_memory_scarce();
        if is_due {
            *out = Vec::new();
        }
        is_due
    }

    /// Schedules another review, for buffers that were in use when they should have been released.
    pub(crate) fn review_later(&mut self, now: Instant, spare: SpareUse) {
        self.review.schedule(now, spare);
    }

    /// Returns the limit on unprocessed input, which is normally `input_max`. A blocked connection
    /// reads only to notice a disconnect, and nothing but the end of the block frees that input.
    pub(crate) fn input_max(&self, input_max: usize, is_blocked: bool) -> usize {
        if is_blocked && self.alarms.is_memory_scarce() && !self.messages.may_finish_publish() {
            input_max.min(BLOCKED_INPUT_BYTES_MAX)
        } else {
            input_max
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn drained_output_is_freed_only_while_memory_is_scarce() {
        let node = crate::testing::start().await;
        let mut memory = ConnectionMemory::new(node.alarms.clone());
        let mut out = Vec::with_capacity(1 << 20);
        assert!(!memory.release_drained(&mut out));

        memory.report(Buffered::default(), node.alarms.watermarks.memory_budget());
        assert!(!memory.release_drained(&mut vec![0; 1 << 20]));
        assert!(!memory.release_drained(&mut Vec::with_capacity(4096)));
        assert!(memory.release_drained(&mut out));
        assert_eq!(out.capacity(), 0);
    }
}
