//! Writes and reads page files. They do not outlive their process, so the format has no version.
//!
//! ```text
//! file    block*
//! block   value*, end*
//! value   record, arrival time (8)
//! end     (4) for each position, where its value ends in the block; a gap has an empty value
//! ```
//!
//! The functions that take a [`PageStorage`] run on a blocking thread.

use crate::queue::WINDOW_OVERHEAD;
use bytes::Bytes;
use std::ops::Range;
use warren_model::metadata::RecordMetadata;

/// The most positions of a block.
const SPAN_MAX: usize = 512;
/// A block ends once it has this fraction of a file's size.
const BLOCKS_PER_FILE: u64 = 16;
/// Values that are at most this far apart are read together.
const GAP_BYTES_MAX: u64 = 8 << 10;
const END_BYTES: usize = size_of::<u32>();
const TIME_BYTES: usize = size_of::<u64>();

/// A page file of one queue worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageFile {
    /// Identifies the file among those of its worker.
    pub number: u64,
    /// The size of the file's contents.
    pub bytes: u64,
}

/// The page files of one queue worker.
pub trait PageStorage {
    /// Reads a range of a file. It may block.
    ///
    /// # Errors
    /// See [`PageReadError`].
    fn read(&mut self, number: u64, range: Range<u64>) -> Result<Bytes, PageReadError>;
}

/// Why a part of a page file could not be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PageReadError {
    /// No later read can succeed.
    #[error("the page file is damaged or missing")]
    Lost,
    /// A later read may succeed.
    #[error("the page file is unreadable at present")]
    Failed,
}

#[derive(Clone, Copy, Debug)]
struct BlockLocation {
    file: u64,
    offset: u64,
    value_bytes: u32,
    first: u64,
    span: u16,
}

/// The summary of a block, which stays in memory.
#[derive(Debug)]
pub(crate) struct PageBlock {
    location: BlockLocation,
    live: [u64; SPAN_MAX / 64],
    live_count: u16,
    written_count: u16,
    body_bytes: u32,
    /// The arrival time of the first message.
    arrived_ms: u64,
    priorities: Priorities,
}

#[derive(Debug)]
enum Priorities {
    Equal(Option<u8>),
    /// The priority of each position.
    Mixed(Box<[Option<u8>]>),
}

impl PageBlock {
    pub(super) fn file(&self) -> u64 {
        self.location.file
    }

    #[inline]
    pub(super) fn positions(&self) -> Range<u64> {
        self.location.first..self.location.first + u64::from(self.location.span)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.live_count == 0
    }

    #[inline]
    pub(super) fn contains(&self, position: u64) -> bool {
        self.positions().contains(&position) && {
            let (word, bit) = self.bit_of(position);
            self.live[word] & bit != 0
        }
    }

    #[inline]
    fn bit_of(&self, position: u64) -> (usize, u64) {
        let n = position - self.location.first;
        (n as usize / 64, 1 << (n % 64))
    }

    pub(super) fn retain(&mut self, mut is_live: impl FnMut(u64) -> bool) {
        for position in self.positions().filter(|position| !is_live(*position)) {
            self.remove(&(position..position + 1));
        }
    }

    #[inline]
    pub(super) fn remove(&mut self, run: &Range<u64>) {
        let own = self.positions();
        for position in run.start.max(own.start)..run.end.min(own.end) {
            let (word, bit) = self.bit_of(position);
            self.live_count -= u16::from(self.live[word] & bit != 0);
            self.live[word] &= !bit;
        }
    }

    /// Returns the bytes of all records that were written.
    pub(super) fn written_bytes(&self) -> u64 {
        u64::from(self.location.value_bytes) - u64::from(self.written_count) * TIME_BYTES as u64
    }

    /// Returns the bytes of the live records, as if all had the average size.
    #[inline]
    pub(super) fn live_bytes(&self) -> u64 {
        self.written_bytes() * u64::from(self.live_count) / u64::from(self.written_count)
    }

