//! Selects the records for a page file, so that writing them frees memory.
//!
//! A shared block is freed only when all its queues have released it, so it is selected for all of them
//! at once. A queue pages in order, so their older records are selected first, whose blocks may be shared
//! in turn. That search ends, because each step leads to an older block.
//!
//! Cost: O(log queues) for each queue of each block that is visited, and O(1) for each selected record.

use super::shared_block::{BlockHolder, SharedBlock};
use super::{Chunk, RecordBuffer};
use crate::queue::Queue;
use crate::queue::paging::file::ENTRY_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::QueueId;

/// The oldest resident records of some queues. It copies no block.
#[derive(Debug, Default)]
pub(crate) struct OldestRecords {
    /// Each queue's records, and the position from which it has more.
    queues: BTreeMap<QueueId, (RecordBuffer, u64)>,
    bytes: u64,
}

/// A queue whose records before `end` are wanted.
struct Goal {
    queue: QueueId,
    end: u64,
    /// How many holders of the queue's oldest block are known to have nothing older.
    checked: usize,
}

impl OldestRecords {
    /// Selects the oldest records of `first`, and those that must be paged with them, until they fill a
    /// file of `bytes_max`. `pageable` returns the queues that may take part.
    pub(crate) fn select<'a>(
        first: QueueId,
        bytes_max: u64,
        pageable: impl Fn(QueueId) -> Option<&'a Queue>,
    ) -> Self {
        let chunk_from = |id, position| pageable(id)?.records.chunk_from(position);
        let mut oldest = Self::default();
        let mut goals = vec![Goal::new(first, u64::MAX)];
        while oldest.bytes < bytes_max
            && let Some(goal) = goals.last_mut()
        {
            let head = chunk_from(goal.queue, oldest.end_of(goal.queue));
            let Some(head) = head.filter(|head| head.first < goal.end) else {
                goals.pop();
                continue;
            };
            let Some(block) = &head.shared else {
                let room = bytes_max - oldest.bytes;
                let bytes = oldest.add(goal.queue, head, room);
                oldest.bytes += bytes;
                continue;
            };
            let is_behind = |holder: &BlockHolder| {
                let head = chunk_from(holder.queue, oldest.end_of(holder.queue));
                head.is_some_and(|head| head.first < holder.first)
                    && chunk_from(holder.queue, holder.first).is_some_and(|at| at.shares(block))
            };
            let mut unchecked = block.holders().iter().enumerate().skip(goal.checked);
            if let Some((n, holder)) = unchecked.find(|(_, holder)| is_behind(holder)) {
                goal.checked = n + 1;
                goals.push(Goal::new(holder.queue, holder.first));
                continue;
            }
            goal.checked = 0;
            let (holders, mut bytes) = (block.holders().iter().map(|holder| holder.queue), 0);
            for id in std::iter::once(goal.queue).chain(holders) {
                while let Some(chunk) = chunk_from(id, oldest.end_of(id))
                    && chunk.shares(block)
                {
                    bytes += oldest.add(id, chunk, u64::MAX);
                }
            }
            oldest.bytes += bytes.min(head.block.len() as u64);
        }
        oldest
    }

    fn end_of(&self, queue: QueueId) -> u64 {
        self.queues.get(&queue).map_or(0, |(_, end)| *end)
    }

    /// Adds a chunk's records until they reach `bytes_max`, and returns their bytes. It counts their
    /// entries itself.
    fn add(&mut self, queue: QueueId, chunk: &Chunk, bytes_max: u64) -> u64 {
        let (records, end) = self.queues.entry(queue).or_default();
        let before = records.bytes;
        for (position, record) in chunk.records() {
            records.push(position, &record);
            self.bytes += ENTRY_BYTES as u64;
            if records.bytes - before >= bytes_max {
                break;
            }
        }
        *end = chunk.end();
        records.bytes - before
    }

    /// Returns the estimated size of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the records of each queue.
    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = (QueueId, &RecordBuffer)> {
        self.queues.iter().map(|(id, (records, _))| (*id, records))
    }
}

impl Goal {
    fn new(queue: QueueId, end: u64) -> Self {
        Self {
            queue,
            end,
            checked: 0,
        }
    }
}

impl Chunk {
    fn shares(&self, block: &Arc<SharedBlock>) -> bool {
        let own = self.shared.as_ref();
        own.is_some_and(|own| Arc::ptr_eq(own, block))
    }
}
