//! Copies the live messages of chunks into a new chunk, to free dead space or to send them in a
//! snapshot.
//! The crate's [terms](crate#terms) define sections and runs.
//!
//! Cost: memory grows with a chunk's runs and values. A small chunk of a wide fanout has far more
//! messages than either, and all shards may rewrite at once.

use super::dense::DenseSource;
use crate::Generation;
use crate::chunk::{ChunkBuilder, ChunkSummary, Run};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::index::Extent;
use warren_queue::shard::ShardState;
use warren_storage::StorageError;

/// A chunk, and a copy of the parts of the queue indexes that say which of its messages are live.
pub(crate) struct LiveChunk {
    pub(crate) summary: Arc<ChunkSummary>,
    /// For each section, the extents that overlap it.
    extents: Vec<Vec<Extent>>,
}

/// The live messages of a chunk.
pub(crate) struct LiveMessages {
    sections: Vec<(QueueId, Vec<Run>)>,
    /// The byte range of each value in the chunk, or `None` if no live message has it.
    values: Vec<Option<Range<u64>>>,
}

impl LiveMessages {
    pub(crate) fn count(&self) -> u64 {
        let runs = self.sections.iter().flat_map(|(_, runs)| runs);
        runs.map(|run| u64::from(run.count)).sum()
    }

    fn ranges(&self) -> impl Iterator<Item = &Range<u64>> {
        self.values.iter().flatten()
    }

    /// Returns the end of the last live value in the chunk.
    fn end(&self) -> u64 {
        self.ranges().map(|bytes| bytes.end).max().unwrap_or(0)
    }

    /// Returns each message with the element of `by_value` for its value, which must be present.
    fn paired_with<T: Clone>(
        self,
        by_value: Vec<Option<T>>,
    ) -> impl Iterator<Item = ((QueueId, u64), T)> {
        let messages = self.sections.into_iter().flat_map(|(queue, runs)| {
            let messages = runs.into_iter().flat_map(Run::messages);
            messages.map(move |(position, value)| ((queue, position), value))
        });
        messages.filter_map(move |(key, value)| Some((key, by_value[value].clone()?)))
    }

    /// Converts the range of each live value, for [`Self::paired_with`].
    fn map_values<T>(&self, mut convert: impl FnMut(&Range<u64>) -> T) -> Vec<Option<T>> {
        Vec::from_iter(
            self.values
                .iter()
                .map(|bytes| bytes.as_ref().map(&mut convert)),
        )
    }
}

impl LiveChunk {
    pub(crate) fn new(summary: Arc<ChunkSummary>, state: &ShardState) -> Self {
        let extents = summary.sections.iter().map(|section| {
            let index = state.queue(section.queue).into_iter();
            index
                .flat_map(|index| index.extents_from(section.positions.start))
                .take_while(|extent| extent.first < section.positions.end)
                .cloned()
                .collect()
        });
        Self {
            extents: extents.collect(),
            summary,
        }
    }

    /// Returns the queue and position of each live message in the chunk's ranges, in order.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (QueueId, u64)> {
        let sections = self.summary.sections.iter().zip(&self.extents);
        sections.flat_map(|(section, extents)| {
            live_positions(extents, &section.positions).map(|position| (section.queue, position))
        })
    }

    /// Lists the live messages from each queue's `first_position` on, reading everything but the values.
    pub(crate) fn live_messages(
        &self,
        generation: &Generation,
        first_position: impl Fn(QueueId) -> u64,
    ) -> Result<LiveMessages, StorageError> {
        let summary = &*self.summary;
        let directory = self.read(generation, summary.offsets().end)?;
        let malformed = || generation.malformed_chunk(summary.number);
        let (mut sections, mut values) = (Vec::new(), vec![None; summary.values as usize]);
        for (section, extents) in summary.sections.iter().zip(&self.extents) {
            let runs = Run::decode_all(&slice(&directory, summary.runs_of(section)));
            let (first, mut live) = (first_position(section.queue), Vec::new());
            for position in live_positions(extents, &section.positions).filter(|at| *at >= first) {
                // Only a recreated index of a deleted queue has positions that the chunk lacks.
                let Some(value) = Run::find(&runs, position) else {
                    continue;
                };
                let offsets = slice(&directory, summary.offsets_of(value).ok_or_else(malformed)?);
                values[value as usize] = Some(summary.value_range(&offsets).ok_or_else(malformed)?);
                Run::append(&mut live, position, value);
            }
            sections.push((section.queue, live));
        }
        Ok(LiveMessages { sections, values })
    }

    /// Reads the live messages. Those that share a value get the same memory.
    pub(crate) fn live_values(
        &self,
        generation: &Generation,
    ) -> Result<impl Iterator<Item = ((QueueId, u64), Bytes)> + use<>, StorageError> {
        let messages = self.live_messages(generation, |_| 0)?;
        let contents = self.read(generation, messages.end())?;
        let values = messages.map_values(|bytes| slice(&contents, bytes.clone()));
        Ok(messages.paired_with(values))
    }

    /// Estimates the size of a chunk that holds only `messages`.
    pub(crate) fn live_bytes(&self, messages: &LiveMessages) -> u64 {
        let sizes = messages.ranges().map(|bytes| bytes.end - bytes.start);
        let directory = self.summary.offsets().end * messages.count();
        sizes.sum::<u64>() + directory / self.summary.messages().max(1)
    }

    /// Adds `messages` to a new chunk.
    pub(crate) fn copy_to(
        &self,
        builder: &mut ChunkBuilder,
        generation: &Generation,
        messages: LiveMessages,
    ) -> Result<(), StorageError> {
        let range = |bytes: &Range<u64>| bytes.start as usize..bytes.end as usize;
        let contents = self.read(generation, messages.end())?;
        let dense = DenseSource::new(&contents, messages.ranges().map(range));
        let source = builder.add_source(dense.bytes.clone());
        let handles =
            messages.map_values(|bytes| builder.add_value(source, dense.locate(range(bytes)), 0));
        for ((queue, position), handle) in messages.paired_with(handles) {
            builder.add_message(queue, position, handle);
        }
        Ok(())
    }

    fn read(&self, generation: &Generation, end: u64) -> Result<Bytes, StorageError> {
        generation.read_used_chunk(&self.summary, 0..end)
    }
}

fn live_positions(extents: &[Extent], within: &Range<u64>) -> impl Iterator<Item = u64> {
    extents.iter().flat_map(move |extent| {
        (extent.first.max(within.start)..extent.end().min(within.end))
            .filter(|position| extent.is_live((position - extent.first) as u32))
    })
}

fn slice(bytes: &Bytes, range: Range<u64>) -> Bytes {
    bytes.slice(range.start as usize..range.end as usize)
}