    /// Returns the estimated memory of one record that is read.
    pub(super) fn read_cost(&self) -> u64 {
        self.written_bytes() / u64::from(self.written_count) + WINDOW_OVERHEAD as u64
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        let priorities = match &self.priorities {
            Priorities::Equal(_) => 0,
            Priorities::Mixed(each) => size_of_val(&**each),
        };
        // A tree that grows at its end has half-empty nodes.
        (2 * size_of::<(u64, Self)>() + priorities) as u64
    }

    pub(super) fn estimate(&self, position: u64) -> (RecordMetadata, u64) {
        let metadata = RecordMetadata {
            body_bytes: self.body_bytes / u32::from(self.written_count),
            priority: self.priority_run(&(position..position + 1)).0,
            ..RecordMetadata::default()
        };
        (metadata, self.arrived_ms)
    }

    pub(super) fn priority_run(&self, run: &Range<u64>) -> (Option<u8>, u64) {
        match &self.priorities {
            Priorities::Equal(priority) => (*priority, run.end.min(self.positions().end)),
            Priorities::Mixed(each) => {
                let n = run.start - self.location.first;
                (each[n as usize], run.start + 1)
            }
        }
    }

    /// Returns the body bytes of a run of live messages, if it is the whole block.
    pub(super) fn body_bytes(&self, run: Range<u64>) -> Option<u64> {
        (run == self.positions()).then_some(self.body_bytes.into())
    }

    pub(super) fn empty_read(&self) -> BlockRead {
        BlockRead {
            location: self.location,
            positions: Vec::new(),
        }
    }

    pub(super) fn full_read(&self) -> BlockRead {
        BlockRead {
            location: self.location,
            positions: self.positions().filter(|at| self.contains(*at)).collect(),
        }
    }
}

/// A complete file and the summaries of its blocks.
#[derive(Debug)]
pub(crate) struct WrittenFile {
    pub(crate) file: PageFile,
    pub(super) blocks: Vec<PageBlock>,
}

/// Assembles a file from records with ascending positions.
pub(crate) struct FileBuilder {
    number: u64,
    block_bytes: u64,
    contents: Vec<u8>,
    blocks: Vec<PageBlock>,
    /// The end and the priority of each position of the last block, while it is open.
    open: Vec<(u32, Option<u8>)>,
}

impl FileBuilder {
    /// Starts a file for about `bytes` of records, where full files have `file_bytes`.
    pub(crate) fn new(number: u64, bytes: u64, file_bytes: u64) -> Self {
        Self {
            number,
            block_bytes: file_bytes / BLOCKS_PER_FILE,
            contents: Vec::with_capacity((bytes + bytes / 16) as usize),
            blocks: Vec::new(),
            open: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, position: u64, record: &[u8], arrived_ms: u64) {
        let metadata = RecordMetadata::of(record);
        let has_room = |block: &PageBlock| {
            position - block.location.first < SPAN_MAX as u64
                && u64::from(block.location.value_bytes) < self.block_bytes
        };
        if !self.blocks.last().is_some_and(has_room) {
            self.finish_block();
            self.begin_block(position, metadata.priority, arrived_ms);
        }
        let Some(block) = self.blocks.last_mut() else {
            return;
        };
        let gap = self.open.last().copied().unwrap_or_default();
        let n = (position - block.location.first) as usize;
        self.open.resize(n, gap);
        self.contents.extend_from_slice(record);
        self.contents.extend_from_slice(&arrived_ms.to_le_bytes());
        block.location.value_bytes += (record.len() + TIME_BYTES) as u32;
        block.location.span = n as u16 + 1;
        self.open
            .push((block.location.value_bytes, metadata.priority));
        let (word, bit) = block.bit_of(position);
        block.live[word] |= bit;
        block.live_count += 1;
        block.written_count += 1;
        block.body_bytes += metadata.body_bytes;
    }

    fn begin_block(&mut self, first: u64, priority: Option<u8>, arrived_ms: u64) {
        self.blocks.push(PageBlock {
            location: BlockLocation {
                file: self.number,
                offset: self.contents.len() as u64,
                value_bytes: 0,
                first,
                span: 0,
            },
            live: Default::default(),
            live_count: 0,
            written_count: 0,
            body_bytes: 0,
            arrived_ms,
            priorities: Priorities::Equal(priority),
        });
    }

    fn finish_block(&mut self) {
        if let Some(block) = self.blocks.last_mut()
            && self.open.windows(2).any(|pair| pair[0].1 != pair[1].1)
        {
            block.priorities = Priorities::Mixed(self.open.iter().map(|entry| entry.1).collect());
        }
        let ends = self.open.drain(..).flat_map(|(end, _)| end.to_le_bytes());
        self.contents.extend(ends);
    }

    pub(crate) fn finish(mut self) -> (Bytes, WrittenFile) {
        self.finish_block();
        let file = PageFile {
            number: self.number,
            bytes: self.contents.len() as u64,
        };
        let blocks = self.blocks;
        (self.contents.into(), WrittenFile { file, blocks })
    }
}

/// A read of some records of one block.
#[derive(Debug)]
pub(crate) struct BlockRead {
    location: BlockLocation,
    positions: Vec<u64>,
}

/// A record and its arrival time.
pub(crate) type PagedRecord<'a> = Result<(&'a [u8], u64), PageReadError>;

