//! The `ChunkStore` implementation: one file per chunk, at `chunks/SHARD/GENERATION-NUMBER.chunk`.
//! Page files are in the directory `pages` instead.
//!
//! A file is a sequence of 4 KiB blocks, of which the last may be shorter. Each block ends with a
//! CRC-32C of the chunk's id, the block's number and its contents. A read therefore verifies only
//! the blocks that it touches, and detects a block that belongs elsewhere.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice, Write as _};
use std::ops::Range;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::buffer::spare_capacity;
use warren_storage::{CHUNK_BLOCK_BYTES, ChunkId, ChunkStore, StorageError, StorageLocation};

use crate::engine::SharedEngine;
use crate::error::io_error;
use crate::evidence;

const CHUNKS_DIR: &str = "chunks";
const PAGES_DIR: &str = "pages";
const BLOCK_BYTES: usize = CONTENTS_BYTES + CHECKSUM_BYTES;
const CHECKSUM_BYTES: usize = 4;
const CONTENTS_BYTES: usize = CHUNK_BLOCK_BYTES;
/// Few enough to stay in the CPU's cache between their checksums and their write.
const BLOCKS_PER_WRITE: usize = 64;

impl ChunkStore for SharedEngine {
    fn put_chunk(&self, id: ChunkId, contents: Bytes) -> Result<(), StorageError> {
        self.writable()?;
        write(&self.path, id, &contents).map_err(|error| {
            let error = io_error(&self.path, "write a chunk file", &error);
            // Nothing refers to the chunk yet, so a lack of space loses nothing.
            if matches!(error, StorageError::Full { .. }) {
                self.budget.report_full();
            } else if !id.is_page_file() {
                self.log.stop(&error);
            }
            // Free the space now. If this fails too, the next start removes the partial file.
            let _ = fs::remove_file(file_path(&self.path, id));
            error
        })
    }

    fn read_chunk(&self, id: ChunkId, range: Range<u64>) -> Result<Option<Bytes>, StorageError> {
        self.database()?;
        let path = file_path(&self.path, id);
        match read(&path, id, range) {
            Ok(contents) => Ok(Some(contents)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                evict_from_page_cache(&path);
                Err(StorageError::Corrupt {
                    detail: error.to_string(),
                    location: StorageLocation::Files { path },
                })
            }
            Err(error) => Err(io_error(&self.path, "read a chunk file", &error)),
        }
    }

    fn remove_chunk(&self, id: ChunkId) -> Result<(), StorageError> {
        self.database()?;
        let path = file_path(&self.path, id);
        let removed = match path.is_dir() && !path.is_symlink() {
            true => fs::remove_dir(path),
            false => fs::remove_file(path),
        };
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(io_error(&self.path, "remove a chunk file", &error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn list_chunks(&self, shard: u16) -> Result<Vec<ChunkId>, StorageError> {
        self.database()?;
        let failed = |error: io::Error| io_error(&self.path, "list the chunk files", &error);
        let entries = match fs::read_dir(shard_dir(&self.path, shard)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed)?,
        };
        let mut ids = Vec::new();
        for entry in entries {
            let name = entry.map_err(failed)?.file_name();
            ids.extend(name.to_str().and_then(|name| parse_name(shard, name)));
        }
        ids.sort_unstable();
        Ok(ids)
    }

    fn keep_evidence(
        &self,
        name: &str,
        note: Bytes,
        chunk: Option<ChunkId>,
    ) -> Result<(), StorageError> {
        self.database()?;
        let file = chunk.map(|id| file_path(&self.path, id));
        evidence::keep(&self.path.join(CHUNKS_DIR), name, &note, file.as_deref())
            .map_err(|error| io_error(&self.path, "keep evidence of lost messages", &error))
    }

    fn evidence_notes(&self) -> Result<Vec<Bytes>, StorageError> {
        self.database()?;
        evidence::notes(&self.path.join(CHUNKS_DIR))
            .map_err(|error| io_error(&self.path, "list the evidence of lost messages", &error))
    }
}

/// Removes all page files. Only the process that has the engine open may call it.
pub(crate) fn remove_page_files(root: &Path) {
    if let Err(error) = fs::remove_dir_all(root.join(PAGES_DIR))
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "failed to remove the page files of in-memory queues");
    }
}

fn write(root: &Path, id: ChunkId, contents: &[u8]) -> io::Result<()> {
    let (dir, path) = (dir_of(root, id), file_path(root, id));
    fs::create_dir_all(&dir)?;
    let file = File::create(&path)?;
    let pieces = contents.chunks(BLOCKS_PER_WRITE * CONTENTS_BYTES);
    for (first, piece) in (0..).step_by(BLOCKS_PER_WRITE).zip(pieces) {
        write_blocks(&file, id, first, piece)?;
    }
    if id.is_page_file() {
        // This starts the write-back. A burst of it would later delay the syncs of the Raft log.
        evict_from_page_cache(&path);
        return Ok(());
    }
    file.sync_data()?;
    // The parents may have been created by a process that ended before it synced them. Syncing an
    // unchanged directory is cheap.
    dir.ancestors()
        .take(3)
        .try_for_each(|dir| File::open(dir.join("."))?.sync_all())
}

