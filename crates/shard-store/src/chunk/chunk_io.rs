//! Writes, reads and removes chunks. A large chunk is a file. A small one is *inline*: a value in
//! the state store, which becomes durable with the next checkpoint. A thousand quiet streams
//! therefore share one sync.
//!
//! An inline chunk takes precedence over a file with its id. Such a file can only be an unused one
//! that has reappeared after a power loss.

use crate::checkpoint::state_keys::{inline_chunk_keys, inline_chunks};
use crate::repair::with_directory_copy;
use crate::{Generation, ShardLogLimits};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use warren_model::ShardId;
use warren_storage::{ChunkId, DiskSpace, Space, StateStore, StorageError, Write};

/// Whether a read has found a chunk to be a file. The size does not determine that, because the
/// limit for inline chunks is configurable. This is only a cache, so all values compare equal.
#[derive(Debug, Default)]
pub(crate) struct KnownFile(AtomicBool);

impl Clone for KnownFile {
    fn clone(&self) -> Self {
        Self(self.0.load(Relaxed).into())
    }
}

impl PartialEq for KnownFile {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for KnownFile {}

impl ShardLogLimits {
    /// Returns the disk space to reserve for writing a chunk of `bytes` bytes.
    pub fn chunk_space(self, bytes: u64) -> DiskSpace {
        if bytes > self.inline_chunk_bytes_max() {
            DiskSpace::file(bytes)
        } else {
            DiskSpace::state(bytes)
        }
    }
}

impl Generation {
    /// Writes a chunk. It is durable no later than the state store's next sync.
    pub(crate) fn put_chunk(
        &self,
        number: u64,
        contents: Bytes,
        limits: ShardLogLimits,
    ) -> Result<(), StorageError> {
        let id = self.chunk_id(number);
        if contents.len() as u64 > limits.inline_chunk_bytes_max() {
            return self.store.put_chunk(id, with_directory_copy(contents));
        }
        let [name, value] = inline_chunk_keys(id);
        let writes = vec![Write::Put(name, Bytes::new()), Write::Put(value, contents)];
        self.store.write(Space::Queue, writes)
    }

    /// Reads a range of a chunk, or returns `None` if the chunk does not exist. Of the reads of a
    /// file with one `known_file`, only the first queries the state store.
    pub(crate) fn read_chunk(
        &self,
        number: u64,
        known_file: &KnownFile,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, StorageError> {
        let id = self.chunk_id(number);
        if known_file.0.load(Relaxed) {
            return self.store.read_chunk(id, range);
        }
        let [_, value] = inline_chunk_keys(id);
        let Some(contents) = self.store.get(Space::Queue, &value)? else {
            let contents = self.store.read_chunk(id, range)?;
            known_file.0.store(contents.is_some(), Relaxed);
            return Ok(contents);
        };
        let part = contents.get(range.start as usize..range.end as usize);
        let part = part.ok_or_else(|| self.malformed_chunk(number))?;
        Ok(Some(contents.slice_ref(part)))
    }
}

/// Returns the chunks of all generations of a shard.
pub(crate) fn list_chunks(
    store: &dyn StateStore,
    shard: ShardId,
) -> Result<BTreeSet<ChunkId>, StorageError> {
    let mut chunks = inline_chunks(store, shard)?;
    chunks.extend(store.list_chunks(shard.0)?);
    Ok(chunks)
}

/// Removes chunks. A file that cannot be removed only wastes space until the shard is next loaded.
pub(crate) fn remove_chunks(
    store: &dyn StateStore,
    chunks: impl IntoIterator<Item = ChunkId>,
) -> Result<(), StorageError> {
    let mut deletes = Vec::new();
    for chunk in chunks {
        match store.remove_chunk(chunk) {
            Ok(()) | Err(StorageError::Closed) => {}
            Err(error) => {
                tracing::warn!(target: crate::LOG_TARGET, %chunk, %error, "failed to remove an unused chunk")
            }
        }
        deletes.extend(inline_chunk_keys(chunk).map(Write::Delete));
    }
    if deletes.is_empty() {
        return Ok(());
    }
    store.write(Space::Queue, deletes)
}
