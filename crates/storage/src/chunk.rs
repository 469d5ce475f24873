//! The [`ChunkStore`] trait: immutable files for bulk data that outlives the Raft log.
//!
//! Removing a chunk frees its space immediately and needs none, unlike deleting keys from a
//! log-structured store.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;

use crate::StorageError;

/// The bytes of a chunk that share one checksum. Damage makes whole blocks unreadable.
pub const CHUNK_BLOCK_BYTES: usize = 4092;

/// Identifies a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChunkId {
    /// The shard that owns the chunk.
    pub shard: u16,
    /// The generation of the shard's state.
    pub generation: u32,
    /// The chunk's number within the generation.
    pub number: u64,
}

impl ChunkId {
    /// Stands in for the shard of a page file. No cluster has this many shards.
    const PAGES: u16 = u16::MAX;

    /// Identifies a *page file*: a chunk with messages of an in-memory queue. It is never synced, a
    /// failure to write it does not stop the engine, and opening the engine removes it.
    #[must_use]
    pub fn page_file(worker: u8, number: u64) -> Self {
        Self {
            shard: Self::PAGES,
            generation: worker.into(),
            number,
        }
    }

    /// Returns whether this is a [page file](Self::page_file).
    #[must_use]
    pub fn is_page_file(self) -> bool {
        self.shard == Self::PAGES
    }
}

/// The chunks of one node. All calls block on the disk.
pub trait ChunkStore: Send + Sync + 'static {
    /// Writes a chunk, replacing any with this id, and returns once it is durable.
    ///
    /// A crash during the call can leave a partial chunk. Callers therefore refer to a chunk only
    /// after this call returns, and remove unreferenced chunks at startup.
    ///
    /// The caller reserves the space. [`StorageError::Full`] does not stop the engine.
    fn put_chunk(&self, id: ChunkId, contents: Bytes) -> Result<(), StorageError>;

    /// Reads and verifies a range of a chunk, or returns `None` if the chunk does not exist. A
    /// range that ends beyond the chunk's end is reported as corruption, even if it is empty.
    ///
    /// The caller repairs a damaged chunk, so [`crate::Storage::corruption`] does not report it.
    fn read_chunk(&self, id: ChunkId, range: Range<u64>) -> Result<Option<Bytes>, StorageError>;

    /// Removes a chunk if it exists. The chunk may reappear after a power loss.
    fn remove_chunk(&self, id: ChunkId) -> Result<(), StorageError>;

    /// Returns the ids of a shard's chunks in ascending order.
    fn list_chunks(&self, shard: u16) -> Result<Vec<ChunkId>, StorageError>;

    /// Durably stores a note about lost messages under `name`, replacing any with that name. If
    /// `chunk` exists, its raw contents are kept with the note, also after the chunk is removed.
    /// Only an operator deletes evidence. A failure does not stop the engine.
    fn keep_evidence(
        &self,
        name: &str,
        note: Bytes,
        chunk: Option<ChunkId>,
    ) -> Result<(), StorageError>;

    /// Returns the notes that [`Self::keep_evidence`] has stored, ordered by name.
    fn evidence_notes(&self) -> Result<Vec<Bytes>, StorageError>;
}

impl fmt::Display for ChunkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            shard,
            generation,
            number,
        } = self;
        if self.is_page_file() {
            return write!(f, "page file {generation}-{number}");
        }
        write!(f, "chunk {generation}-{number} of shard {shard}")
    }
}
