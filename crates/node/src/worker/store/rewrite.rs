//! Copies the live messages of chunks into a new chunk, to free dead space or to send them in a
//! snapshot.

use super::Generation;
use super::chunk::{ChunkBuilder, ChunkSummary, Run};
use super::dense::DenseSource;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::index::Extent;
use warren_queue::shard::ShardState;
use warren_storage::StorageError;

/// A chunk, and a copy of the parts of the queue indexes that say which of its messages are live.
pub(super) struct LiveChunk {
    pub(super) summary: Arc<ChunkSummary>,
    /// For each section, the extents that overlap it.
    extents: Vec<Vec<Extent>>,
}

/// A live message of a chunk.
pub(super) struct LiveMessage {
    pub(super) queue: QueueId,
    pub(super) position: u64,
    value: usize,
    /// The value's byte range in the chunk.
    bytes: Range<u64>,
}

impl LiveChunk {
    pub(super) fn new(summary: Arc<ChunkSummary>, state: &ShardState) -> Self {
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
    pub(super) fn keys(&self) -> impl Iterator<Item = (QueueId, u64)> {
        let sections = self.summary.sections.iter().zip(&self.extents);
        sections.flat_map(|(section, extents)| {
            live_positions(extents, &section.positions).map(|position| (section.queue, position))
        })
    }

    /// Lists the live messages, reading everything but the values.
    pub(super) fn live_messages(
        &self,
        generation: &Generation,
    ) -> Result<Vec<LiveMessage>, StorageError> {
        let summary = &*self.summary;
        let directory = self.read(generation, summary.offsets().end)?;
        let malformed = || generation.malformed_chunk(summary.number);
        let mut messages = Vec::new();
        for (section, extents) in summary.sections.iter().zip(&self.extents) {
            let runs = Run::decode_all(&slice(&directory, summary.runs_of(section)));
            for position in live_positions(extents, &section.positions) {
                // Only a recreated index of a deleted queue has positions that the chunk lacks.
                let Some(value) = Run::find(&runs, position) else {
                    continue;
                };
                let offsets = slice(&directory, summary.offsets_of(value).ok_or_else(malformed)?);
                messages.push(LiveMessage {
                    queue: section.queue,
                    position,
                    value: value as usize,
                    bytes: summary.value_range(&offsets).ok_or_else(malformed)?,
                });
            }
        }
        Ok(messages)
    }

    /// Reads the live messages. Those that share a value get the same memory.
    pub(super) fn live_values(
        &self,
        generation: &Generation,
    ) -> Result<impl Iterator<Item = ((QueueId, u64), Bytes)> + use<>, StorageError> {
        let messages = self.live_messages(generation)?;
        let end = messages.iter().map(|message| message.bytes.end).max();
        let contents = self.read(generation, end.unwrap_or(0))?;
        Ok((messages.into_iter()).map(move |m| ((m.queue, m.position), slice(&contents, m.bytes))))
    }

    /// Estimates the size of a chunk that holds only `messages`.
    pub(super) fn live_bytes(&self, messages: &[LiveMessage]) -> u64 {
        let mut sizes = vec![0; self.summary.values as usize];
        for message in messages {
            sizes[message.value] = message.bytes.end - message.bytes.start;
        }
        let directory = self.summary.offsets().end * messages.len() as u64;
        sizes.iter().sum::<u64>() + directory / self.summary.messages().max(1)
    }

    /// Adds `messages` to a new chunk.
    pub(super) fn copy_to(
        &self,
        builder: &mut ChunkBuilder,
        generation: &Generation,
        messages: &[LiveMessage],
    ) -> Result<(), StorageError> {
        let end = messages.iter().map(|message| message.bytes.end).max();
        let range = |m: &LiveMessage| m.bytes.start as usize..m.bytes.end as usize;
        let contents = self.read(generation, end.unwrap_or(0))?;
        let dense = DenseSource::new(&contents, messages.iter().map(range));
        let source = builder.add_source(dense.bytes.clone());
        let mut handles = vec![None; self.summary.values as usize];
        for message in messages {
            let add = || builder.add_value(source, dense.locate(range(message)), 0);
            let handle = *handles[message.value].get_or_insert_with(add);
            builder.add_message(message.queue, message.position, handle);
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
