//! Damage to the chunks of a simulated disk, and the reads that meet it. As in a file, a fault
//! affects the whole block that holds it.

use std::ops::Range;

use bytes::Bytes;

use super::Disk;
use super::disk::{DiskState, path};
use crate::{CHUNK_BLOCK_BYTES, ChunkId, StorageError, StorageLocation};

/// A way in which a chunk can be damaged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChunkFault {
    /// The block that holds this byte fails its checksum.
    Flipped(u64),
    /// Reading the block that holds this byte fails with an I/O error.
    BadSector(u64),
    /// The chunk ends after this many bytes.
    Truncated(u64),
    /// The chunk does not exist.
    Deleted,
    /// Every read of the chunk fails with an I/O error.
    Inaccessible,
}

impl Disk {
    /// Returns each chunk with its contents as they were written, regardless of faults. Page files are
    /// left out.
    #[must_use]
    pub fn peek_chunks(&self) -> Vec<(ChunkId, Bytes)> {
        let chunks = self.inner.lock().chunks.clone().into_iter();
        chunks.filter(|(id, _)| !id.is_page_file()).collect()
    }

    pub(super) fn remove_page_files(&self) {
        let inner = &mut *self.inner.lock();
        for (_, contents) in inner.chunks.extract_if(.., |id, _| id.is_page_file()) {
            inner.chunk_bytes -= contents.len() as u64;
        }
        inner.chunk_faults.retain(|id, _| !id.is_page_file());
    }

    /// Damages a chunk until it is replaced or removed. Does nothing if it does not exist.
    pub fn damage_chunk(&self, id: ChunkId, fault: ChunkFault) {
        let mut inner = self.inner.lock();
        if fault == ChunkFault::Deleted {
            let removed = inner.chunks.remove(&id);
            inner.chunk_bytes -= removed.map_or(0, |old| old.len() as u64);
            inner.chunk_faults.remove(&id);
        } else if inner.chunks.contains_key(&id) {
            inner.chunk_faults.entry(id).or_default().push(fault);
        }
    }

    /// Returns the damaged chunks that still exist.
    #[must_use]
    pub fn damaged_chunks(&self) -> Vec<ChunkId> {
        self.inner.lock().chunk_faults.keys().copied().collect()
    }

    /// Ends the faults of all chunks that still exist.
    pub fn heal_chunks(&self) {
        self.inner.lock().chunk_faults.clear();
    }
}

impl DiskState {
    pub(super) fn read_chunk(
        &self,
        id: ChunkId,
        range: Range<u64>,
    ) -> Result<Option<Bytes>, StorageError> {
        self.check_read()?;
        let Some(chunk) = self.chunks.get(&id) else {
            return Ok(None);
        };
        let end = ChunkFault::Truncated(chunk.len() as u64);
        let mut faults = self
            .chunk_faults
            .get(&id)
            .into_iter()
            .flatten()
            .chain([&end]);
        if let Some(error) = faults.find_map(|fault| fault.error(id, &range)) {
            return Err(error);
        }
        let start = range.start.min(range.end);
        Ok(Some(chunk.slice(start as usize..range.end as usize)))
    }
}

impl ChunkFault {
    /// Returns the error of a read of `range`, if the fault affects that read.
    fn error(self, id: ChunkId, range: &Range<u64>) -> Option<StorageError> {
        let block_bytes = CHUNK_BLOCK_BYTES as u64;
        let blocks = range.start / block_bytes..range.end.div_ceil(block_bytes);
        let is_read = |at: u64| !range.is_empty() && blocks.contains(&(at / block_bytes));
        let corrupt = |detail| StorageError::Corrupt {
            detail,
            location: StorageLocation::Files { path: path() },
        };
        let failed = || StorageError::Io {
            path: path(),
            operation: "read a chunk",
            detail: "simulated read error".to_owned(),
            remedy: "check the disk",
        };
        match self {
            Self::Flipped(at) => is_read(at).then(|| corrupt(format!("checksum mismatch in {id}"))),
            Self::BadSector(at) => is_read(at).then(failed),
            Self::Truncated(end) => {
                (range.end > end).then(|| corrupt(format!("{id} ends before byte {}", range.end)))
            }
            Self::Deleted => None,
            Self::Inaccessible => Some(failed()),
        }
    }
}
