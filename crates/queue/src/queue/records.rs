//! The records that a queue keeps in memory, by position: all records of an unreplicated queue, and
//! those of a replicated queue that will be needed soon.
//!
//! Records stay in the block in which they arrived and have no reference count of their own. They
//! are copied out only if the queue would otherwise pin much more memory than it uses.
//!
//! Invariant: chunks are sorted and do not overlap.

use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use warren_model::message::preload;

/// Records are copied out of a block if it is more than this many times larger than they are.
const WASTE_FACTOR: usize = 4;
/// Records are never copied out of blocks smaller than this.
const COPY_MIN: usize = 8 * 1024;
/// Maximum positions per chunk, which bounds the slots that one remaining message can pin.
const CHUNK_MAX: usize = 4096;
/// See [`RecordBuffer::is_fragmented`].
const CHUNKS_MAX: usize = 16_384;
/// The number of empty chunks that is always tolerated before the deque is compacted.
const EMPTY_MIN: usize = 64;
/// Records preloaded together: about the number of cache misses that a core can overlap.
const PRELOADED: usize = 16;

/// A reference to a message's record within a block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    /// The block that contains the record (see [`warren_model::message`]).
    pub(crate) block: &'a Bytes,
    /// The record's offset in the block.
    pub(crate) offset: u32,
    /// The record's length in bytes.
    pub(crate) len: u32,
    /// Arrival time in Unix milliseconds, or 0 if the message arrived before feature level 3.
    pub(crate) arrived_ms: u64,
}

impl<'a> Record<'a> {
    /// Returns the record's bytes.
    #[inline]
    pub(crate) fn bytes(&self) -> &'a [u8] {
        &self.block[self.offset as usize..][..self.len as usize]
    }
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Offset in the chunk's block; equal to that of [`Slot::EMPTY`] if there is no record.
    offset: u32,
    len: u32,
    arrived_ms: u64,
}

impl Slot {
    const EMPTY: Self = Self {
        offset: u32::MAX,
        len: 0,
        arrived_ms: 0,
    };

    #[inline]
    fn is_filled(&self) -> bool {
        self.offset != Self::EMPTY.offset
    }
}

/// Records with nearby positions that share one block.
#[derive(Debug)]
struct Chunk {
    first: u64,
    block: Bytes,
    slots: SmallVec<[Slot; 1]>,
    filled: u32,
}

impl Chunk {
    #[inline]
    fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    fn bytes(&self) -> usize {
        self.slots.iter().map(|slot| slot.len as usize).sum()
    }

    #[inline]
    fn is_in_block(&self, block: &Bytes) -> bool {
        self.block.as_ptr() == block.as_ptr() && self.block.len() == block.len()
    }

    fn copy_out(&mut self) {
        let mut copy = Vec::with_capacity(self.bytes());
        for slot in self.slots.iter_mut().filter(|slot| slot.is_filled()) {
            let start = std::mem::replace(&mut slot.offset, copy.len() as u32);
            copy.extend_from_slice(&self.block[start as usize..][..slot.len as usize]);
        }
        self.block = copy.into();
    }
}

/// In-memory records, by position.
#[derive(Debug, Default)]
pub(crate) struct RecordBuffer {
    chunks: VecDeque<Chunk>,
    /// The number of chunks without records. Their slots have been freed.
    empty: usize,
    bytes: u64,
    /// The index of the last chunk found, which is likely to be needed next.
    hint: usize,
}

impl RecordBuffer {
    /// Returns the total bytes of all records.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether inserting a read in the middle would shift too many chunks.
    pub(super) fn is_fragmented(&self) -> bool {
        self.chunks.len() > CHUNKS_MAX
    }

    /// Returns the position after the last record.
    pub(super) fn end(&self) -> Option<u64> {
        self.chunks.back().map(Chunk::end)
    }

    /// Returns the number of allocated slots, for tests of memory use.
    #[cfg(test)]
    pub(super) fn span(&self) -> usize {
        self.chunks
            .iter()
            .map(|chunk| chunk.slots.len().max(1))
            .sum()
    }

    /// Appends a record. `position` must be greater than all existing ones.
    #[inline]
    pub(crate) fn push(&mut self, position: u64, record: &Record<'_>) {
        let slot = Slot {
            offset: record.offset,
            len: record.len,
            arrived_ms: record.arrived_ms,
        };
        self.bytes += u64::from(record.len);
        if let Some(last) = self.chunks.back_mut()
            && last.filled > 0
            && last.is_in_block(record.block)
            && position - last.first < CHUNK_MAX as u64
        {
            while last.end() < position {
                last.slots.push(Slot::EMPTY);
            }
            last.slots.push(slot);
            last.filled += 1;
            return;
        }
        self.chunks.push_back(Chunk {
            first: position,
            block: record.block.clone(),
            slots: SmallVec::from_buf([slot]),
            filled: 1,
        });
    }

