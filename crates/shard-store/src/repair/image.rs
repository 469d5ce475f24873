//! Reads the intact blocks of a damaged chunk.
//! The crate's [terms](crate#terms) define runs.
//!
//! One bad block in a chunk's *directory*, its runs and offsets, would make many intact values
//! impossible to find. A chunk file therefore ends with a second copy of the directory. It lies
//! beyond the size in the summary, so only this module reads it, and a file may lack it.

use super::{Failure, Fault, MessageKey};
use crate::Generation;
use crate::checkpoint::state_keys;
use crate::chunk::{ChunkSummary, Run};
use bytes::Bytes;
use std::ops::Range;
use warren_model::QueueId;
use warren_storage::{CHUNK_BLOCK_BYTES, ChunkId, ChunkStore, Space, StorageError};

/// Appends the second copy of the directory to a chunk that is about to become a file.
pub(crate) fn with_directory_copy(contents: Bytes) -> Bytes {
    let summary = ChunkSummary::decode(0, &contents);
    let Some(summary) = summary.filter(|summary| summary.bytes == contents.len() as u64) else {
        return contents;
    };
    let (mut file, directory) = (Vec::from(contents), summary.offsets().end as usize);
    file.reserve_exact(directory);
    file.extend_from_within(..directory);
    file.into()
}

/// The readable parts of a chunk.
pub(super) struct ChunkImage<'a> {
    summary: &'a ChunkSummary,
    contents: Bytes,
    /// The ranges that could not be read, in order.
    holes: Vec<Range<u64>>,
    /// Set if any block is damaged, even one that the copy of the directory has replaced.
    pub(super) failure: Option<Failure>,
    /// The runs that were decoded last.
    runs: Option<(QueueId, Vec<Run>)>,
}

/// The result of looking for a message.
pub(super) enum Found {
    Value(Bytes),
    Unreadable,
    /// The chunk never held the message.
    Absent,
}

impl<'a> ChunkImage<'a> {
    /// Blocks on the disk. Returns `None` if the storage is closed.
    pub(super) fn read(generation: &Generation, summary: &'a ChunkSummary) -> Option<Self> {
        let mut image = Self {
            summary,
            contents: Bytes::new(),
            holes: Vec::new(),
            failure: None,
            runs: None,
        };
        let (store, id) = (&*generation.store, generation.chunk_id(summary.number));
        let failure =
            match generation.read_chunk(summary.number, &summary.known_file, 0..summary.bytes) {
                Ok(Some(contents)) => return Some(Self { contents, ..image }),
                Ok(None) => missing(id),
                Err(StorageError::Closed) => return None,
                Err(error) => {
                    let [_, inline] = state_keys::inline_chunk_keys(id);
                    let mut failure = Failure::of(&error);
                    if store.get(Space::Queue, &inline) == Ok(None) {
                        image.read_blocks(store, id);
                        return Some(image);
                    }
                    // Damage to the state store says nothing about a file that it hides.
                    if store.read_chunk(id, 0..0) != Ok(None) {
                        failure.fault = Fault::Inaccessible;
                    }
                    failure
                }
            };
        image.holes.push(0..summary.bytes);
        image.failure = Some(failure);
        Some(image)
    }

    pub(super) fn find(&mut self, (queue, position): MessageKey) -> Found {
        let Some(section) = self.summary.section(queue) else {
            return Found::Absent;
        };
        if self.runs.as_ref().is_none_or(|(known, _)| *known != queue) {
            let runs = self.slice(self.summary.runs_of(section));
            self.runs = runs.map(|runs| (queue, Run::decode_all(&runs)));
        }
        let Some((_, runs)) = &self.runs else {
            return Found::Unreadable;
        };
        let Some(number) = Run::find(runs, position) else {
            return Found::Absent;
        };
        let offsets = self
            .summary
            .offsets_of(number)
            .and_then(|range| self.slice(range));
        let range = offsets.and_then(|offsets| self.summary.value_range(&offsets));
        range
            .and_then(|range| self.slice(range))
            .map_or(Found::Unreadable, Found::Value)
    }

    fn read_blocks(&mut self, store: &dyn ChunkStore, id: ChunkId) {
        let (bytes, directory) = (self.summary.bytes, self.summary.offsets().end);
        let (mut contents, mut is_any_readable) = (vec![0; bytes as usize], false);
        for start in (0..bytes).step_by(CHUNK_BLOCK_BYTES) {
            let end = bytes.min(start + CHUNK_BLOCK_BYTES as u64);
            let mut read = self.read_range(store, id, start..end);
            if read.is_none() && start < directory {
                read = self.read_range(store, id, bytes + start..bytes + end.min(directory));
            }
            is_any_readable |= read.is_some();
            let read = read.unwrap_or_default();
            contents[start as usize..][..read.len()].copy_from_slice(&read);
            let hole = start + read.len() as u64..end;
            self.holes.extend((!hole.is_empty()).then_some(hole));
        }
        self.contents = contents.into();
        if let Some(failure) = &mut self.failure
            && failure.fault == Fault::Inaccessible
            && is_any_readable
        {
            failure.fault = Fault::BadSector;
        }
    }

    /// Reads a range of the file. Of all failures, keeps the one that is most likely to pass.
    fn read_range(
        &mut self,
        store: &dyn ChunkStore,
        id: ChunkId,
        range: Range<u64>,
    ) -> Option<Bytes> {
        let failure = match store.read_chunk(id, range) {
            Ok(Some(contents)) => return Some(contents),
            Ok(None) => missing(id),
            Err(error) => Failure::of(&error),
        };
        if self
            .failure
            .as_ref()
            .is_none_or(|known| known.fault < failure.fault)
        {
            self.failure = Some(failure);
        }
        None
    }

    fn slice(&self, range: Range<u64>) -> Option<Bytes> {
        let next = self.holes.partition_point(|hole| hole.end <= range.start);
        let is_readable = self
            .holes
            .get(next)
            .is_none_or(|hole| range.end <= hole.start);
        let contents = self
            .contents
            .get(range.start as usize..range.end as usize)?;
        is_readable.then(|| self.contents.slice_ref(contents))
    }
}

fn missing(id: ChunkId) -> Failure {
    Failure {
        fault: Fault::Missing,
        cause: format!("{id} is missing"),
    }
}