/// Writes `contents` as blocks numbered from `first`, without copying it.
fn write_blocks(mut file: &File, id: ChunkId, first: u64, contents: &[u8]) -> io::Result<()> {
    let blocks = (first..).zip(contents.chunks(CONTENTS_BYTES));
    let blocks: Vec<_> = blocks
        .map(|(number, block)| (block, checksum(id, number, block)))
        .collect();
    let slices = blocks
        .iter()
        .flat_map(|(block, checksum)| [IoSlice::new(block), IoSlice::new(checksum)]);
    let mut slices: Vec<_> = slices.collect();
    let mut rest = &mut slices[..];
    while !rest.is_empty() {
        match file.write_vectored(rest) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(bytes) => IoSlice::advance_slices(&mut rest, bytes),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn read(path: &Path, id: ChunkId, range: Range<u64>) -> io::Result<Bytes> {
    let invalid = |detail: String| io::Error::new(ErrorKind::InvalidData, detail);
    let too_short = || invalid(format!("{id} ends before byte {}", range.end));
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    // The size of a directory must not pass for that of a truncated chunk.
    if !metadata.is_file() {
        return Err(io::Error::other(format!(
            "{} is not a file",
            path.display()
        )));
    }
    let (per_block, block_bytes) = (CONTENTS_BYTES as u64, BLOCK_BYTES as u64);
    if range.is_empty() {
        let checksums = range.end.div_ceil(per_block) * CHECKSUM_BYTES as u64;
        if metadata.len() < range.end.saturating_add(checksums) {
            return Err(too_short());
        }
        return Ok(Bytes::new());
    }
    let first = range.start / per_block;
    let end = range.end.div_ceil(per_block).saturating_mul(block_bytes);
    let start = first.saturating_mul(block_bytes);
    let stored = end.min(metadata.len()).checked_sub(start);
    let mut buffer = read_exact_at(&file, start, stored.ok_or_else(too_short)? as usize)?;
    let mut filled = 0;
    for (number, at) in (first..).zip((0..buffer.len()).step_by(BLOCK_BYTES)) {
        let block = &buffer[at..buffer.len().min(at + BLOCK_BYTES)];
        let (contents, stored) = block.split_last_chunk().ok_or_else(too_short)?;
        if checksum(id, number, contents) != *stored {
            return Err(invalid(format!(
                "checksum mismatch in block {number} of {id}"
            )));
        }
        let len = contents.len();
        buffer.copy_within(at..at + len, filled);
        filled += len;
    }
    let (from, until) = (range.start % per_block, range.end - first * per_block);
    if until > filled as u64 {
        return Err(too_short());
    }
    Ok(Bytes::from(buffer).slice(from as usize..until as usize))
}

/// Reads `len` bytes into a new buffer, which is not zeroed first.
fn read_exact_at(file: &File, start: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut buffer = Vec::with_capacity(len);
    while buffer.len() < len {
        let offset = start + buffer.len() as u64;
        match rustix::io::pread(file, spare_capacity(&mut buffer), offset) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The capacity may exceed the requested length.
    buffer.truncate(len);
    Ok(buffer)
}

/// Makes the next read of a file come from the device, in case only the cached copy is corrupt.
fn evict_from_page_cache(path: &Path) {
    #[cfg(target_os = "linux")]
    if let Ok(file) = File::open(path) {
        // This is only advice.
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
    }
    #[cfg(not(target_os = "linux"))]
    let _ = path;
}

fn checksum(id: ChunkId, block: u64, contents: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let address = [id.shard.into(), id.generation.into(), id.number, block].map(u64::to_le_bytes);
    crc32c::crc32c_append(crc32c::crc32c(address.as_flattened()), contents).to_le_bytes()
}

fn shard_dir(root: &Path, shard: u16) -> PathBuf {
    root.join(CHUNKS_DIR).join(shard.to_string())
}

fn dir_of(root: &Path, id: ChunkId) -> PathBuf {
    match id.is_page_file() {
        true => root.join(PAGES_DIR),
        false => shard_dir(root, id.shard),
    }
}

fn file_path(root: &Path, id: ChunkId) -> PathBuf {
    dir_of(root, id).join(format!("{}-{}.chunk", id.generation, id.number))
}

fn parse_name(shard: u16, name: &str) -> Option<ChunkId> {
    let (generation, number) = name.strip_suffix(".chunk")?.split_once('-')?;
    Some(ChunkId {
        shard,
        generation: generation.parse().ok()?,
        number: number.parse().ok()?,
    })
}