    /// Signals that all records from `block` have been added. Copies them out, releasing the block,
    /// if they are only a small part of it.
    pub(crate) fn finish_block(&mut self, block: &Bytes) {
        if block.len() < COPY_MIN {
            return;
        }
        let newest = self
            .chunks
            .iter()
            .rev()
            .take_while(|c| c.is_in_block(block));
        let (count, kept) = newest.fold((0, 0), |(count, kept), c| (count + 1, kept + c.bytes()));
        if kept * WASTE_FACTOR < block.len() {
            let newest = self.chunks.iter_mut().rev().take(count);
            newest.for_each(Chunk::copy_out);
        }
    }

    /// Returns the index of the chunk that covers `position`.
    #[inline]
    fn find(&mut self, position: u64) -> Option<usize> {
        let spans = |chunk: &Chunk| (chunk.first..chunk.end()).contains(&position);
        if !self.chunks.get(self.hint).is_some_and(spans) {
            let at = self.chunks.partition_point(|chunk| chunk.end() <= position);
            self.chunks.get(at).filter(|chunk| spans(chunk))?;
            self.hint = at;
        }
        Some(self.hint)
    }

    #[inline]
    pub(crate) fn get(&mut self, position: u64) -> Option<Record<'_>> {
        let at = self.find(position)?;
        let chunk = &self.chunks[at];
        let slot = chunk.slots[(position - chunk.first) as usize];
        slot.is_filled().then_some(Record {
            block: &chunk.block,
            offset: slot.offset,
            len: slot.len,
            arrived_ms: slot.arrived_ms,
        })
    }

    /// Preloads the records after `position` into the CPU cache. Call it for each record; it acts
    /// once per group.
    #[inline]
    pub(super) fn preload_after(&mut self, position: u64) {
        if position.is_multiple_of(PRELOADED as u64)
            && let Some(at) = self.find(position)
        {
            let chunk = &self.chunks[at];
            let next = &chunk.slots[(position - chunk.first) as usize + 1..];
            preload((next.iter().take(PRELOADED)).map(|slot| (&chunk.block[..], slot.offset)));
        }
    }

    /// Returns the start of the first non-empty chunk after `position`, or `u64::MAX`.
    pub(super) fn next_chunk(&self, position: u64) -> u64 {
        let at = self.chunks.partition_point(|chunk| chunk.first <= position);
        let next = self.chunks.range(at..).find(|chunk| chunk.filled > 0);
        next.map_or(u64::MAX, |chunk| chunk.first)
    }

    /// Inserts records that were read. Overlapping chunks are evicted, since they can be read
    /// again.
    pub(super) fn merge(&mut self, read: Self) {
        let (Some(first), Some(last)) = (read.chunks.front(), read.chunks.back()) else {
            return;
        };
        let from = self.chunks.partition_point(|c| c.end() <= first.first);
        let until = self.chunks.partition_point(|c| c.first < last.end());
        for chunk in self.chunks.drain(from..until) {
            self.bytes -= chunk.bytes() as u64;
            self.empty -= usize::from(chunk.filled == 0);
        }
        self.bytes += read.bytes;
        for (at, chunk) in (from..).zip(read.chunks) {
            self.chunks.insert(at, chunk);
        }
    }

    /// Releases a record if it is present.
    #[inline]
    pub(super) fn release(&mut self, position: u64) {
        let Some(at) = self.find(position) else {
            return;
        };
        let chunk = &mut self.chunks[at];
        let slot = &mut chunk.slots[(position - chunk.first) as usize];
        chunk.filled -= u32::from(slot.is_filled());
        self.bytes -= u64::from(std::mem::replace(slot, Slot::EMPTY).len);
        if chunk.filled == 0 {
            (chunk.block, chunk.slots) = (Bytes::new(), SmallVec::new());
            self.empty += 1;
            self.trim();
        }
    }

    /// Releases the records in `run`. The cost depends on how many are present, not on the run's
    /// length.
    pub(super) fn release_run(&mut self, mut run: Range<u64>) {
        while !run.is_empty() {
            if self.find(run.start).is_some() {
                self.release(run.start);
                run.start += 1;
            } else {
                run.start = self.next_chunk(run.start);
            }
        }
    }

    fn trim(&mut self) {
        while self
            .chunks
            .pop_front_if(|chunk| chunk.filled == 0)
            .is_some()
        {
            self.empty -= 1;
        }
        if self.empty > EMPTY_MIN && self.empty * 2 > self.chunks.len() {
            self.chunks.retain(|chunk| chunk.filled > 0);
            self.empty = 0;
        }
        // Release the capacity left over from a burst.
        if self.chunks.capacity() > CHUNK_MAX && self.chunks.len() < self.chunks.capacity() / 8 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }
}
