//! Measures a queue's memory use, and releases memory when the node is short of it.

use super::Chunk;
use crate::queue::Queue;
use std::ops::{Add, Sub};
use std::sync::Arc;

/// The approximate cost of an unacked message, in the queue and in its consumer's session.
const UNACKED_BYTES: u64 = 96;
/// The approximate cost of an entry in one of the queue's ordered sets, including node slack.
pub(in crate::queue) const ENTRY_BYTES: u64 = 32;
/// The number of chunks from which a queue's part of its shared blocks is estimated.
const SAMPLED_CHUNKS: usize = 16;

/// Memory in use, divided by whether the broker can release it without losing messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUse {
    /// Bytes that are released only when messages leave their queues.
    pub required: u64,
    /// Bytes of cached records, skipped messages and dead letters in flight, which a lower
    /// [`CacheLimit`] reduces.
    pub reclaimable: u64,
}

impl Add for MemoryUse {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            required: self.required + other.required,
            reclaimable: self.reclaimable + other.reclaimable,
        }
    }
}

impl Sub for MemoryUse {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            required: self.required - other.required,
            reclaimable: self.reclaimable - other.reclaimable,
        }
    }
}

impl MemoryUse {
    /// Classifies the memory of records. It is reclaimable if they can be read back from disk.
    pub(crate) fn of_records(bytes: u64, is_on_disk: bool) -> Self {
        let reclaimable = if is_on_disk { bytes } else { 0 };
        Self {
            required: bytes - reclaimable,
            reclaimable,
        }
    }
}

/// The record bytes that each queue may cache for its consumers. The limit also
/// scales a queue's read-ahead, its window of dead letters in flight, and the number of messages that it
/// skips for their groups.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheLimit(u64);

impl CacheLimit {
    /// The limit while memory is plentiful.
    pub const MAX: Self = Self(8 << 20);
    /// The lowest limit.
    pub const MIN: Self = Self(32 << 10);

    /// Returns the next lower limit, down to [`Self::MIN`].
    #[must_use]
    pub fn lowered(self) -> Self {
        Self((self.0 / 4).max(Self::MIN.0))
    }

    /// Returns the next higher limit, up to [`Self::MAX`].
    #[must_use]
    pub fn raised(self) -> Self {
        Self((self.0 * 4).min(Self::MAX.0))
    }

    /// Returns the limit in bytes.
    #[inline]
    pub fn bytes(self) -> u64 {
        self.0
    }
}

impl Default for CacheLimit {
    fn default() -> Self {
        Self::MAX
    }
}

impl Queue {
    /// Returns the queue's memory use, without its keys and the blocks that it shares with other
    /// queues.
    pub(crate) fn memory(&self) -> MemoryUse {
        // A delayed message is in the timer set and has a delivery state.
        let entries = 2 * self.delayed.len() as u64
            + self.ready.set_entries()
            + self.expiry.deadline_count().min(self.ready.len());
        let bookkeeping = MemoryUse {
            required: self.unacked * UNACKED_BYTES
                + entries * ENTRY_BYTES
                + self.annotations.bytes()
                + self.early_bytes()
                + self.spans.as_ref().map_or(0, |spans| spans.memory_bytes())
                + self.pages.as_ref().map_or(0, |pages| pages.memory_bytes())
                + self
                    .keyed
                    .as_ref()
                    .map_or(0, |keyed| keyed.deferred_bytes()),
            reclaimable: 0,
        };
        let groups = self.groups.as_ref().map(|groups| groups.memory());
        let dead_letters = self.dead_letters.as_ref().map(|dead| dead.memory());
        bookkeeping
            + dead_letters.unwrap_or_default()
            + groups.unwrap_or_default()
            + self.record_memory()
    }

    /// Estimates the queue's part of the blocks that it shares with other queues, from a sample of them.
    pub(crate) fn part_of_shared_blocks(&self) -> u64 {
        let (chunks, shared) = (&self.records.chunks, self.records.allocated.shared);
        if shared == 0 {
            return 0;
        }
        let sharers = |chunk: &Chunk| Some(Arc::strong_count(chunk.shared.as_ref()?) as u64);
        let sample = chunks.iter().step_by(chunks.len() / SAMPLED_CHUNKS + 1);
        let (parts, count) = (sample.filter_map(sharers))
            .fold((0_u64, 0), |(sum, count), sharers| {
                (sum + shared / sharers, count + 1)
            });
        let of_first = || shared / chunks.iter().find_map(sharers).unwrap_or(1);
        parts.checked_div(count).unwrap_or_else(of_first)
    }

    fn record_memory(&self) -> MemoryUse {
        let cached = self.records.window_bytes();
        let rest = self.records.footprint() - cached;
        MemoryUse::of_records(cached, true) + MemoryUse::of_records(rest, self.replicated.is_some())
    }

    pub(crate) fn set_cache_limit(&mut self, limit: CacheLimit) {
        self.cache_limit = limit;
    }

    /// Evicts cached records if they exceed the limit, and releases mostly unused blocks.
    pub(crate) fn reclaim_memory(&mut self) {
        let cached = match self.replicated {
            Some(_) => self.records.pinned_bytes(),
            None => self.records.window_bytes(),
        };
        // Records that were just read have not been used yet, and would be read again at once.
        if !self.is_fresh() && cached > self.cache_limit.bytes() {
            self.cache_oldest();
            self.evict_cache();
        }
        self.records.compact_if_worthwhile();
    }
}
