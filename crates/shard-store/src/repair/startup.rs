//! Compares a loaded catalog with the chunks on the disk. A chunk that is missing, short or
//! unreadable joins the list of damaged sources, and the replica opens nevertheless.

use super::DamagedSource;
use crate::checkpoint::state_keys::{StoredCheckpoint, inline_chunk_keys, inline_chunks};
use crate::chunk::ChunkSummary;
use crate::chunk::chunk_io::{KnownFile, list_chunks};
use crate::{Generation, ShardStore, corrupt_messages};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_storage::{ChunkId, Space, StorageError};

/// Returns the order and number of each chunk file that does not reach its size. Reads no contents.
/// Fails if an inline chunk lacks the record that lists it: the state store has then lost records,
/// and nothing says which others.
pub(crate) fn short_chunks(
    generation: &Generation,
    stored: &StoredCheckpoint,
) -> Result<Vec<(u64, u64)>, StorageError> {
    let (store, mut short) = (&*generation.store, Vec::new());
    let inline = inline_chunks(store, generation.shard)?;
    for (order, summary) in &stored.chunks {
        let id = generation.chunk_id(summary.number);
        if inline.contains(&id)
            || matches!(
                store.read_chunk(id, summary.bytes..summary.bytes),
                Ok(Some(_))
            )
        {
            continue;
        }
        if matches!(
            store.get(Space::Queue, &inline_chunk_keys(id)[1]),
            Ok(Some(_))
        ) {
            return Err(corrupt_messages(format!("a record of {id} is missing")));
        }
        short.push((*order, summary.number));
    }
    Ok(short)
}

impl ShardStore {
    /// Schedules an inspection of the chunk with this order and number.
    pub(crate) fn suspect_chunk(&mut self, generation: &Generation, chunk: (u64, u64)) {
        let source = DamagedSource::Chunk(generation.chunk_id(chunk.1));
        self.damage.sources.entry(source).or_default().chunk = Some(chunk);
    }

    /// Returns the shard's chunks that the replica does not need.
    ///
    /// If a chunk is missing, the checkpoint may be an outdated one. A file that it does not refer
    /// to may then hold the only copies of that chunk's messages, so it is kept as a spare.
    pub(crate) fn orphaned_chunks(
        &mut self,
        generation: &Generation,
    ) -> Result<BTreeSet<ChunkId>, StorageError> {
        let (mut orphans, mut missing) = (
            list_chunks(&*generation.store, generation.shard)?,
            Vec::new(),
        );
        for (order, summary) in self.catalog.read().chunks() {
            if !orphans.remove(&generation.chunk_id(summary.number)) {
                missing.push((order, summary.number));
            }
        }
        let own = orphans
            .iter()
            .filter(|id| id.generation == generation.number && Generation::is_own(id.number));
        for id in Vec::from_iter(own.copied()) {
            // Its name stays taken if it is a spare, or cannot be removed.
            self.next_chunk = self.next_chunk.max(id.number + 1);
            if !missing.is_empty() {
                orphans.remove(&id);
                match read_summary(generation, id.number) {
                    Some(summary) => self.damage.spares.push(Arc::new(summary)),
                    None => self.damage.unreadable_spares.push(id.number),
                }
            }
        }
        for chunk in missing {
            self.suspect_chunk(generation, chunk);
        }
        Ok(orphans)
    }
}

/// Reads the summary of a chunk whose size is unknown.
fn read_summary(generation: &Generation, number: u64) -> Option<ChunkSummary> {
    let known_file = KnownFile::default();
    let read = |end| generation.read_chunk(number, &known_file, 0..end).ok()?;
    // Every version has the chunk's size after its first byte.
    let bytes = u32::from_le_bytes(*read(5)?.last_chunk()?);
    ChunkSummary::decode(number, &read(bytes.into())?)
}
