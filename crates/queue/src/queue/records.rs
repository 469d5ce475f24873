//! The records that a queue has in memory, by position: all of a queue that is not replicated,
//! and those of a replicated one that are wanted soon.
//!
//! Records stay in the block that they came in, without a reference count of their own. A block
//! is copied out of only where a queue would pin much more memory than it uses.
//! Invariant: chunks are in order and do not overlap.

use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use warren_model::message::preload;

/// A block is copied out of when the queue keeps less than one part in so many of it.
const WASTE_FACTOR: usize = 4;
/// Smaller blocks are never worth copying out of.
const COPY_MIN: usize = 8 * 1024;
/// Positions in a chunk: a message that stays pins no more slots than these.
const CHUNK_MAX: usize = 4096;
/// See [`RecordBuffer::is_fragmented`].
const CHUNKS_MAX: usize = 16_384;
/// Empty chunks in the middle that are never worth clearing away.
const EMPTY_MIN: usize = 64;
/// Records that are preloaded together: about as many as a core can wait for at once.
const PRELOADED: usize = 16;

/// A message's record, where it lies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    /// The block that holds it (see [`warren_model::message`]).
    pub(crate) block: &'a Bytes,
    /// Where in the block it starts.
    pub(crate) offset: u32,
    /// Its bytes.
    pub(crate) len: u32,
    /// When it arrived in the queue; 0 if that was before level 3.
    pub(crate) arrived_ms: u64,
}

impl<'a> Record<'a> {
    /// The record alone.
    #[inline]
    pub(crate) fn bytes(&self) -> &'a [u8] {
        &self.block[self.offset as usize..][..self.len as usize]
    }
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    /// [`Slot::EMPTY`]'s, where there is no record.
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

/// Records of neighbouring positions in one block.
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

/// Records by position.
#[derive(Debug, Default)]
pub(crate) struct RecordBuffer {
    chunks: VecDeque<Chunk>,
    /// Chunks without a record; they have no slots either.
    empty: usize,
    bytes: u64,
    /// The chunk that was found last, and is likely to be wanted next.
    hint: usize,
}

impl RecordBuffer {
    /// Bytes of all records.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a read in their middle would have to shift too many of them.
    pub(super) fn is_fragmented(&self) -> bool {
        self.chunks.len() > CHUNKS_MAX
    }

    /// The position behind the last record.
    pub(super) fn end(&self) -> Option<u64> {
        self.chunks.back().map(Chunk::end)
    }

    /// Slots in use, for tests of memory.
    #[cfg(test)]
    pub(super) fn span(&self) -> usize {
        self.chunks
            .iter()
            .map(|chunk| chunk.slots.len().max(1))
            .sum()
    }

    /// Adds a record behind all that are there.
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

    /// All records of `block` are in: lets go of it if they are a small part of it.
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

    /// The chunk that has a slot for the position.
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

    /// The records behind this one are wanted next. Called for each, it preloads them in groups.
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

    /// Where the first chunk with records begins behind a position.
    pub(super) fn next_chunk(&self, position: u64) -> u64 {
        let at = self.chunks.partition_point(|chunk| chunk.first <= position);
        let next = self.chunks.range(at..).find(|chunk| chunk.filled > 0);
        next.map_or(u64::MAX, |chunk| chunk.first)
    }

    /// Takes in records that were read. Chunks that are in their way go: they can be read again.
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

    /// Lets go of a record, if it is here.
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

    /// Lets go of these records, at the cost of those that are here.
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
        // A burst must not pin its peak for ever.
        if self.chunks.capacity() > CHUNK_MAX && self.chunks.len() < self.chunks.capacity() / 8 {
            self.chunks.shrink_to(self.chunks.len() * 2);
        }
    }
}
