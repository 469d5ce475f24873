//! The format of a chunk, which holds messages that have left the log. A body is stored once,
//! however many of the shard's queues hold it.
//! The crate's [terms](crate#terms) define sections and runs.
//!
//! Integers are little endian, and field sizes in bytes are given in parentheses.
//!
//! ```text
//! chunk    summary run* offset* value*
//! summary  version (1) chunk bytes (4) values (4) largest value (4) sections (4) section*
//! section  queue (8) first position (8) end position (8) messages (4) runs (4)
//! run      position (8) value (4) count (4)   consecutive positions with consecutive values
//! offset   (4)                                the start of each value, then the chunk's end
//! value    see `warren_queue::stored`
//! ```
//!
//! Sections and their runs are sorted by queue. Values are in the order of their first use, so a
//! queue is read sequentially. The catalog keeps the summary in memory, which lets a lookup read
//! only one queue's runs, two offsets and the value.
//!
//! A queue uses its values in [delivery order](layout). If that breaks
//! up its runs, a [list] takes their place. The top bit of the section's `runs` is then set, and the
//! chunk has version 2.

mod builder;
pub(crate) mod catalog;
pub(crate) mod chunk_io;
pub(crate) mod layout;
mod list;

pub(super) use builder::ChunkBuilder;
pub(super) use list::ListCursors;

use bytes::{Buf, BufMut};
use chunk_io::KnownFile;
use std::ops::Range;
use warren_model::QueueId;

const VERSION: u8 = 1;
const VERSION_WITH_LISTS: u8 = 2;
/// Marks a section that has a list, in its number of runs.
const HAS_LIST: u32 = 1 << 31;
const SUMMARY_BYTES: u64 = 17;
const SECTION_BYTES: u64 = 32;
pub(crate) const RUN_BYTES: u64 = 16;
pub(crate) const OFFSET_BYTES: u64 = 4;

/// The summary of a chunk, together with the number of its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ChunkSummary {
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    pub(crate) values: u32,
    pub(crate) largest_value: u32,
    pub(crate) sections: Vec<Section>,
    pub(crate) known_file: KnownFile,
}

/// The messages of one queue in a chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Section {
    pub(crate) queue: QueueId,
    pub(crate) positions: Range<u64>,
    pub(crate) messages: u32,
    /// The section's part of the chunk's list of runs.
    runs: Range<u32>,
    /// Set if that part holds a [list].
    pub(crate) cursors: Option<ListCursors>,
}

/// Messages with consecutive positions and consecutive values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Run {
    pub(crate) position: u64,
    pub(crate) value: u32,
    pub(crate) count: u32,
}

impl ChunkSummary {
    /// Decodes the summary at the start of `bytes`. Returns `None` if it is malformed.
    pub(crate) fn decode(number: u64, mut bytes: &[u8]) -> Option<Self> {
        let version = bytes.try_get_u8().ok()?;
        let mut summary = Self {
            number,
            bytes: bytes.try_get_u32_le().ok()?.into(),
            values: bytes.try_get_u32_le().ok()?,
            largest_value: bytes.try_get_u32_le().ok()?,
            sections: Vec::new(),
            known_file: KnownFile::default(),
        };
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let first_run = summary.runs();
            let queue = QueueId(bytes.try_get_u64_le().ok()?);
            let positions = bytes.try_get_u64_le().ok()?..bytes.try_get_u64_le().ok()?;
            let (messages, runs) = (bytes.try_get_u32_le().ok()?, bytes.try_get_u32_le().ok()?);
            let (has_list, runs) = (runs & HAS_LIST != 0, runs & !HAS_LIST);
            if has_list && runs != list::size_in_runs(messages) {
                return None;
            }
            let section = Section {
                queue,
                positions,
                messages,
                runs: first_run..first_run.checked_add(runs)?,
                cursors: has_list.then(ListCursors::default),
            };
            let is_sorted = summary
                .sections
                .last()
                .is_none_or(|last| last.queue < section.queue);
            if !is_sorted || section.positions.is_empty() {
                return None;
            }
            summary.sections.push(section);
        }
        (version == summary.version() && summary.offsets().end <= summary.bytes).then_some(summary)
    }

    pub(crate) fn has_lists(&self) -> bool {
        self.sections
            .iter()
            .any(|section| section.cursors.is_some())
    }

    fn version(&self) -> u8 {
        if self.has_lists() {
            VERSION_WITH_LISTS
        } else {
            VERSION
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.version());
        let sections = self.sections.len() as u32;
        for n in [self.bytes as u32, self.values, self.largest_value, sections] {
            out.put_u32_le(n);
        }
        for section in &self.sections {
            for n in [
                section.queue.0,
                section.positions.start,
                section.positions.end,
            ] {
                out.put_u64_le(n);
            }
            out.put_u32_le(section.messages);
            let flag = section.cursors.as_ref().map_or(0, |_| HAS_LIST);
            out.put_u32_le((section.runs.end - section.runs.start) | flag);
        }
    }

    pub(crate) fn section(&self, queue: QueueId) -> Option<&Section> {
        let at = self
            .sections
            .binary_search_by_key(&queue, |section| section.queue);
        self.sections.get(at.ok()?)
    }

    /// Returns the number of messages, counting each once per queue.
    pub(crate) fn messages(&self) -> u64 {
        self.sections.iter().map(|s| u64::from(s.messages)).sum()
    }

    /// Returns the byte range of a section's runs.
    pub(crate) fn runs_of(&self, section: &Section) -> Range<u64> {
        self.run_at(section.runs.start)..self.run_at(section.runs.end)
    }

    /// Returns the byte range of some entries of a section's list.
    pub(crate) fn entries_of(&self, section: &Section, entries: &Range<u32>) -> Range<u64> {
        list::bytes_of(self.run_at(section.runs.start), entries)
    }

    /// Returns the byte range of the offsets. The values follow it.
    pub(crate) fn offsets(&self) -> Range<u64> {
        let start = self.run_at(self.runs());
        start..start + (u64::from(self.values) + 1) * OFFSET_BYTES
    }

    /// Returns the byte range of the two offsets that enclose a value.
    pub(crate) fn offsets_of(&self, value: u32) -> Option<Range<u64>> {
        let start = self.offsets().start + u64::from(value) * OFFSET_BYTES;
        (value < self.values).then_some(start..start + 2 * OFFSET_BYTES)
    }

    /// Decodes the bytes at [`Self::offsets_of`] into the value's byte range.
    pub(crate) fn value_range(&self, mut offsets: &[u8]) -> Option<Range<u64>> {
        let (start, end) = (
            offsets.try_get_u32_le().ok()?,
            offsets.try_get_u32_le().ok()?,
        );
        (start <= end && u64::from(end) <= self.bytes).then_some(start.into()..end.into())
    }

    fn runs(&self) -> u32 {
        self.sections.last().map_or(0, |last| last.runs.end)
    }

    fn run_at(&self, run: u32) -> u64 {
        SUMMARY_BYTES + self.sections.len() as u64 * SECTION_BYTES + u64::from(run) * RUN_BYTES
    }
}

