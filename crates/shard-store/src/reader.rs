//! Reads stored messages, wherever they are: in a chunk, or under a key of their own.
//! The crate's [terms](crate#terms) define runs.
//!
//! A reader serves one batch of lookups on a blocking thread. It reads ahead while the lookups are
//! sequential, so draining a queue takes few reads and random lookups read little.
//!
//! A bad block fails only the lookups that need it. A damaged chunk's messages come from its
//! [patch](crate::repair) once they have been recovered.

mod batch;

#[cfg(test)]
pub(super) use batch::{Wanted, read_section};

use crate::Generation;
use crate::checkpoint::state_keys;
use crate::chunk::catalog::Catalog;
use crate::chunk::{ChunkSummary, OFFSET_BYTES, Run};
use bytes::Bytes;
use parking_lot::RwLock;
use std::ops::Range;
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::stream_read::StoredValues;
use warren_storage::{Space, StorageError};

/// The most that is read beyond the requested bytes.
const READ_AHEAD_BYTES_MAX: u64 = 256 << 10;
/// A lookup this close after the previous read still counts as sequential.
const GAP_BYTES_MAX: u64 = 4096;

/// Reads the messages that have left the log. Its reads block on the disk.
pub struct MessageReader {
    generation: Generation,
    catalog: Arc<RwLock<Catalog>>,
    /// The runs that were read last, with their chunk number and queue.
    runs: Option<((u64, QueueId), Vec<Run>)>,
    offsets: Window,
    values: Window,
}

/// The bytes that were read last from one part of a chunk.
#[derive(Default)]
struct Window {
    chunk: Option<u64>,
    start: u64,
    bytes: Bytes,
}

impl MessageReader {
    pub(crate) fn new(generation: Generation, catalog: Arc<RwLock<Catalog>>) -> Self {
        Self {
            generation,
            catalog,
            runs: None,
            offsets: Window::default(),
            values: Window::default(),
        }
    }

    /// Returns a message's stored value, or `None` if it has been deleted.
    pub fn get(&mut self, queue: QueueId, position: u64) -> Result<Option<Bytes>, StorageError> {
        let mut failed = None;
        loop {
            let catalog = self.catalog.read();
            let Some(chunk) = catalog.find(queue, position).cloned() else {
                drop(catalog);
                let Generation {
                    store,
                    shard,
                    number,
                } = &self.generation;
                let key = state_keys::message_key(*shard, *number, queue, position);
                return store.get(Space::Message, &key);
            };
            if let Some(value) = catalog.patched(&chunk, queue, position) {
                return Ok(Some(value.clone()));
            }
            drop(catalog);
            if let Some((_, error)) = failed.take_if(|(number, _)| *number == chunk.number) {
                return Err(error);
            }
            // If the read fails, another chunk may have replaced this one since the lookup.
            match self.read_value(&chunk, queue, position) {
                Ok(value) => return Ok(value),
                Err(error) => failed = Some((chunk.number, error)),
            }
        }
    }

    /// Returns the values at the start of `positions`, which must not be empty: at least one, and
    /// about `bytes_max` at most. Returns `None` if the first has been deleted.
    pub fn get_run(
        &mut self,
        queue: QueueId,
        positions: Range<u64>,
        bytes_max: u64,
    ) -> Result<Option<StoredValues>, StorageError> {
        let catalog = self.catalog.read();
        let chunk = catalog.find(queue, positions.start);
        let chunk = chunk.filter(|chunk| !catalog.is_damaged(chunk)).cloned();
        drop(catalog);
        // After a failure, the first value alone may be readable. If not, that read reports it.
        if let Some(chunk) = chunk
            && let Ok(Some(values)) = self.find_values(&chunk, queue, positions.start)
        {
            let fitting = 1 + bytes_max * u64::from(chunk.values) / chunk.bytes;
            let count = (positions.end - positions.start)
                .min(fitting)
                .min(values.len() as u64);
            if let Ok(run) =
                self.read_run(&chunk, values.start..values.start + count as u32, bytes_max)
            {
                return Ok(Some(run));
            }
        }
        Ok(self.get(queue, positions.start)?.map(StoredValues::from))
    }

