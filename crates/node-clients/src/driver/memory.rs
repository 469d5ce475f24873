//! Counts a connection's memory, and decides when the connection releases its spare buffers.

use std::sync::Arc;
use tokio::time::Instant;
use warren_memory::{Charge, Owner, Pool, round_down};
use warren_node_core::alarms::Alarms;
use warren_node_core::reclaim::spare::{BYTES_TOLERATED, SpareReview, SpareUse};

/// While memory is scarce, a connection whose publishes are blocked reads no further than this.
const BLOCKED_INPUT_BYTES_MAX: usize = 64 << 10;

/// The memory of one connection.
pub struct ConnectionMemory {
    alarms: Arc<Alarms>,
    charge: Charge,
    unfinished: Charge,
    pub(super) review: SpareReview,
}

impl ConnectionMemory {
    pub fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            charge: alarms.memory.charge(Pool::Buffers),
            unfinished: alarms.memory.charge(Pool::Publishes),
            alarms,
            review: SpareReview::default(),
        }
    }

    /// Makes the incomplete publishes count for a virtual host.
    pub(super) fn assign(&mut self, owner: &Arc<Owner>) {
        self.unfinished.assign(owner);
    }

    /// Replaces the connection's memory use: its incomplete publishes, and the rest of its buffers.
    pub fn report(&mut self, unfinished: u64, reclaimable: u64) {
        self.unfinished.set(unfinished);
        self.charge.set(round_down(reclaimable));
    }

    /// Returns whether the connection must release its buffers.
    pub(crate) fn should_release(&mut self, now: Instant, spare: SpareUse) -> bool {
        self.review
            .should_release(now, spare, self.alarms.memory.is_scarce())
    }

    /// Frees a large, empty output buffer while memory is scarce, and returns whether it did. Before
    /// the next review, a backlog could pass through the buffers of all its consumers.
    pub fn release_drained(&self, out: &mut Vec<u8>) -> bool {
        let is_due = out.is_empty()
            && out.capacity() as u64 > BYTES_TOLERATED
            && self.alarms.memory.is_scarce();
        if is_due {
            *out = Vec::new();
        }
        is_due
    }

    /// Returns the limit on unprocessed input, which is normally `input_max`. A blocked connection
    /// reads only to notice a disconnect, and nothing but the end of the block frees that input.
    pub(crate) fn input_max(&self, input_max: usize, is_blocked: bool) -> usize {
        let may_finish = || {
            let owner = self
                .unfinished
                .owner()
                .filter(|_| self.unfinished.bytes() > 0);
            owner.is_some_and(|owner| self.alarms.lets_begun_publishes_finish(owner.name()))
        };
        if is_blocked && self.alarms.memory.is_scarce() && !may_finish() {
            input_max.min(BLOCKED_INPUT_BYTES_MAX)
        } else {
            input_max
        }
    }
}