impl Section {
    /// Decodes the bytes at [`ChunkSummary::entries_of`] into positions and value numbers.
    pub(crate) fn decode_entries(&self, bytes: &[u8]) -> impl Iterator<Item = (u64, u32)> {
        list::decode_entries(self.positions.start, bytes)
    }
}

impl Run {
    fn single(position: u64, value: u32) -> Self {
        Self {
            position,
            value,
            count: 1,
        }
    }

    /// Appends a message to `runs`, whose positions must be lower.
    pub(crate) fn append(runs: &mut Vec<Self>, position: u64, value: u32) {
        match runs.last_mut() {
            Some(run)
                if position == run.position + u64::from(run.count)
                    && value == run.value + run.count =>
            {
                run.count += 1;
            }
            Some(_) | None => runs.push(Self::single(position, value)),
        }
    }

    /// Returns the position and the value of each message.
    pub(crate) fn messages(self) -> impl DoubleEndedIterator<Item = (u64, usize)> {
        (0..self.count).map(move |n| (self.position + u64::from(n), (self.value + n) as usize))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.position);
        out.put_u32_le(self.value);
        out.put_u32_le(self.count);
    }

    /// Decodes the bytes at [`ChunkSummary::runs_of`], which may be a list.
    pub(crate) fn decode_all(bytes: &[u8]) -> Vec<Self> {
        if let Some(runs) = list::decode_as_runs(bytes) {
            return runs;
        }
        let (runs, _) = bytes.as_chunks::<{ RUN_BYTES as usize }>();
        let runs = runs.iter().map(|run| &run[..]).map(|mut run| Self {
            position: run.get_u64_le(),
            value: run.get_u32_le(),
            count: run.get_u32_le(),
        });
        runs.collect()
    }

    /// Returns the number of the value at `position` in a section's runs.
    pub(crate) fn find(runs: &[Self], position: u64) -> Option<u32> {
        Self::values_from(runs, position).map(|values| values.start)
    }

    /// Returns the numbers of the values from `position` to the end of its run.
    pub(crate) fn values_from(runs: &[Self], position: u64) -> Option<Range<u32>> {
        let run = runs[..runs.partition_point(|run| run.position <= position)].last()?;
        let n = u32::try_from(position - run.position).ok()?;
        let end = run.value.checked_add(run.count)?;
        (n < run.count).then(|| run.value + n..end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn sample() -> (ChunkSummary, Bytes) {
        let mut builder = ChunkBuilder::default();
        let source = builder.add_source("bba".into());
        let [b, a] = [0..2, 2..3].map(|range| builder.add_value(source, range, 0));
        for (queue, position, value) in [(2, 9, b), (1, 5, a), (1, 6, b)] {
            builder.add_message(QueueId(queue), position, value);
        }
        builder.finish(7).unwrap()
    }

    #[test]
    fn encoding_is_stable_and_stores_shared_value_once() {
        let words = |words: &[u32]| words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let expected: [Vec<u8>; 7] = [
            vec![1],
            words(&[128, 2, 2, 2]),
            words(&[1, 0, 5, 0, 7, 0, 2, 1]),
            words(&[2, 0, 9, 0, 10, 0, 1, 1]),
            words(&[5, 0, 0, 2, 9, 0, 1, 1]),
            words(&[125, 126, 128]),
            b"abb".to_vec(),
        ];
        let (summary, chunk) = sample();
        assert_eq!(chunk, expected.concat());
        assert_eq!(ChunkSummary::decode(7, &chunk), Some(summary));
    }

    #[test]
    fn malformed_summary_never_panics() {
        let (summary, chunk) = sample();
        for at in 0..summary.run_at(0) as usize {
            assert_eq!(ChunkSummary::decode(7, &chunk[..at]), None);
            let mut bad = chunk.to_vec();
            bad[at] ^= 0xff;
            assert_ne!(ChunkSummary::decode(7, &bad).as_ref(), Some(&summary));
        }
    }
}
