//! Writes and reads page files. They do not outlive their process, so the format has no version.
//!
//! ```text
//! file    block*
//! block   record*, entry*
//! entry   for each position: the record's offset in the file (4), its length (4), its arrival time (8)
//! ```
//!
//! A block belongs to one queue. Its entries can refer to the records of earlier blocks, so a record that
//! several queues share is stored once. The entry of a gap is zero.
//!
//! The functions that take a [`PageStorage`] run on a blocking thread.

use crate::queue::{RecordBuffer, WINDOW_OVERHEAD};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::QueueId;
use warren_model::metadata::RecordMetadata;

/// The most positions of a block.
const SPAN_MAX: usize = 512;
/// A block ends once it has this fraction of a file's size.
const BLOCKS_PER_FILE: u64 = 16;
/// Records that are at most this far apart are read together.
const GAP_BYTES_MAX: u64 = 8 << 10;
pub(in crate::queue) const ENTRY_BYTES: usize = size_of::<u128>();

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
    entries_offset: u32,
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
    record_bytes: u32,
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

    /// Returns the effect of dropping the block.
    pub(super) fn as_released(&self) -> ReleasedPages {
        ReleasedPages {
            file: self.file(),
            bytes: self.used_bytes(),
            blocks: 1,
        }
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

    /// Returns the bytes of the live records, as if all had the average size.
    #[inline]
    pub(super) fn live_bytes(&self) -> u64 {
        u64::from(self.record_bytes) * u64::from(self.live_count) / u64::from(self.written_count)
    }

    /// Returns the bytes of the file that the live records use, with their entries.
    #[inline]
    pub(super) fn used_bytes(&self) -> u64 {
        self.live_bytes() + u64::from(self.live_count) * ENTRY_BYTES as u64
    }

    /// Returns the estimated memory of one record that is read.
    pub(super) fn read_cost(&self) -> u64 {
        u64::from(self.record_bytes / u32::from(self.written_count)) + WINDOW_OVERHEAD as u64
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

/// A part of a file that a queue no longer uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReleasedPages {
    pub(crate) file: u64,
    pub(crate) bytes: u64,
    /// The number of blocks that have become empty.
    pub(crate) blocks: usize,
}

/// A complete file and the summaries of its blocks.
#[derive(Debug)]
pub(crate) struct WrittenFile {
    pub(crate) file: PageFile,
    /// The size without the entries of gaps, which a rewrite would not free.
    pub(crate) used_bytes: u64,
    pub(crate) parts: Vec<FilePart>,
}

/// The blocks of one queue in a file. There is at least one.
#[derive(Debug)]
pub(crate) struct FilePart {
    pub(crate) queue: QueueId,
    pub(super) blocks: Vec<PageBlock>,
}

impl FilePart {
    pub(crate) fn positions(&self) -> Range<u64> {
        self.blocks[0].positions().start..self.blocks[self.blocks.len() - 1].positions().end
    }

    /// Returns the effect of dropping the part.
    pub(crate) fn as_released(&self) -> ReleasedPages {
        ReleasedPages {
            file: self.blocks[0].file(),
            bytes: self.blocks.iter().map(PageBlock::used_bytes).sum(),
            blocks: self.blocks.len(),
        }
    }
}

/// Where a record is, and when it arrived.
#[derive(Clone, Copy, Default)]
struct Entry {
    offset: u32,
    len: u32,
    arrived_ms: u64,
}

impl Entry {
    fn encode(self) -> [u8; ENTRY_BYTES] {
        let location = u128::from(self.offset) | u128::from(self.len) << 32;
        (location | u128::from(self.arrived_ms) << 64).to_le_bytes()
    }

    fn decode(bytes: [u8; ENTRY_BYTES]) -> Self {
        let bits = u128::from_le_bytes(bytes);
        Self {
            offset: bits as u32,
            len: (bits >> 32) as u32,
            arrived_ms: (bits >> 64) as u64,
        }
    }

    fn range(self) -> Range<u64> {
        self.offset.into()..u64::from(self.offset) + u64::from(self.len)
    }
}

/// Assembles a file from the records of one queue after another, each with ascending positions.
pub(crate) struct FileBuilder {
    number: u64,
    block_bytes: u64,
    contents: Vec<u8>,
    used_bytes: u64,
    parts: Vec<FilePart>,
    /// The entry and the priority of each position of the last block, while it is open.
    open: Vec<(Entry, Option<u8>)>,
}

impl FileBuilder {
    /// Starts a file of about `bytes`, where full files have `file_bytes`.
    pub(crate) fn new(number: u64, bytes: u64, file_bytes: u64) -> Self {
        Self {
            number,
            block_bytes: file_bytes / BLOCKS_PER_FILE,
            contents: Vec::with_capacity((bytes + bytes / 16) as usize),
            used_bytes: 0,
            parts: Vec::new(),
            open: Vec::new(),
        }
    }

    /// Adds the records of some queues. Those that share their memory share their place in the file.
    pub(crate) fn push_all<'a>(
        &mut self,
        queues: impl ExactSizeIterator<Item = (QueueId, &'a RecordBuffer)>,
    ) {
        let (may_share, mut offsets) = (queues.len() > 1, BTreeMap::new());
        for (queue, records) in queues {
            for (position, record) in records.iter() {
                let bytes = record.bytes();
                self.open_block(queue, position, bytes, record.arrived_ms);
                let offset = match may_share {
                    true => *offsets
                        .entry((bytes.as_ptr(), bytes.len()))
                        .or_insert_with(|| self.store(bytes)),
                    false => self.store(bytes),
                };
                self.add_entry(position, (offset, bytes), record.arrived_ms);
            }
        }
    }

    pub(crate) fn push(&mut self, queue: QueueId, position: u64, record: &[u8], arrived_ms: u64) {
        self.open_block(queue, position, record, arrived_ms);
        let offset = self.store(record);
        self.add_entry(position, (offset, record), arrived_ms);
    }

    fn store(&mut self, record: &[u8]) -> u32 {
        self.used_bytes += record.len() as u64;
        self.contents.extend_from_slice(record);
        (self.contents.len() - record.len()) as u32
    }

    /// Begins a block, unless the last one has room for the record.
    fn open_block(&mut self, queue: QueueId, position: u64, record: &[u8], arrived_ms: u64) {
        let own = self.parts.last().filter(|part| part.queue == queue);
        let has_room = |block: &PageBlock| {
            position - block.location.first < SPAN_MAX as u64
                && u64::from(block.record_bytes) < self.block_bytes
        };
        if own.is_some_and(|part| part.blocks.last().is_some_and(has_room)) {
            return;
        }
        self.finish_block();
        let block = PageBlock {
            location: BlockLocation {
                file: self.number,
                entries_offset: 0,
                first: position,
                span: 0,
            },
            live: Default::default(),
            live_count: 0,
            written_count: 0,
            record_bytes: 0,
            body_bytes: 0,
            arrived_ms,
            priorities: Priorities::Equal(RecordMetadata::of(record).priority),
        };
        match self.parts.last_mut().filter(|part| part.queue == queue) {
            Some(part) => part.blocks.push(block),
            None => self.parts.push(FilePart {
                queue,
                blocks: vec![block],
            }),
        }
    }

    fn add_entry(&mut self, position: u64, (offset, record): (u32, &[u8]), arrived_ms: u64) {
        let Some(block) = self
            .parts
            .last_mut()
            .and_then(|part| part.blocks.last_mut())
        else {
            return;
        };
        let (metadata, len) = (RecordMetadata::of(record), record.len() as u32);
        let n = (position - block.location.first) as usize;
        self.open.resize(n, (Entry::default(), metadata.priority));
        let entry = Entry {
            offset,
            len,
            arrived_ms,
        };
        self.open.push((entry, metadata.priority));
        self.used_bytes += ENTRY_BYTES as u64;
        block.location.span = n as u16 + 1;
        let (word, bit) = block.bit_of(position);
        block.live[word] |= bit;
        block.live_count += 1;
        block.written_count += 1;
        block.record_bytes += len;
        block.body_bytes += metadata.body_bytes;
    }

    fn finish_block(&mut self) {
        let Some(block) = self
            .parts
            .last_mut()
            .and_then(|part| part.blocks.last_mut())
        else {
            return;
        };
        if self.open.windows(2).any(|pair| pair[0].1 != pair[1].1) {
            block.priorities = Priorities::Mixed(self.open.iter().map(|entry| entry.1).collect());
        }
        block.location.entries_offset = self.contents.len() as u32;
        let entries = self.open.drain(..).flat_map(|(entry, _)| entry.encode());
        self.contents.extend(entries);
    }

    pub(crate) fn finish(mut self) -> (Bytes, WrittenFile) {
        self.finish_block();
        let written = WrittenFile {
            file: PageFile {
                number: self.number,
                bytes: self.contents.len() as u64,
            },
            used_bytes: self.used_bytes,
            parts: self.parts,
        };
        (self.contents.into(), written)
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
        let mut entries = match self.read_entries(storage) {
            Ok(entries) => entries,
            Err(error) => return self.positions.iter().for_each(|at| each(*at, Err(error))),
        };
        // The records that another queue has stored precede the block's own.
        entries.sort_by_key(|(_, entry)| entry.offset);
        let is_near = |a: Entry, b: Entry| b.range().start <= a.range().end + GAP_BYTES_MAX;
        let mut records = Vec::with_capacity(entries.len());
        for near in entries.chunk_by(|a, b| is_near(a.1, b.1)) {
            self.read_records(near, storage, &mut records);
        }
        records.sort_by_key(|(position, ..)| *position);
        for (position, arrived_ms, record) in &records {
            let record = record.as_deref().map_err(|error| *error);
            each(*position, record.map(|record| (record, *arrived_ms)));
        }
    }

    fn read_entries(
        &self,
        storage: &mut impl PageStorage,
    ) -> Result<Vec<(u64, Entry)>, PageReadError> {
        let (Some(&first), Some(&last)) = (self.positions.first(), self.positions.last()) else {
            return Ok(Vec::new());
        };
        let offset_of = |position: u64| {
            let skipped = (position - self.location.first) * ENTRY_BYTES as u64;
            u64::from(self.location.entries_offset) + skipped
        };
        let table = storage.read(self.location.file, offset_of(first)..offset_of(last + 1))?;
        let (encoded, _) = table.as_chunks::<ENTRY_BYTES>();
        let decode = |at: &u64| Some((*at, Entry::decode(*encoded.get((at - first) as usize)?)));
        let entries: Option<_> = self.positions.iter().map(decode).collect();
        entries.ok_or(PageReadError::Lost)
    }

    /// Appends the position, the arrival time and the record of each entry to `records`.
    fn read_records(
        &self,
        entries: &[(u64, Entry)],
        storage: &mut impl PageStorage,
        records: &mut Vec<(u64, u64, Result<Bytes, PageReadError>)>,
    ) {
        let (Some((_, first)), Some((_, last))) = (entries.first(), entries.last()) else {
            return;
        };
        let read = storage.read(self.location.file, first.range().start..last.range().end);
        if read == Err(PageReadError::Lost) && entries.len() > 1 {
            // Damage must cost only the messages that it overlaps.
            let (front, back) = entries.split_at(entries.len() / 2);
            self.read_records(front, storage, records);
            return self.read_records(back, storage, records);
        }
        records.extend(entries.iter().map(|(position, entry)| {
            let start = (entry.offset - first.offset) as usize;
            let record = read.as_ref().map_err(|error| *error).and_then(|bytes| {
                let record = bytes.get(start..start + entry.len as usize);
                Ok(bytes.slice_ref(record.ok_or(PageReadError::Lost)?))
            });
            (*position, entry.arrived_ms, record)
        }));
    }
}