    /// Reads consecutive values, until they reach `bytes_max`.
    fn read_run(
        &mut self,
        chunk: &ChunkSummary,
        values: Range<u32>,
        bytes_max: u64,
    ) -> Result<StoredValues, StorageError> {
        let malformed = || self.generation.malformed_chunk(chunk.number);
        let bounds = chunk
            .offsets_of(values.start)
            .zip(chunk.offsets_of(values.end - 1));
        let (first, last) = bounds.ok_or_else(malformed)?;
        let offsets = self
            .offsets
            .read(&self.generation, chunk, first.start..last.end)?;
        let mut range = chunk.value_range(&offsets).ok_or_else(malformed)?;
        let mut sizes = Vec::with_capacity(values.len());
        for n in 0..values.len() {
            let value = chunk
                .value_range(&offsets[n * OFFSET_BYTES as usize..])
                .ok_or_else(malformed)?;
            sizes.push((value.end - value.start) as u32);
            range.end = value.end;
            if range.end - range.start >= bytes_max {
                break;
            }
        }
        let bytes = self.generation.read_used_chunk(chunk, range)?;
        Ok(StoredValues { bytes, sizes })
    }

    fn read_value(
        &mut self,
        chunk: &ChunkSummary,
        queue: QueueId,
        position: u64,
    ) -> Result<Option<Bytes>, StorageError> {
        let Some(values) = self.find_values(chunk, queue, position)? else {
            return Ok(None);
        };
        let malformed = || self.generation.malformed_chunk(chunk.number);
        let offsets = chunk.offsets_of(values.start).ok_or_else(malformed)?;
        let offsets = self.offsets.read(&self.generation, chunk, offsets)?;
        let value = chunk.value_range(&offsets).ok_or_else(malformed)?;
        self.values.read(&self.generation, chunk, value).map(Some)
    }

    /// Returns the numbers of the consecutive values from a position on.
    fn find_values(
        &mut self,
        chunk: &ChunkSummary,
        queue: QueueId,
        position: u64,
    ) -> Result<Option<Range<u32>>, StorageError> {
        let key = (chunk.number, queue);
        if self.runs.as_ref().is_none_or(|(cached, _)| *cached != key) {
            let Some(section) = chunk.section(queue) else {
                return Ok(None);
            };
            let runs = self
                .generation
                .read_used_chunk(chunk, chunk.runs_of(section))?;
            self.runs = Some((key, Run::decode_all(&runs)));
        }
        Ok(self
            .runs
            .as_ref()
            .and_then(|(_, runs)| Run::values_from(runs, position)))
    }
}

impl Window {
    fn read(
        &mut self,
        generation: &Generation,
        chunk: &ChunkSummary,
        range: Range<u64>,
    ) -> Result<Bytes, StorageError> {
        let end = self.start + self.bytes.len() as u64;
        let is_ahead = self.chunk == Some(chunk.number) && range.start >= self.start;
        if !is_ahead || range.end > end {
            let is_sequential = is_ahead && range.start <= end + GAP_BYTES_MAX;
            let ahead = u64::from(is_sequential) * READ_AHEAD_BYTES_MAX.min(4 * (end - self.start));
            let wanted = range.start..chunk.bytes.min(range.end + ahead);
            let bytes = match generation.read_used_chunk(chunk, wanted) {
                // The bad block may lie in the part that was read ahead.
                Err(_) if ahead > 0 => generation.read_used_chunk(chunk, range.clone())?,
                read => read?,
            };
            (self.chunk, self.start, self.bytes) = (Some(chunk.number), range.start, bytes);
        }
        let within = (range.start - self.start) as usize..(range.end - self.start) as usize;
        Ok(self.bytes.slice(within))
    }
}
