//! [`PageIndex`]: where the paged records of one queue are, and which of them are live.
//!
//! Cost: about 200 bytes for each block, and two more for each message of a block with several
//! priorities. A lookup or a removal takes O(log blocks).

use super::file::{BlockRead, PageBlock, PageFile, WrittenFile};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::metadata::RecordMetadata;

/// The blocks and files of one queue.
#[derive(Debug, Default)]
pub(in crate::queue) struct PageIndex {
    /// The blocks that have live records, by the position after their last one.
    blocks: BTreeMap<u64, PageBlock>,
    files: BTreeMap<u64, FileUse>,
    unused: Vec<PageFile>,
    /// The sums of the files' fields.
    live_bytes: u64,
    garbage_bytes: u64,
    memory_bytes: u64,
}

#[derive(Debug)]
struct FileUse {
    file: PageFile,
    positions: Range<u64>,
    blocks: usize,
    live_bytes: u64,
    /// The bytes that a rewrite would free, or `None` if the file cannot be rewritten.
    garbage_bytes: Option<u64>,
}

impl PageIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns the bytes of the live records. Those of a partly removed block are an estimate.
    pub(in crate::queue) fn bytes(&self) -> u64 {
        self.live_bytes
    }

    pub(super) fn garbage_bytes(&self) -> u64 {
        self.garbage_bytes
    }

    /// Returns the memory of the index.
    pub(in crate::queue) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Adds a file whose positions the index does not cover.
    pub(super) fn add(&mut self, WrittenFile { file, mut blocks }: WrittenFile) {
        let written_bytes: u64 = blocks.iter().map(PageBlock::written_bytes).sum();
        blocks.retain(|block| !block.is_empty());
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
            return self.unused.push(file);
        };
        let live_bytes = blocks.iter().map(PageBlock::live_bytes).sum();
        let usage = FileUse {
            file,
            positions: first.positions().start..last.positions().end,
            blocks: blocks.len(),
            live_bytes,
            garbage_bytes: Some(written_bytes - live_bytes),
        };
        self.files.insert(file.number, usage);
        self.live_bytes += live_bytes;
        self.garbage_bytes += written_bytes - live_bytes;
        for block in blocks {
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
            let before = block.live_bytes();
            block.remove(&run);
            let (number, freed) = (block.file(), before - block.live_bytes());
            let is_empty = block.is_empty();
            if is_empty {
                self.memory_bytes -= block.memory_bytes();
                self.blocks.remove(&end);
            }
            self.count_garbage(number, freed, is_empty);
            run.start = end;
        }
    }

    fn count_garbage(&mut self, number: u64, bytes: u64, ends_block: bool) {
        let Some(usage) = self.files.get_mut(&number) else {
            return;
        };
        self.live_bytes -= bytes;
        usage.live_bytes -= bytes;
        if let Some(garbage_bytes) = &mut usage.garbage_bytes {
            *garbage_bytes += bytes;
            self.garbage_bytes += bytes;
        }
        usage.blocks -= usize::from(ends_block);
        if usage.blocks == 0 {
            self.unused.push(usage.file);
            self.ignore_garbage(number);
            self.files.remove(&number);
        }
    }

    pub(super) fn ignore_garbage(&mut self, number: u64) {
        let usage = self.files.get_mut(&number);
        let garbage_bytes = usage.and_then(|usage| usage.garbage_bytes.take());
        self.garbage_bytes -= garbage_bytes.unwrap_or(0);
    }

    pub(super) fn take_unused(&mut self) -> Vec<PageFile> {
        std::mem::take(&mut self.unused)
    }

    pub(super) fn files(&self) -> impl Iterator<Item = PageFile> {
        let used = self.files.values().map(|usage| usage.file);
        used.chain(self.unused.iter().copied())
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

    /// Returns the reads for all live records of the file with the largest share of garbage, and their
    /// estimated size.
    pub(super) fn sparsest_file(&self) -> Option<(Vec<BlockRead>, u64)> {
        let ranked = self.files.values().filter_map(|usage| {
            let ratio = usage.garbage_bytes? * 1024 / usage.live_bytes.max(1);
            Some((ratio, usage))
        });
        let (_, usage) = ranked.max_by_key(|(ratio, _)| *ratio)?;
        let ends = usage.positions.start + 1..=usage.positions.end;
        let reads = self.blocks.range(ends).map(|(_, block)| block.full_read());
        Some((reads.collect(), usage.live_bytes))
    }
}
