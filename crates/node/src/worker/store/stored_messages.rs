//! Moves a shard's long-lived messages from the Raft log to the state store, and lazily deletes
//! them from the store after they leave their queue.
//!
//! Cost: a move reads each log entry once. Each live message prevents the deletion of at most
//! [`SWEEP_FACTOR`] removed ones.

use super::state_keys;
use crate::worker::ShardReplica;
use crate::worker::WorkerHandles;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::{QueueId, ShardId, planted};
use warren_queue::entry::record_at;
use warren_queue::index::{Extent, ExtentLocation, QueueIndex};
use warren_queue::stored;
use warren_storage::{Space, StorageError, StorageLocation, Write};

/// Removed messages in an extent are deleted each time its live count shrinks by this factor.
const SWEEP_FACTOR: u64 = 4;
/// Shorter runs are deleted key by key, because every range deletion slows down later reads.
const RANGE_MIN: u64 = 64;
/// Bytes to accumulate per write batch.
const WRITE_BYTES: usize = 4 << 20;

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
    pub(in crate::worker) fn unbounded() -> Self {
        let mut occupied = Self::default();
        occupied.add(0..u64::MAX);
        occupied
    }

    /// Records a run of moved messages. Runs must be added in ascending order.
    fn add(&mut self, run: Range<u64>) {
        match self.runs.last_mut() {
            Some(last) if last.end >= run.start => last.end = last.end.max(run.end),
            Some(_) | None => self.runs.push(run),
        }
    }

    /// Removes and returns the ranges whose messages have left the queue and are due for deletion.
    pub(in crate::worker) fn take_deletable(&mut self, index: &QueueIndex) -> Vec<Range<u64>> {
        let before = std::mem::take(self);
        let mut gone = Vec::new();
        for extent in index
            .extents_from(0)
            .take_while(|extent| extent.location == ExtentLocation::Stored)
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
pub(in crate::worker) fn delete(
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

/// Copies the live messages of all entries up to `through` to the state store. Returns the total
/// size of those entries.
pub(in crate::worker) fn move_to_store(
    handles: &WorkerHandles,
    shard: ShardId,
    replica: &mut ShardReplica,
    through: u64,
) -> Result<u64, StorageError> {
    let mut by_entry: BTreeMap<u64, Vec<(QueueId, &Extent)>> = BTreeMap::new();
    for (queue, index) in replica.state.queues() {
        for (entry, extent) in index.in_log(through) {
            by_entry.entry(entry).or_default().push((queue, extent));
        }
    }
    let store = handles.storage.state();
    let (mut writes, mut gathered, mut entry_bytes) = (Vec::new(), 0, 0);
    for (entry, extents) in by_entry {
        let payload = read_entry(handles, shard, entry)?;
        entry_bytes += payload.len() as u64;
        for (queue, extent) in extents {
            let occupied = replica.stored.entry(queue);
            occupied
                .or_insert_with(StoredRanges::unbounded)
                .add(extent.span());
            for (position, record) in records_of(extent, &payload) {
                if planted!(StoredMessagesLost) {
                    continue;
                }
                let key = state_keys::message_key(shard, replica.generation, queue, position);
                gathered += record.len();
                writes.push(Write::Put(key.into(), record));
            }
            if gathered >= WRITE_BYTES {
                store.write(Space::Message, std::mem::take(&mut writes))?;
                gathered = 0;
            }
        }
    }
    if !writes.is_empty() {
        store.write(Space::Message, writes)?;
    }
    for (_, index) in replica.state.queues_mut() {
        index.moved_to_store(through);
    }
    tracing::debug!(
        shard = shard.0,
        through,
        "moved messages to the state store"
    );
    Ok(entry_bytes)
}

pub(in crate::worker) fn read_entry(
    handles: &WorkerHandles,
    shard: ShardId,
    index: u64,
) -> Result<Bytes, StorageError> {
    handles
        .shards
        .read(shard, index)?
        .ok_or_else(|| StorageError::Corrupt {
            detail: "a log entry that holds messages is missing".into(),
            location: StorageLocation::LogEntry {
                group: u64::from(shard.0) + 1,
                index,
            },
        })
}

/// Returns the position and stored value of each live message in an extent.
pub(in crate::worker) fn records_of<'a>(
    extent: &'a Extent,
    payload: &'a Bytes,
) -> impl Iterator<Item = (u64, Bytes)> + 'a {
    (0..extent.count)
        .filter(|n| extent.is_live(*n))
        .filter_map(move |n| {
            let ExtentLocation::Entry {
                items_at, block_at, ..
            } = extent.location
            else {
                return None;
            };
            let (start, len) = record_at(payload, items_at, block_at, n)?;
            let record = payload.slice(start as usize..(start + len) as usize);
            Some((
                extent.first + u64::from(n),
                stored::value(record, extent.summary.arrived_ms),
            ))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gone(occupied: &mut StoredRanges, index: &QueueIndex) -> Vec<(u64, u64)> {
        let gone = occupied.take_deletable(index).into_iter();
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
