//! The records that a queue keeps in memory, by position: the records of an unreplicated queue that
//! are not [paged](super::paging), and those on disk that will be needed soon.
//!
//! Records stay in the block in which they arrived and have no reference count of their own. They
//! are copied out only if the queue would otherwise pin much more memory than it uses, either on
//! arrival or later, when most of their neighbours have been released.
//!
//! Records that were read from page files, or out of position order, are in [windows](window) instead.
//!
//! Invariant: chunks are sorted and do not overlap.

pub(super) mod lookup;
pub(super) mod memory;
pub(super) mod oldest;
pub(super) mod order;
pub(super) mod quarantine;
pub(super) mod read_ahead;
pub(super) mod recount;
pub(super) mod shared_block;
pub(super) mod window;

use bytes::Bytes;
use shared_block::SharedBlock;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use warren_model::message::preload;
use window::RecordWindow;

/// Records are copied out of a block if it is more than this many times larger than they are.
const WASTE_FACTOR: usize = 4;
/// Arriving records are never copied out of blocks smaller than this.
const COPY_MIN: usize = 8 * 1024;
/// Unused bytes that never trigger a compaction. This exceeds the size of a typical block, so a
/// queue that is consumed in order copies nothing.
const WASTE_TOLERATED: u64 = 2 << 20;
/// The cost of a chunk besides its block and slots: its entry in a deque with spare capacity, the
/// block's reference count, and allocator headers.
const CHUNK_OVERHEAD: usize = 2 * size_of::<Chunk>() + 64;
/// The longest run of empty slots that costs less than starting another chunk.
const GAP_MAX: usize = CHUNK_OVERHEAD / size_of::<Slot>();
/// Maximum positions per chunk, which bounds the slots that one remaining message can pin.
const CHUNK_MAX: usize = 4096;
/// See [`RecordBuffer::is_fragmented`].
const CHUNKS_MAX: usize = 16_384;
/// The number of empty chunks that is always tolerated before the deque is compacted.
const EMPTY_MIN: usize = 64;
/// The most windows that stay when new ones are added.
const WINDOWS_KEPT_MAX: usize = 8;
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

    #[inline]
    fn record_in(self, block: &Bytes) -> Record<'_> {
        Record {
            block,
            offset: self.offset,
            len: self.len,
            arrived_ms: self.arrived_ms,
        }
    }
}

/// Records with nearby positions that share one block.
#[derive(Debug)]
struct Chunk {
    first: u64,
    block: Bytes,
    slots: SmallVec<Slot, 1>,
    filled: u32,
    /// Set if other queues received the same block, in which case the leader counts it.
    shared: Option<Arc<SharedBlock>>,
}

impl Chunk {
    #[inline]
    fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    fn bytes(&self) -> usize {
        self.slots.iter().map(|slot| slot.len as usize).sum()
    }

    fn records(&self) -> impl Iterator<Item = (u64, Record<'_>)> {
        let slots = (self.first..).zip(&self.slots);
        let filled = slots.filter(|(_, slot)| slot.is_filled());
        filled.map(|(position, slot)| (position, slot.record_in(&self.block)))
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
        (self.block, self.shared) = (copy.into(), None);
    }

    fn overhead(&self) -> u64 {
        (CHUNK_OVERHEAD + self.slots.capacity() * size_of::<Slot>()) as u64
    }

    /// Whether copying the records out would at least halve the chunk's memory. A shared block is
    /// freed only once every queue has made its own copy.
    fn is_sparse(&self) -> bool {
        let sharers = self.shared.as_ref().map_or(1, Arc::strong_count);
        let overhead = self.overhead() as usize;
        let split_overhead = self.filled as usize * (CHUNK_OVERHEAD + size_of::<Slot>());
        2 * (self.bytes() + overhead.min(split_overhead)) <= self.block.len() / sharers + overhead
    }

    /// Appends copies of the records to `chunks`, split at long gaps to free their empty slots.
    fn copy_to(&self, chunks: &mut VecDeque<Self>) {
        let mut start = 0;
        while let Some(skipped) = self.slots[start..].iter().position(Slot::is_filled) {
            start += skipped;
            let (mut end, mut filled) = (start, 0);
            while let Some(gap) = self.slots[end..]
                .iter()
                .take(GAP_MAX + 1)
                .position(Slot::is_filled)
            {
                end += gap + 1;
                filled += 1;
            }
            let mut piece = Self {
                first: self.first + start as u64,
                block: self.block.clone(),
                slots: SmallVec::from(&self.slots[start..end]),
                filled,
                shared: None,
            };
            piece.copy_out();
            chunks.push_back(piece);
            start = end;
        }
    }
}

/// The memory of a buffer's non-empty chunks.
#[derive(Debug, Default)]
struct Allocated {
    /// The blocks, slots and overhead of all chunks.
    pinned: u64,
    /// The part of `pinned` that consists of shared blocks.
    shared: u64,
}

