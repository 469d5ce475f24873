//! Messages that are stored under one key per queue and position, as the first releases
//! did. No message is moved there any more. They are deleted lazily after they leave their queue.
//! The crate's [terms](crate#terms) define runs.
//!
//! Cost: each live message prevents the deletion of at most [`SWEEP_FACTOR`] removed ones.

use crate::checkpoint::state_keys;
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::{QueueId, ShardId};
use warren_queue::index::{ExtentLocation, QueueIndex};
use warren_storage::Write;

/// Removed messages in an extent are deleted each time its live count shrinks by this factor.
const SWEEP_FACTOR: u64 = 4;
/// Shorter runs are deleted key by key, because every range deletion slows down later reads.
const RANGE_MIN: u64 = 64;

/// The positions of one queue at which the state store may hold messages.
#[derive(Debug, Default)]
pub(crate) struct StoredRanges {
    /// Sorted and disjoint.
    runs: Vec<Range<u64>>,
    /// The live count of each extent at its last sweep, keyed by the extent's first position.
    swept: BTreeMap<u64, u64>,
}

impl StoredRanges {
    /// Covers every position, because a previous process may have moved messages that no checkpoint
    /// records.
    pub(crate) fn unbounded() -> Self {
        let mut occupied = Self::default();
        occupied.add(0..u64::MAX);
        occupied
    }

    /// Records a run of stored messages. Runs must be added in ascending order.
    pub(crate) fn add(&mut self, run: Range<u64>) {
        match self.runs.last_mut() {
            Some(last) if last.end >= run.start => last.end = last.end.max(run.end),
            Some(_) | None => self.runs.push(run),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Removes and returns the ranges whose messages have left the queue and are due for deletion.
    /// `index` is `None` for a deleted queue. Messages from position `until` on are in chunks.
    pub(crate) fn take_deletable(
        &mut self,
        index: Option<&QueueIndex>,
        until: u64,
    ) -> Vec<Range<u64>> {
        let before = std::mem::take(self);
        let mut gone = Vec::new();
        for extent in index
            .into_iter()
            .flat_map(|index| index.extents_from(0))
            .take_while(|extent| extent.location == ExtentLocation::Stored)
            .take_while(|extent| extent.span().start < until)
        {
            let (span, live) = (extent.span(), u64::from(extent.live()));
            let live_at_last_sweep = before.swept.get(&extent.first).copied();
            let sweeps = live * SWEEP_FACTOR <= live_at_last_sweep.unwrap_or(span.end - span.start);
            if sweeps {
                let mut runs = Vec::new();
                extent.for_each_run(|run, _| runs.push(run));
                gone.extend(subtract(std::slice::from_ref(&span), &runs));
            }
            let swept = if sweeps {
                Some(live)
            } else {
                live_at_last_sweep
            };
            self.swept.extend(swept.map(|live| (extent.first, live)));
            self.add(span);
        }
        gone.extend(subtract(&before.runs, &self.runs));
        gone
    }
}

/// Returns the parts of `runs` that `others` do not cover. Both must be sorted.
fn subtract(runs: &[Range<u64>], others: &[Range<u64>]) -> Vec<Range<u64>> {
    let mut left = Vec::new();
    for run in runs {
        let later = &others[others.partition_point(|other| other.end <= run.start)..];
        let mut start = run.start;
        for other in later.iter().take_while(|other| other.start < run.end) {
            left.push(start..other.start);
            start = other.end;
        }
        left.push(start..run.end);
    }
    left.retain(|run| !run.is_empty());
    left
}

/// Appends the writes that delete a run of a queue's messages.
pub(crate) fn delete(
    (shard, generation, queue): (ShardId, u32, QueueId),
    run: Range<u64>,
    writes: &mut Vec<Write>,
) {
    let key = |position| state_keys::message_key(shard, generation, queue, position).into();
    if run.end - run.start < RANGE_MIN {
        writes.extend(run.map(|position| Write::Delete(key(position))));
    } else {
        writes.push(Write::DeleteRange(key(run.start), key(run.end)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(occupied: &mut StoredRanges, index: &QueueIndex) -> Vec<(u64, u64)> {
        let gone = occupied.take_deletable(Some(index), u64::MAX).into_iter();
        gone.map(|run| (run.start, run.end)).collect()
    }

    #[test]
    fn live_message_does_not_block_deletion_of_neighbours() {
        let mut index = QueueIndex::default();
        for _ in 0..3 {
            index.append(4000, 4000, ExtentLocation::Stored);
        }
        let mut occupied = StoredRanges::unbounded();
        assert_eq!(gone(&mut occupied, &index), [(0, 1), (12_001, u64::MAX)]);
        index.remove(2, 2000);
        assert_eq!(gone(&mut occupied, &index), [], "below the sweep threshold");
        index.remove(2, 8099);
        assert_eq!(gone(&mut occupied, &index), [(2, 4001), (4001, 8101)]);
        assert_eq!(
            gone(&mut occupied, &index),
            [],
            "each range is returned once"
        );
        index.remove(1, 1);
        assert_eq!(gone(&mut occupied, &index), [(1, 4001)]);
    }
}
