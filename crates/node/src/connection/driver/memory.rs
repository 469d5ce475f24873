//! Counts a connection's memory, and decides when the connection releases its spare buffers.
//!
//! Buffers and caches grow with a burst. A connection keeps them only while it transfers at least
//! their size per second, so rebuilding them costs no more than its traffic does. An idle connection
//! has no timer and keeps almost nothing.

use crate::alarms::Alarms;
use crate::alarms::charge::MemoryCharge;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_queue::MemoryUse;

const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Buffers up to this size are never released.
const BUFFER_BYTES_TOLERATED: u64 = 64 << 10;
/// While memory is scarce, a connection whose publishes are blocked reads no further than this.
const BLOCKED_INPUT_BYTES_MAX: usize = 64 << 10;

/// The memory of one connection.
pub(crate) struct ConnectionMemory {
    alarms: Arc<Alarms>,
    charge: MemoryCharge,
    /// The time of the next review, and the bytes that had been transferred when it was scheduled.
    review: Option<(Instant, u64)>,
}

impl ConnectionMemory {
    pub(crate) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            charge: MemoryCharge::new(alarms.clone()),
            alarms,
            review: None,
        }
    }

    /// Replaces the connection's memory use.
    pub(crate) fn report(&mut self, memory: MemoryUse) {
        self.charge.set(memory);
    }

    /// Returns when [`Self::should_release`] must next be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.review.map(|(at, _)| at)
    }

    /// Returns whether the connection must release its buffers, which take `bytes`. `transferred` is
    /// its total traffic.
    pub(crate) fn should_release(&mut self, now: Instant, bytes: u64, transferred: u64) -> bool {
        if let Some((_, before)) = self.review.take_if(|(at, _)| *at <= now)
            && (transferred - before < bytes || self.alarms.is_memory_scarce())
        {
            return true;
        }
        if bytes > BUFFER_BYTES_TOLERATED {
            (self.review).get_or_insert((now + REVIEW_INTERVAL, transferred));
        }
        false
    }

    /// Returns the limit on unprocessed input, which is normally `input_max`. A blocked connection
    /// reads only to notice a disconnect, and nothing but the end of the block frees that input.
    pub(crate) fn input_max(&self, input_max: usize, is_blocked: bool) -> usize {
        if is_blocked && self.alarms.is_memory_scarce() {
            input_max.min(BLOCKED_INPUT_BYTES_MAX)
        } else {
            input_max
        }
    }
}
