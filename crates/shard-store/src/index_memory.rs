//! Keeps the memory of a replica's indexes within bounds, and classifies it for the memory alarm.
//!
//! A message that arrives alone takes an extent in each of its queues while it is in the log, which
//! is several times its size there. Stored messages share extents. The log is therefore also
//! reclaimed by its number of extents, on leaders and followers alike.
//!
//! Cost: the indexes are measured after each tick and job, and after changes that amount to a
//! quarter of the work of measuring.

use crate::{ShardLogLimits, ShardReplica};
use std::collections::BTreeMap;
use warren_model::QueueId;
use warren_queue::MemoryUse;
use warren_queue::index::IndexUsage;

/// A move waits for this many extents per queue, because each queue has a fixed cost in a chunk.
const EXTENTS_PER_QUEUE_MIN: u64 = 8;
/// The limit on extents is divided by this while memory is scarce.
const SCARCE_DIVISOR: u64 = 8;
/// A checkpoint follows this many moves. A restart replays the entries since the last one faster than
/// their messages can move again.
const MOVES_PER_CHECKPOINT: u64 = 4;
/// Extents beyond this multiple of the limit show that moves do not keep up with publishers.
const LAG_FACTOR: u64 = 2;
/// The backlog memory that does not count towards the alarm. A measurement lags behind the queues, and
/// short ones must not hold an alarm meanwhile.
const BACKLOG_BYTES_TOLERATED: u64 = 256 << 10;
/// The catalog's memory for one queue in one chunk.
const SECTION_BYTES: u64 = 100;
const CHANGES_MIN: u64 = 16;

/// The last measurement of a replica's indexes.
#[derive(Debug, Default)]
pub struct IndexMemory {
    usage: IndexUsage,
    /// The changes that may still be applied before the next measurement.
    changes_left: u64,
}

impl IndexMemory {
    pub(crate) fn record_changes(&mut self, changes: u64) {
        self.changes_left = self.changes_left.saturating_sub(changes);
    }

    /// Makes the next review measure again.
    pub fn invalidate(&mut self) {
        self.changes_left = 0;
    }

    /// Returns the measured memory. Publishers wait only for the part that no move will release soon.
    pub fn memory(&self) -> MemoryUse {
        let usage = &self.usage;
        let log_bytes_max = IndexUsage::bytes_of(LAG_FACTOR * self.extents_per_move());
        let required = usage.log_bytes.saturating_sub(log_bytes_max)
            + usage.backlog_bytes.saturating_sub(BACKLOG_BYTES_TOLERATED);
        MemoryUse {
            required,
            reclaimable: usage.log_bytes + usage.backlog_bytes - required,
        }
    }

    /// Returns the number of extents that starts a move under the default limits.
    pub(crate) fn extents_per_move(&self) -> u64 {
        self.extents_max(ShardLogLimits::default().log_extents_max())
    }

    fn extents_max(&self, limit: u64) -> u64 {
        limit.max(self.usage.log_queues * EXTENTS_PER_QUEUE_MIN)
    }
}

impl ShardReplica {
    /// Measures the indexes if that is due, and plans to move all messages out of the log if they
    /// have too many extents. Returns whether it did the latter.
    pub fn review_indexes(&mut self, limits: ShardLogLimits, is_scarce: bool) -> bool {
        if self.index_memory.changes_left == 0 {
            self.measure_indexes();
        }
        let limit = limits.log_extents_max() / if is_scarce { SCARCE_DIVISOR } else { 1 };
        let is_due = self.index_memory.usage.log_extents > self.index_memory.extents_max(limit)
            && !self.store.plan.has_moves();
        if is_due {
            // A move that fails is not planned again before the next measurement.
            self.index_memory.usage.log_extents = 0;
            self.plan_moves(self.state.applied(), limits);
            self.bytes_since_checkpoint += limits.checkpoint_bytes / MOVES_PER_CHECKPOINT;
        }
        is_due
    }

    /// Calls `add` with each queue that has messages, the memory of its index, and its bytes. Returns
    /// its work, in units of one idle queue.
    pub fn measure_queues(&self, mut add: impl FnMut(QueueId, u64, u64)) -> u64 {
        let (mut sections, mut steps) = (BTreeMap::<QueueId, u64>::new(), 0);
        for summary in self.store.catalog.read().summaries() {
            for section in &summary.sections {
                *sections.entry(section.queue).or_default() += 1;
            }
            steps += summary.sections.len() as u64 / 4;
        }
        for (id, index) in self.state.queues() {
            let usage = IndexUsage::of(index);
            let sections = sections.get(&id).filter(|_| index.stream().is_none());
            let catalog = sections.map_or(0, |count| count * SECTION_BYTES);
            if index.bytes() > 0 {
                add(
                    id,
                    usage.backlog_bytes + usage.log_bytes + catalog,
                    index.bytes(),
                );
            }
            steps += 1 + usage.steps / 32;
        }
        steps
    }

    fn measure_indexes(&mut self) {
        let mut usage = self.state.index_usage();
        for summary in self.store.catalog.read().summaries() {
            let first = summary.sections.first();
            if first.is_some_and(|section| self.state.stream(section.queue).is_none()) {
                usage.backlog_bytes += summary.sections.len() as u64 * SECTION_BYTES;
            }
            usage.steps += 1;
        }
        self.index_memory = IndexMemory {
            usage,
            changes_left: CHANGES_MIN.max(usage.steps / 4),
        };
    }
}
