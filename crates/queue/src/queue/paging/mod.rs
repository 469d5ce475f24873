//! Moves the records of an unreplicated queue to page files, when its node is short of memory.
//!
//! A write takes the [oldest](super::records::oldest) *resident* records, which exist only in memory. They stay there until the
//! file is complete. From then on the queue treats them as a replicated queue treats its backlog: it
//! [reads them back](super::records::lookup) in windows, which are a cache, and takes estimates from an
//! [index](index). Order, priorities and limits need no record, so paging does not affect them.
//!
//! Invariant: every paged position precedes every resident one. Blocks therefore never overlap.

pub(crate) mod file;
mod index;

pub(super) use index::PageIndex;

use super::Queue;
use file::{BlockRead, FilePart, ReleasedPages};
use std::ops::Range;
use warren_model::metadata::RecordMetadata;

impl Queue {
    /// Whether some of the queue's records may be on disk and not in memory.
    #[inline]
    pub(super) fn has_records_on_disk(&self) -> bool {
        self.replicated.is_some() || self.pages.is_some()
    }

    pub(crate) fn is_paged(&self) -> bool {
        self.pages.is_some()
    }

    /// Returns the bytes of the records that an unreplicated queue could move to a page file.
    #[inline]
    pub(crate) fn resident_bytes(&self) -> u64 {
        self.records.bytes_in_chunks()
    }

    /// Returns the reads for the live records of one file, in which the queue has `positions`.
    pub(crate) fn full_page_reads(&self, positions: &Range<u64>) -> Vec<BlockRead> {
        let pages = self.pages.as_ref();
        pages.map_or_else(Vec::new, |pages| pages.full_reads(positions))
    }

    /// Replaces the records in memory, or in an earlier file, by those of `written`. Messages that were
    /// removed during the write are garbage in it.
    pub(crate) fn add_pages(&mut self, written: FilePart) {
        // Statistics would otherwise read the head of every paged queue back, while memory is scarce.
        self.cache_oldest();
        let pages = self.pages.get_or_insert_default();
        for block in written.blocks {
            let positions = block.positions();
            pages.add(block, |position| self.records.contains(position));
            self.records.release_run(positions);
        }
    }

    /// Returns the parts of page files that the queue has released since the last call.
    #[inline]
    pub(crate) fn take_released_pages(&mut self) -> Vec<ReleasedPages> {
        let Some(pages) = &mut self.pages else {
            return Vec::new();
        };
        let released = pages.take_released();
        if pages.is_empty() {
            (self.pages, self.reading) = (None, None);
        }
        released
    }

    /// Returns the parts of page files that dropping the queue releases.
    pub(crate) fn remaining_pages(&self) -> impl Iterator<Item = ReleasedPages> {
        self.pages.iter().flat_map(|pages| pages.as_released())
    }

    /// Returns the reads for the records that work is waiting for, those for the records that it will
    /// need next, and the estimated size of both.
    pub(crate) fn wanted_pages(&self) -> (Vec<BlockRead>, Vec<BlockRead>, u64) {
        let Some(pages) = &self.pages else {
            return Default::default();
        };
        let (awaited, mut bytes) = pages.locate(self.awaited(), u64::MAX);
        let mut ahead = Vec::new();
        for (positions, bytes_max) in self.wanted_windows() {
            let (reads, size) = pages.locate(&positions[1..], bytes_max as u64);
            ahead.extend(reads);
            bytes += size;
        }
        (awaited, ahead, bytes)
    }

    /// Whether a message's record is in a page file.
    #[inline]
    pub(crate) fn is_on_page(&self, position: u64) -> bool {
        let pages = self.pages.as_ref();
        pages.is_some_and(|pages| pages.contains(position))
    }

    /// Like [`super::QueueEnv::body_bytes`], for an unreplicated queue.
    pub(super) fn unreplicated_body_bytes(&mut self, positions: Range<u64>) -> (Option<u64>, u64) {
        let pages = self.pages.as_ref();
        if let Some(paged) = pages.and_then(|pages| pages.body_bytes(&positions)) {
            return paged;
        }
        let end = positions.end;
        let body_bytes = |position| {
            let record = self.records.get(position)?;
            Some(u64::from(RecordMetadata::of(record.bytes()).body_bytes))
        };
        (Some(positions.filter_map(body_bytes).sum()), end)
    }

    /// Forgets the records outside `kept`, whose runs must be sorted.
    pub(super) fn retain_records(&mut self, kept: impl Iterator<Item = Range<u64>>) {
        let mut start = 0;
        for run in kept.chain(std::iter::once(self.next..self.next)) {
            let gap = std::mem::replace(&mut start, run.end)..run.start;
            self.records.release_run(gap.clone());
            if let Some(pages) = &mut self.pages {
                pages.remove(gap);
            }
        }
    }
}
