//! A shard as one of its replicas has it: the replicated state, and where its messages lie.

use super::stored_messages::StoredRanges;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use warren_model::QueueId;
use warren_queue::shard::ShardState;

/// An entry's cost beside its payload, in its frame and in the indexes that point to it: a log of
/// small entries is as long as it is costly.
const ENTRY_OVERHEAD: u32 = 256;
/// One part in so many of the longest log stays in memory, for queues that are a little behind.
const RECENT_DIVISOR: u64 = 16;
const RECENT_BYTES_MAX: u64 = 4 << 20;

/// A replica of a shard.
#[derive(Debug, Default)]
pub(crate) struct ShardReplica {
    pub(crate) state: ShardState,
    pub(crate) recent: RecentEntries,
    /// Bytes of entries applied since the state was last kept.
    pub(crate) bytes_since_checkpoint: u64,
    /// Sizes of the entries that are in the log since this node was started, oldest first.
    pub(crate) log: VecDeque<(u64, u32)>,
    pub(crate) log_bytes: u64,
    /// Which of the places in the store holds the state: a view that is installed takes the next one.
    pub(crate) generation: u32,
    /// Queues with messages in the store.
    pub(crate) stored: BTreeMap<QueueId, StoredRanges>,
    /// Bytes that its leader has read for nothing since messages were last moved for that.
    pub(crate) wasted_bytes: u64,
    /// Views that are being sent: while there is one, nothing that it may refer to goes.
    pub(crate) snapshot_pins: Vec<std::sync::Weak<()>>,
    /// Parts of another node's view lie in the next place in the store: that of this entry.
    pub(crate) staged: Option<u64>,
    /// An entry could not be applied.
    pub(crate) failed: bool,
}

impl ShardReplica {
    /// An entry of the log was applied.
    pub(crate) fn record_applied(&mut self, index: u64, payload: &Bytes, log_bytes_max: u64) {
        let recent_bytes_max = RECENT_BYTES_MAX.min(log_bytes_max / RECENT_DIVISOR);
        self.recent.push(index, payload, recent_bytes_max as usize);
        let bytes = u32::try_from(payload.len()).unwrap_or(u32::MAX);
        // Removed messages are freed by a checkpoint only, however small the entries that remove
        // them.
        self.bytes_since_checkpoint += u64::from(bytes) + self.state.take_removed_bytes();
        let bytes = bytes.saturating_add(ENTRY_OVERHEAD);
        self.log_bytes += u64::from(bytes);
        self.log.push_back((index, bytes));
    }

    /// Whether the staged view has become useless just now. Earlier entries do not make it so: a
    /// heartbeat may commit them while it comes, and the group stops if it cannot install it then.
    pub(crate) fn take_obsolete_snapshot(&mut self) -> bool {
        let applied = self.state.applied();
        self.staged.take_if(|index| *index <= applied).is_some()
    }

    /// Whether a view is being sent.
    pub(crate) fn is_sending_snapshot(&mut self) -> bool {
        self.snapshot_pins.retain(|pin| pin.strong_count() > 0);
        !self.snapshot_pins.is_empty()
    }
}

/// Payloads of the newest entries.
#[derive(Debug, Default)]
pub(crate) struct RecentEntries {
    entries: VecDeque<(u64, Bytes)>,
    bytes: usize,
}

impl RecentEntries {
    pub(crate) fn push(&mut self, index: u64, payload: &Bytes, bytes_max: usize) {
        self.bytes += payload.len();
        self.entries.push_back((index, payload.clone()));
        while self.bytes > bytes_max
            && let Some((_, oldest)) = self.entries.pop_front()
        {
            self.bytes -= oldest.len();
        }
    }

    pub(crate) fn get(&self, index: u64) -> Option<&Bytes> {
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
    fn staged_snapshot_survives_earlier_entries() {
        let mut replica = ShardReplica {
            staged: Some(3),
            ..ShardReplica::default()
        };
        let dropped = [1, 2, 3, 4].map(|index| {
            replica
                .state
                .apply(index, &Bytes::new(), &mut |_| ())
                .unwrap();
            replica.take_obsolete_snapshot()
        });
        assert_eq!(dropped, [false, false, true, false]);
    }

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