impl BlockRead {
    pub(crate) fn file(&self) -> u64 {
        self.location.file
    }

    pub(super) fn push(&mut self, position: u64) {
        self.positions.push(position);
    }

    /// Passes each position to `each` in ascending order, with its record.
    pub(crate) fn perform(
        mut self,
        storage: &mut impl PageStorage,
        each: &mut impl FnMut(u64, PagedRecord<'_>),
    ) {
        self.positions.sort_unstable();
        self.positions.dedup();
        match self.locate_values(storage) {
            Ok(values) => {
                for near in
                    values.chunk_by(|a, b| b.1.start.saturating_sub(a.1.end) <= GAP_BYTES_MAX)
                {
                    self.read_values(near, storage, each);
                }
            }
            Err(error) => self.positions.iter().for_each(|at| each(*at, Err(error))),
        }
    }

    /// Returns each position with the range of its value in the file.
    fn locate_values(
        &self,
        storage: &mut impl PageStorage,
    ) -> Result<Vec<(u64, Range<u64>)>, PageReadError> {
        let BlockLocation { offset, first, .. } = self.location;
        let start = offset + u64::from(self.location.value_bytes);
        let len = u64::from(self.location.span) * END_BYTES as u64;
        let table = storage.read(self.file(), start..start + len)?;
        let (ends, _) = table.as_chunks::<END_BYTES>();
        let end_of = |n: usize| Some(offset + u64::from(u32::from_le_bytes(*ends.get(n)?)));
        let locate = |position: &u64| {
            let n = (position - first) as usize;
            let value = n.checked_sub(1).map_or(Some(offset), end_of)?..end_of(n)?;
            Some((*position, value))
        };
        let values: Option<_> = self.positions.iter().map(locate).collect();
        values.ok_or(PageReadError::Lost)
    }

    fn read_values(
        &self,
        values: &[(u64, Range<u64>)],
        storage: &mut impl PageStorage,
        each: &mut impl FnMut(u64, PagedRecord<'_>),
    ) {
        let (Some((_, first)), Some((_, last))) = (values.first(), values.last()) else {
            return;
        };
        let read = storage.read(self.file(), first.start..last.end);
        if read == Err(PageReadError::Lost) && values.len() > 1 {
            // Damage must cost only the messages that it overlaps.
            let (front, back) = values.split_at(values.len() / 2);
            self.read_values(front, storage, each);
            return self.read_values(back, storage, each);
        }
        for (position, range) in values {
            let within = (range.start - first.start) as usize..(range.end - first.start) as usize;
            let record = read.as_ref().map_err(|error| *error).and_then(|bytes| {
                let value = bytes.get(within).and_then(<[u8]>::split_last_chunk);
                let (record, time) = value.ok_or(PageReadError::Lost)?;
                Ok((record, u64::from_le_bytes(*time)))
            });
            each(*position, record);
        }
    }
}
