//! The format of a chunk, which holds messages that have left the log. A body is stored once,
//! however many of the shard's queues hold it.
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

use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::QueueId;
use warren_queue::stored;

const VERSION: u8 = 1;
const SUMMARY_BYTES: u64 = 17;
const SECTION_BYTES: u64 = 32;
pub(super) const RUN_BYTES: u64 = 16;
pub(super) const OFFSET_BYTES: u64 = 4;

/// The summary of a chunk, together with the number of its file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct ChunkSummary {
    pub(super) number: u64,
    pub(super) bytes: u64,
    pub(super) values: u32,
    pub(super) largest_value: u32,
    pub(super) sections: Vec<Section>,
}

/// The messages of one queue in a chunk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Section {
    pub(super) queue: QueueId,
    pub(super) positions: Range<u64>,
    pub(super) messages: u32,
    /// The section's part of the chunk's list of runs.
    runs: Range<u32>,
}

/// Messages with consecutive positions and consecutive values.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Run {
    pub(super) position: u64,
    pub(super) value: u32,
    pub(super) count: u32,
}

impl ChunkSummary {
    /// Decodes the summary at the start of `bytes`. Returns `None` if it is malformed.
    pub(super) fn decode(number: u64, mut bytes: &[u8]) -> Option<Self> {
        bytes
            .try_get_u8()
            .ok()
            .filter(|version| *version == VERSION)?;
        let mut summary = Self {
            number,
            bytes: bytes.try_get_u32_le().ok()?.into(),
            values: bytes.try_get_u32_le().ok()?,
            largest_value: bytes.try_get_u32_le().ok()?,
            sections: Vec::new(),
        };
        for _ in 0..bytes.try_get_u32_le().ok()? {
            let first_run = summary.runs();
            let section = Section {
                queue: QueueId(bytes.try_get_u64_le().ok()?),
                positions: bytes.try_get_u64_le().ok()?..bytes.try_get_u64_le().ok()?,
                messages: bytes.try_get_u32_le().ok()?,
                runs: first_run..first_run.checked_add(bytes.try_get_u32_le().ok()?)?,
            };
            let is_sorted = (summary.sections.last()).is_none_or(|last| last.queue < section.queue);
            if !is_sorted || section.positions.is_empty() {
                return None;
            }
            summary.sections.push(section);
        }
        (summary.offsets().end <= summary.bytes).then_some(summary)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(VERSION);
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
            out.put_u32_le(section.runs.end - section.runs.start);
        }
    }

    pub(super) fn section(&self, queue: QueueId) -> Option<&Section> {
        let at = (self.sections).binary_search_by_key(&queue, |section| section.queue);
        self.sections.get(at.ok()?)
    }

    /// Returns the number of messages, counting each once per queue.
    pub(super) fn messages(&self) -> u64 {
        self.sections.iter().map(|s| u64::from(s.messages)).sum()
    }

    /// Returns the byte range of a section's runs.
    pub(super) fn runs_of(&self, section: &Section) -> Range<u64> {
        self.run_at(section.runs.start)..self.run_at(section.runs.end)
    }

    /// Returns the byte range of the offsets. The values follow it.
    pub(super) fn offsets(&self) -> Range<u64> {
        let start = self.run_at(self.runs());
        start..start + (u64::from(self.values) + 1) * OFFSET_BYTES
    }

    /// Returns the byte range of the two offsets that enclose a value.
    pub(super) fn offsets_of(&self, value: u32) -> Option<Range<u64>> {
        let start = self.offsets().start + u64::from(value) * OFFSET_BYTES;
        (value < self.values).then_some(start..start + 2 * OFFSET_BYTES)
    }

    /// Decodes the bytes at [`Self::offsets_of`] into the value's byte range.
    pub(super) fn value_range(&self, mut offsets: &[u8]) -> Option<Range<u64>> {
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

impl Run {
    /// Decodes the bytes at [`ChunkSummary::runs_of`].
    pub(super) fn decode_all(bytes: &[u8]) -> Vec<Self> {
        let runs = bytes.chunks_exact(RUN_BYTES as usize).map(|mut run| Self {
            position: run.get_u64_le(),
            value: run.get_u32_le(),
            count: run.get_u32_le(),
        });
        runs.collect()
    }

    /// Returns the number of the value at `position` in a section's runs.
    pub(super) fn find(runs: &[Self], position: u64) -> Option<u32> {
        Self::values_from(runs, position).map(|values| values.start)
    }

    /// Returns the numbers of the values from `position` to the end of its run.
    pub(super) fn values_from(runs: &[Self], position: u64) -> Option<Range<u32>> {
        let run = runs[..runs.partition_point(|run| run.position <= position)].last()?;
        let n = u32::try_from(position - run.position).ok()?;
        let end = run.value.checked_add(run.count)?;
        (n < run.count).then(|| run.value + n..end)
    }
}

/// A value that has yet to be copied into a chunk.
struct PendingValue {
    source: usize,
    range: Range<usize>,
    arrived_ms: u64,
}

impl PendingValue {
    fn len(&self) -> usize {
        stored::value_len(self.range.len(), self.arrived_ms)
    }
}

/// Assembles a chunk. It refers to its sources, and copies each value once at the end.
#[derive(Default)]
pub(super) struct ChunkBuilder {
    sources: Vec<Bytes>,
    values: Vec<PendingValue>,
    /// For each queue, the position of each message and its index in `values`.
    queues: BTreeMap<QueueId, Vec<(u64, usize)>>,
    bytes: u64,
}

impl ChunkBuilder {
    /// Adds a log entry or a chunk, and returns its handle for [`Self::add_value`].
    pub(super) fn add_source(&mut self, source: Bytes) -> usize {
        self.sources.push(source);
        self.sources.len() - 1
    }

    /// Adds a value and returns its handle for [`Self::add_message`]. It consists of a range of a
    /// source, followed by `arrived_ms` unless that is 0.
    pub(super) fn add_value(
        &mut self,
        source: usize,
        range: Range<usize>,
        arrived_ms: u64,
    ) -> usize {
        let value = PendingValue {
            source,
            range,
            arrived_ms,
        };
        self.bytes += value.len() as u64;
        self.values.push(value);
        self.values.len() - 1
    }

    /// Adds a message. A queue's messages must be added in ascending order of position.
    pub(super) fn add_message(&mut self, queue: QueueId, position: u64, value: usize) {
        self.bytes += OFFSET_BYTES;
        self.queues
            .entry(queue)
            .or_default()
            .push((position, value));
    }

    /// Returns the approximate size of the chunk so far.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the chunk and its summary, or `None` if no message was added.
    pub(super) fn finish(self, number: u64) -> Option<(ChunkSummary, Bytes)> {
        let (sections, runs, values) = self.lay_out();
        let mut summary = ChunkSummary {
            number,
            bytes: 0,
            values: values.len() as u32,
            largest_value: values.iter().map(|value| value.len() as u32).max()?,
            sections,
        };
        let mut offset = summary.offsets().end;
        summary.bytes = offset + values.iter().map(|value| value.len() as u64).sum::<u64>();
        let mut out = Vec::with_capacity(summary.bytes as usize);
        summary.encode(&mut out);
        for run in runs {
            out.put_u64_le(run.position);
            out.put_u32_le(run.value);
            out.put_u32_le(run.count);
        }
        out.put_u32_le(offset as u32);
        for value in &values {
            offset += value.len() as u64;
            out.put_u32_le(offset as u32);
        }
        for value in values {
            let record = &self.sources[value.source][value.range.clone()];
            stored::append_value(&mut out, record, value.arrived_ms);
        }
        Some((summary, out.into()))
    }

    /// Numbers the values in the order of their first use, and groups the messages into runs.
    fn lay_out(&self) -> (Vec<Section>, Vec<Run>, Vec<&PendingValue>) {
        let (mut sections, mut runs, mut values) = (Vec::new(), Vec::<Run>::new(), Vec::new());
        let mut numbers = vec![None; self.values.len()];
        for (&queue, messages) in &self.queues {
            let (first_run, mut end) = (runs.len(), 0);
            for &(position, handle) in messages {
                let value = *numbers[handle].get_or_insert_with(|| {
                    values.push(&self.values[handle]);
                    values.len() as u32 - 1
                });
                match runs[first_run..].last_mut() {
                    Some(run) if position == end && value == run.value + run.count => {
                        run.count += 1
                    }
                    Some(_) | None => runs.push(Run {
                        position,
                        value,
                        count: 1,
                    }),
                }
                end = position + 1;
            }
            sections.push(Section {
                queue,
                positions: runs[first_run].position..end,
                messages: messages.len() as u32,
                runs: first_run as u32..runs.len() as u32,
            });
        }
        (sections, runs, values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
