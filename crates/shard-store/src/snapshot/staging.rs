//! Writes a received snapshot to the generation after the current one, and installs it. Everything
//! here blocks on the disk. [`super::incoming`] decides what to write and what to keep.
//!
//! Invariant: nothing refers to the staged generation until one atomic write makes it current.
//! Loading the shard deletes the parts that a crash has left.

use super::Record;
use crate::checkpoint::state_keys;
use crate::chunk::ChunkSummary;
use crate::chunk::chunk_io::{list_chunks, remove_chunks};
use crate::{Generation, ShardLogLimits, ShardReplica, checkpoint};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use warren_storage::{Reservation, Space, StorageError, StorageLocation};

/// Changes to the staged generation, in the order of the fields.
#[derive(Debug, Default)]
#[must_use = "the replica counts the changes as done"]
pub struct StagingTask {
    /// Whether to delete all records, which excludes the contents of chunks.
    pub(crate) deletes_records: bool,
    pub(crate) deletes_all_chunks: bool,
    /// By number.
    pub(crate) deleted_chunks: Vec<u64>,
    pub(crate) records: Vec<Record>,
    /// Covers `records`.
    pub(crate) reservation: Option<Reservation>,
    /// Notifies the replica that it cannot rely on the staged data.
    pub(crate) has_failed: Arc<AtomicBool>,
}

/// The chunks that a complete snapshot consists of, each with its order.
#[derive(Debug, Default)]
pub struct SnapshotChunks {
    /// Those of the current generation, which are taken over without being copied.
    pub(crate) kept: Vec<(u64, Arc<ChunkSummary>)>,
    pub(crate) staged: Vec<ChunkSummary>,
}

impl StagingTask {
    /// Executes the task on the `staged` generation. Blocks on the disk.
    pub fn run(self, staged: &Generation, limits: ShardLogLimits) -> Result<(), StorageError> {
        // An earlier task may have failed to delete a chunk whose number these records use again.
        if self.has_failed.load(Ordering::Acquire) {
            return Err(StorageError::Closed);
        }
        let deleted = self.delete(staged);
        let result = deleted.and_then(|()| stage(staged, self.records, limits));
        drop(self.reservation);
        if result.is_err() {
            self.has_failed.store(true, Ordering::Release);
        }
        result
    }

    fn delete(&self, staged: &Generation) -> Result<(), StorageError> {
        let Generation {
            store,
            shard,
            number,
        } = staged;
        if self.deletes_records {
            store.write_spaces(state_keys::delete_generation(*shard, *number))?;
        }
        if self.deletes_all_chunks {
            let chunks = list_chunks(&**store, *shard)?.into_iter();
            return remove_chunks(&**store, chunks.filter(|chunk| chunk.generation == *number));
        }
        let chunks = self.deleted_chunks.iter();
        remove_chunks(&**store, chunks.map(|number| staged.chunk_id(*number)))
    }
}

impl SnapshotChunks {
    /// Writes the catalog of the staged generation.
    pub fn stage(self, staged: &Generation) -> Result<(), StorageError> {
        let kept = self.kept.into_iter().map(|(order, summary)| {
            let mut summary = Arc::unwrap_or_clone(summary);
            summary.number = staged.inherit(summary.number);
            (order, summary)
        });
        let received = self
            .staged
            .into_iter()
            .map(|summary| (summary.number, summary));
        let writes = kept.chain(received).map(|(order, summary)| {
            state_keys::set_chunk(staged.shard, staged.number, order, Some(&summary))
        });
        staged.store.write(Space::Queue, writes.collect())
    }
}

/// Returns the summary of a snapshot's chunk record, or `None` if the record is malformed.
pub(crate) fn received_chunk(order: &[u8], contents: &[u8]) -> Option<ChunkSummary> {
    let order = order.try_into().map(u64::from_be_bytes).ok();
    order
        .filter(|order| Generation::is_own(*order))
        .and_then(|order| ChunkSummary::decode(order, contents))
        .filter(|summary| summary.bytes == contents.len() as u64)
}

/// Writes records of a received snapshot. Staging a record again has no effect.
pub fn stage(
    staged: &Generation,
    records: Vec<Record>,
    limits: ShardLogLimits,
) -> Result<(), StorageError> {
    let Generation {
        store,
        shard,
        number,
    } = staged;
    let mut batches = Vec::new();
    for (key, value) in records {
        let (space, write) = match key.split_first() {
            // These describe the transfer, and are no part of the state.
            Some((&(state_keys::BASE | state_keys::SIZE), [])) => continue,
            Some((&state_keys::CHUNK, order)) => {
                let summary = received_chunk(order, &value).ok_or_else(|| invalid_record(&key))?;
                staged.put_chunk(summary.number, value, limits)?;
                let write = state_keys::set_chunk(*shard, *number, summary.number, Some(&summary));
                (Space::Queue, write)
            }
            Some(_) | None => state_keys::staging_write(*shard, *number, &key, value)
                .ok_or_else(|| invalid_record(&key))?,
        };
        batches.push((space, vec![write]));
    }
    if batches.is_empty() {
        return Ok(());
    }
    store.write_spaces(batches)
}

/// Atomically and durably makes a staged snapshot current, deletes the previous generation, and
/// returns the new replica.
pub fn install(staged: &Generation, position: &[u8]) -> Result<ShardReplica, StorageError> {
    let Generation {
        store,
        shard,
        number,
    } = staged;
    let applied = state_keys::staged_applied(&**store, *shard, *number)?;
    let mut batches = state_keys::delete_generation(*shard, number - 1);
    batches.push((
        Space::Queue,
        state_keys::put_position(*shard, *number, applied, position),
    ));
    store.write_spaces(batches)?;
    store.sync()?;
    Ok(checkpoint::load(store, *shard)?.0)
}

fn invalid_record(key: &[u8]) -> StorageError {
    StorageError::Corrupt {
        detail: format!("invalid record {} in a shard snapshot", key.escape_ascii()),
        location: StorageLocation::State {
            space: Space::Queue,
        },
    }
}
