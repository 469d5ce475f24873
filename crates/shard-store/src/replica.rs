//! A worker's local replica of a shard: the replicated state, plus bookkeeping about which messages
//! are in the log and which are in the state store.

use crate::checksums::ChecksumHistory;
use crate::snapshot::incoming::IncomingSnapshot;
use crate::snapshot::pins::SnapshotPins;
use crate::{IndexMemory, ShardStore};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use warren_queue::shard::ShardState;

/// Overhead per entry for its framing and the indexes that refer to it, so that a log of small
/// entries is measured by its real cost.
const ENTRY_OVERHEAD: u32 = 256;
/// The log size limit divided by this is cached in memory, for queues that lag slightly.
const RECENT_DIVISOR: u64 = 16;
const RECENT_BYTES_MAX: u64 = 4 << 20;
/// The memory of a cached entry beyond its payload.
const RECENT_OVERHEAD: usize = 96;

/// The local replica of a shard.
#[derive(Debug, Default)]
pub struct ShardReplica {
    /// The queue indexes, which applied entries update.
    pub state: ShardState,
    /// The cached payloads of the newest entries.
    pub recent: RecentEntries,
    /// The memory accounting of the indexes.
    pub index_memory: IndexMemory,
    /// The checksums for comparison with other replicas.
    pub checksums: ChecksumHistory,
    /// Bytes of entries applied since the last checkpoint.
    pub(crate) bytes_since_checkpoint: u64,
    /// Index and size of each retained log entry applied since startup, oldest first.
    pub log: VecDeque<(u64, u32)>,
    /// The total size of the entries in `log`.
    pub log_bytes: u64,
    /// The generation under which the state is stored. Installing a snapshot increments it.
    pub generation: u32,
    /// The messages that have left the log.
    pub store: ShardStore,
    /// The data that snapshots in transfer have yet to read.
    pub pins: SnapshotPins,
    /// The progress of a snapshot that is being received.
    pub incoming: IncomingSnapshot,
    /// How often the disk has had no room for a snapshot.
    pub refused_snapshots: u64,
    /// Since when, measured from the node's start, this leader's quorum has depended on a snapshot.
    pub lacks_quorum_since: Option<Duration>,
    /// Set when an entry failed to apply.
    pub failed: bool,
}

impl ShardReplica {
    /// Updates the cache and the size accounting for an applied entry.
    pub fn record_applied(&mut self, index: u64, payload: &Bytes, log_bytes_max: u64) {
        debug_assert!(
            self.log.back().is_none_or(|(last, _)| last + 1 == index),
            "entry {index} is applied out of order"
        );
        let recent_bytes_max = RECENT_BYTES_MAX.min(log_bytes_max / RECENT_DIVISOR);
        self.recent.push(index, payload, recent_bytes_max as usize);
        let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        // Only a checkpoint frees removed messages, so count their size too, however small the
        // entries that remove them.
        self.bytes_since_checkpoint += u64::from(bytes) + self.state.take_removed_bytes();
        self.index_memory.record_changes(self.state.take_changes());
        let bytes = bytes.saturating_add(ENTRY_OVERHEAD);
        self.log_bytes += u64::from(bytes);
        self.log.push_back((index, bytes));
    }

    /// Stops accounting for the entries up to `through`, which are about to be purged.
    pub(crate) fn forget_entries(&mut self, through: u64) {
        let count = self.log.partition_point(|(index, _)| *index <= through);
        for (_, bytes) in self.log.drain(..count) {
            self.log_bytes -= u64::from(bytes);
        }
        debug_assert_eq!(self.log.is_empty(), self.log_bytes == 0);
    }

    /// Returns an entry's size, unless it was applied before the last startup.
    pub fn entry_bytes(&self, index: u64) -> Option<u64> {
        let at = index.checked_sub(self.log.front()?.0)?;
        self.log
            .get(at as usize)
            .map(|(_, bytes)| u64::from(*bytes))
    }

    /// Returns the total size of the entries from `first` on that were applied since startup.
    pub fn log_bytes_from(&self, first: u64) -> u64 {
        let entries = self
            .log
            .iter()
            .rev()
            .take_while(|(index, _)| *index >= first);
        entries.map(|(_, bytes)| u64::from(*bytes)).sum()
    }

    /// Returns the size of the log from its oldest live message on, or `u64::MAX` if that message
    /// predates the last startup.
    pub(crate) fn needed_log_bytes(&self) -> u64 {
        match self.state.oldest_entry() {
            None => 0,
            Some(oldest) if self.entry_bytes(oldest).is_none() => u64::MAX,
            Some(oldest) => self.log_bytes_from(oldest),
        }
    }

    /// Returns the entry at which the total size of the entries from `first` reaches `left` bytes.
    pub(crate) fn entry_after_bytes(&self, first: u64, mut left: u64) -> Option<u64> {
        for &(index, bytes) in self.log.iter().skip_while(|(index, _)| *index < first) {
            left = left.saturating_sub(u64::from(bytes));
            if left == 0 {
                return Some(index);
            }
        }
        None
    }
}

/// An in-memory cache of the payloads of the newest entries.
#[derive(Debug, Default)]
pub struct RecentEntries {
    entries: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

impl RecentEntries {
    pub fn push(&mut self, index: u64, payload: &Bytes, bytes_max: usize) {
        self.bytes += payload.len();
        self.entries.push_back((index, payload.clone()));
        self.shrink_to(bytes_max);
    }

    /// Returns the memory that the cache takes.
    pub fn memory_bytes(&self) -> u64 {
        (self.bytes + self.entries.len() * RECENT_OVERHEAD) as u64
    }

    /// Evicts the oldest entries until the payloads take at most `bytes_max`.
    pub fn shrink_to(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.entries.pop_front()
        {
            self.bytes -= oldest.len();
        }
        debug_assert!(!self.entries.is_empty() || self.bytes == 0);
    }

    pub fn get(&self, index: u64) -> Option<&Bytes> {
        let at = self.entries.partition_point(|(i, _)| *i < index);
        self.entries
            .get(at)
            .filter(|(i, _)| *i == index)
            .map(|(_, payload)| payload)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_entries_evict_oldest_beyond_limit() {
        let mut recent = RecentEntries::default();
        let payload = Bytes::from(vec![0; 1 << 20]);
        for index in [3, 4, 7, 8, 9, 10] {
            recent.push(index, &payload, 4 << 20);
        }
        assert_eq!(recent.get(4), None);
        assert_eq!(recent.get(6), None);
        assert!(recent.get(7).is_some() && recent.get(10).is_some());
        assert_eq!(recent.bytes, 4 << 20);
    }
}
