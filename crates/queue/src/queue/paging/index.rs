//! [`PageIndex`]: where the paged records of one queue are, and which of them are live.
//!
//! Cost: about 200 bytes for each block, and two more for each message of a block with several
//! priorities. A lookup or a removal takes O(log blocks).

use super::file::{BlockRead, PageBlock, ReleasedPages};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::metadata::RecordMetadata;

/// The blocks of one queue.
#[derive(Debug, Default)]
pub(in crate::queue) struct PageIndex {
    /// The blocks that have live records, by the position after their last one.
    blocks: BTreeMap<u64, PageBlock>,
    /// The releases that the leader has yet to take.
    released: Vec<ReleasedPages>,
    /// The sums over the blocks.
    live_bytes: u64,
    memory_bytes: u64,
}

impl PageIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns the bytes of the live records. Those of a partly removed block are an estimate.
    pub(in crate::queue) fn bytes(&self) -> u64 {
        self.live_bytes
    }

    /// Returns the memory of the index.
    pub(in crate::queue) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Adds a block that was just written, of which only the positions that pass `is_live` are live. It
    /// replaces their earlier copies.
    pub(super) fn add(&mut self, mut block: PageBlock, mut is_live: impl FnMut(u64) -> bool) {
        let written_bytes = block.used_bytes();
        block.retain(|position| is_live(position) || self.contains(position));
        self.remove(block.positions());
        self.release(
            block.file(),
            written_bytes - block.used_bytes(),
            block.is_empty(),
        );
        if !block.is_empty() {
            self.live_bytes += block.live_bytes();
            self.memory_bytes += block.memory_bytes();
            self.blocks.insert(block.positions().end, block);
        }
    }

    /// Removes those of `run` that are paged.
    #[inline]
    pub(in crate::queue) fn remove(&mut self, mut run: Range<u64>) {
        while !run.is_empty()
            && let Some((&end, block)) = self.blocks.range_mut(run.start + 1..).next()
            && block.positions().start < run.end
        {
            let (live_bytes, used_bytes) = (block.live_bytes(), block.used_bytes());
            block.remove(&run);
            self.live_bytes -= live_bytes - block.live_bytes();
            let (file, freed, is_empty) = (
                block.file(),
                used_bytes - block.used_bytes(),
                block.is_empty(),
            );
            if is_empty {
                self.memory_bytes -= block.memory_bytes();
                self.blocks.remove(&end);
            }
            self.release(file, freed, is_empty);
            run.start = end;
        }
    }

    #[inline]
    fn release(&mut self, file: u64, bytes: u64, ends_block: bool) {
        let blocks = usize::from(ends_block);
        match self.released.last_mut().filter(|last| last.file == file) {
            Some(last) => (last.bytes, last.blocks) = (last.bytes + bytes, last.blocks + blocks),
            None => self.released.push(ReleasedPages {
                file,
                bytes,
                blocks,
            }),
        }
    }

    pub(super) fn take_released(&mut self) -> Vec<ReleasedPages> {
        std::mem::take(&mut self.released)
    }

    /// Returns the releases that remain if the index is dropped.
    pub(super) fn as_released(&self) -> impl Iterator<Item = ReleasedPages> {
        let live = self.blocks.values().map(PageBlock::as_released);
        self.released.iter().copied().chain(live)
    }

    #[inline]
    fn find(&self, position: u64) -> Option<&PageBlock> {
        let (_, block) = self.blocks.range(position.checked_add(1)?..).next()?;
        block.contains(position).then_some(block)
    }

    #[inline]
    pub(super) fn contains(&self, position: u64) -> bool {
        self.find(position).is_some()
    }

    /// Like [`crate::queue::QueueEnv::estimate_from_index`].
    pub(in crate::queue) fn estimate(&self, position: u64) -> Option<(RecordMetadata, u64)> {
        Some(self.find(position)?.estimate(position))
    }

    /// Like [`crate::queue::QueueEnv::priority_run`]. Returns `None` unless the first message is paged.
    pub(in crate::queue) fn priority_run(&self, run: &Range<u64>) -> Option<(Option<u8>, u64)> {
        Some(self.find(run.start)?.priority_run(run))
    }

    /// Like [`crate::queue::QueueEnv::body_bytes`]. Returns `None` unless the first message is paged.
    pub(super) fn body_bytes(&self, run: &Range<u64>) -> Option<(Option<u64>, u64)> {
        let block = self.find(run.start)?;
        let end = block.positions().end.min(run.end);
        Some((block.body_bytes(run.start..end), end))
    }

    /// Returns the reads for as many of the first `positions` as fit into `bytes_max`, and their
    /// estimated size.
    pub(super) fn locate(&self, positions: &[u64], bytes_max: u64) -> (Vec<BlockRead>, u64) {
        let (mut reads, mut bytes) = (BTreeMap::new(), 0);
        let mut last: Option<&PageBlock> = None;
        for &position in positions {
            last = last
                .filter(|block| block.contains(position))
                .or_else(|| self.find(position));
            let Some(block) = last else {
                continue;
            };
            if bytes + block.read_cost() > bytes_max {
                break;
            }
            bytes += block.read_cost();
            let read = reads.entry(block.positions().end);
            read.or_insert_with(|| block.empty_read()).push(position);
        }
        (reads.into_values().collect(), bytes)
    }

    /// Returns the reads for all live records of the blocks within `positions`.
    pub(super) fn full_reads(&self, positions: &Range<u64>) -> Vec<BlockRead> {
        let blocks = self.blocks.range(positions.start + 1..=positions.end);
        blocks.map(|(_, block)| block.full_read()).collect()
    }
}