impl Allocated {
    fn of(chunk: &Chunk) -> (u64, u64) {
        let block = chunk.block.len() as u64;
        let shared = if chunk.shared.is_some() { block } else { 0 };
        (block + chunk.overhead(), shared)
    }

    fn add(&mut self, chunk: &Chunk) {
        let (pinned, shared) = Self::of(chunk);
        self.pinned += pinned;
        self.shared += shared;
    }

    fn remove(&mut self, chunk: &Chunk) {
        let (pinned, shared) = Self::of(chunk);
        self.pinned -= pinned;
        self.shared -= shared;
    }
}

/// In-memory records, by position.
#[derive(Debug, Default)]
pub(crate) struct RecordBuffer {
    chunks: VecDeque<Chunk>,
    /// The number of chunks without records. Their slots have been freed.
    empty: usize,
    bytes: u64,
    allocated: Allocated,
    /// The lowest waste since the last compaction, which another one is unlikely to remove.
    waste_kept: u64,
    /// The index of the last chunk found, which is likely to be needed next.
    hint: usize,
    /// None is empty. A record may be in several windows, and in a chunk.
    windows: Vec<RecordWindow>,
    /// The records of windows that were first used since windows were last added.
    window_uses: u64,
}

impl RecordBuffer {
    /// Returns the total bytes of all records.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes + self.windows.iter().map(RecordWindow::bytes).sum::<u64>()
    }

    /// Returns the total bytes of the records outside windows.
    #[inline]
    pub(super) fn bytes_in_chunks(&self) -> u64 {
        self.bytes
    }

    /// Returns the records outside windows, in the order of their positions.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Record<'_>)> {
        self.chunks.iter().flat_map(Chunk::records)
    }

    /// Returns the first chunk with records that ends after `position`.
    fn chunk_from(&self, position: u64) -> Option<&Chunk> {
        let at = self.chunks.partition_point(|chunk| chunk.end() <= position);
        self.chunks.range(at..).find(|chunk| chunk.filled > 0)
    }

    pub(super) fn clear_windows(&mut self) {
        (self.windows, self.window_uses) = (Vec::new(), 0);
    }

    /// Returns the memory that the records keep alive.
    pub(super) fn pinned_bytes(&self) -> u64 {
        self.allocated.pinned + self.window_bytes()
    }

    pub(super) fn window_bytes(&self) -> u64 {
        self.windows.iter().map(RecordWindow::pinned_bytes).sum()
    }

    /// Returns the memory that the records keep alive, without shared blocks.
    pub(super) fn footprint(&self) -> u64 {
        self.pinned_bytes() - self.allocated.shared
    }

    fn waste(&self) -> u64 {
        self.allocated.pinned.saturating_sub(self.bytes)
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
            let capacity = last.slots.capacity();
            while last.end() < position {
                last.slots.push(Slot::EMPTY);
            }
            last.slots.push(slot);
            last.filled += 1;
            let grown = last.slots.capacity() - capacity;
            self.allocated.pinned += (grown * size_of::<Slot>()) as u64;
            return;
        }
        let chunk = Chunk {
            first: position,
            block: record.block.clone(),
            slots: SmallVec::from([slot]),
            filled: 1,
            shared: None,
        };
        debug_assert!(
            self.chunks.back().is_none_or(|last| last.end() <= position),
            "record {position} overlaps the last chunk"
        );
        self.allocated.add(&chunk);
        self.chunks.push_back(chunk);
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
            for chunk in self.chunks.iter_mut().rev().take(count) {
                self.allocated.remove(chunk);
                chunk.copy_out();
                self.allocated.add(chunk);
            }
        }
    }

    /// Marks `block`, from which the newest records came, as shared with other queues. `share` is
    /// called only if the buffer still uses the block. Returns the first position in it.
    pub(super) fn share_block(
        &mut self,
        block: &Bytes,
        mut share: impl FnMut() -> Arc<SharedBlock>,
    ) -> Option<u64> {
        let (newest, mut first) = (self.chunks.iter_mut().rev(), None);
        for chunk in newest.take_while(|chunk| chunk.is_in_block(block) && chunk.filled > 0) {
            self.allocated.remove(chunk);
            chunk.shared = Some(share());
            self.allocated.add(chunk);
            first = Some(chunk.first);
        }
        first
    }

    /// Compacts the buffer once its waste has grown by more than the size of its records, which
    /// amortizes the cost over the records that were released.
    #[inline]
    pub(super) fn compact_if_due(&mut self) {
        let waste = self.waste();
        self.waste_kept = self.waste_kept.min(waste);
        if waste > 2 * self.waste_kept + self.bytes + WASTE_TOLERATED {
            self.compact();
        }
    }

    /// Compacts the buffer unless it has almost no waste.
    pub(super) fn compact_if_worthwhile(&mut self) {
        let unavoidable = (self.chunks.len() - self.empty) * (CHUNK_OVERHEAD + size_of::<Slot>());
        if self.waste() > unavoidable as u64 + self.bytes / 8 {
            self.compact();
        }
    }

    /// Copies the records out of all blocks that hold anything else, and frees all spare capacity.
    pub(super) fn shrink(&mut self) {
        self.compact_where(|chunk| chunk.shared.is_some() || chunk.bytes() < chunk.block.len());
        self.chunks.shrink_to_fit();
    }

    /// Copies the records out of sparse chunks, which releases their blocks.
    #[cold]
    fn compact(&mut self) {
        self.compact_where(Chunk::is_sparse);
    }

    fn compact_where(&mut self, must_copy: impl Fn(&Chunk) -> bool) {
        // Rotate in place, because a second deque would need memory when it is scarce.
        for _ in 0..self.chunks.len() {
            match self.chunks.pop_front().filter(|chunk| chunk.filled > 0) {
                Some(chunk) if must_copy(&chunk) => chunk.copy_to(&mut self.chunks),
                Some(chunk) => self.chunks.push_back(chunk),
                None => {}
            }
        }
        (self.allocated, self.empty) = (Allocated::default(), 0);
        for chunk in &self.chunks {
            self.allocated.add(chunk);
        }
        self.waste_kept = self.waste();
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

    /// Returns the index of the chunk that has a record, and the record's slot.
    #[inline]
    fn find_slot(&mut self, position: u64) -> Option<(usize, Slot)> {
        let at = self.find(position)?;
        let chunk = &self.chunks[at];
        let slot = chunk.slots[(position - chunk.first) as usize];
        slot.is_filled().then_some((at, slot))
    }

    #[inline]
    pub(crate) fn get(&mut self, position: u64) -> Option<Record<'_>> {
        let Some((at, slot)) = self.find_slot(position) else {
            return self.get_from_window(position);
        };
        Some(slot.record_in(&self.chunks[at].block))
    }

    fn get_from_window(&mut self, position: u64) -> Option<Record<'_>> {
        let mut windows = self.windows.iter_mut().rev();
        let (at, window) = windows.find_map(|window| Some((window.find(position)?, window)))?;
        let (record, is_first_use) = window.use_slot(at);
        self.window_uses += u64::from(is_first_use);
        Some(record)
    }

    /// Whether a record is present. Unlike [`Self::get`], this does not count as a use.
    pub(super) fn contains(&mut self, position: u64) -> bool {
        self.find_slot(position).is_some()
            || self
                .windows
                .iter_mut()
                .any(|window| window.find(position).is_some())
    }

    /// Returns how many records of windows have been used since windows were last added.
    pub(super) fn window_uses(&self) -> u64 {
        self.window_uses
    }

    /// Adds windows that were read. Of the earlier ones, those with the fewest unused records are
    /// evicted until the rest takes at most `kept_bytes`.
    pub(super) fn add_windows(&mut self, mut windows: Vec<RecordWindow>, kept_bytes: u64) {
        self.windows.sort_by_key(RecordWindow::unused);
        while self.windows.len() > WINDOWS_KEPT_MAX || self.window_bytes() > kept_bytes {
            self.windows.remove(0);
        }
        self.windows.append(&mut windows);
        self.window_uses = 0;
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
            preload(
                next.iter()
                    .take(PRELOADED)
                    .map(|slot| (&chunk.block[..], slot.offset)),
            );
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
            if chunk.filled == 0 {
                self.empty -= 1;
            } else {
                self.allocated.remove(&chunk);
            }
        }
        self.bytes += read.bytes;
        for (at, chunk) in (from..).zip(read.chunks) {
            self.allocated.add(&chunk);
            self.chunks.insert(at, chunk);
        }
    }

    /// Releases a record if it is present.
    #[inline]
    pub(super) fn release(&mut self, position: u64) {
        if !self.windows.is_empty() {
            self.release_from_windows(&(position..position + 1));
        }
        self.release_from_chunk(position);
    }

    fn release_from_windows(&mut self, run: &Range<u64>) {
        self.windows.retain_mut(|window| {
            window.release_run(run);
            !window.is_empty()
        });
    }

    #[inline]
    fn release_from_chunk(&mut self, position: u64) {
        let Some(at) = self.find(position) else {
            return;
        };
        let chunk = &mut self.chunks[at];
        let slot = &mut chunk.slots[(position - chunk.first) as usize];
        chunk.filled -= u32::from(slot.is_filled());
        self.bytes -= u64::from(std::mem::replace(slot, Slot::EMPTY).len);
        if chunk.filled == 0 {
            self.allocated.remove(chunk);
            (chunk.block, chunk.slots, chunk.shared) = (Bytes::new(), SmallVec::new(), None);
            self.empty += 1;
            self.trim();
        }
    }

    /// Releases the records in `run`. The cost depends on how many are present, not on the run's
    /// length.
    pub(super) fn release_run(&mut self, mut run: Range<u64>) {
        self.release_from_windows(&run);
        while !run.is_empty() {
            if self.find(run.start).is_some() {
                self.release_from_chunk(run.start);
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
