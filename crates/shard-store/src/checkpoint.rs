//! Writes, loads and deletes a shard's checkpoint. A checkpoint writes only the changes since the
//! previous one.

pub(crate) mod index_pages;
pub mod state_keys;
pub(crate) mod stored_sum;

use crate::checksums::ChecksumHistory;
use crate::chunk::catalog::Catalog;
use crate::chunk::chunk_io::{list_chunks, remove_chunks};
use crate::keyed::{self, StoredRanges};
use crate::repair::startup::short_chunks;
use crate::{Generation, ShardReplica};
use bytes::Bytes;
use parking_lot::RwLock;
use state_keys::StoredCheckpoint;
use std::sync::Arc;
use warren_consensus::offline::verify_checkpoint;
use warren_model::{ShardId, mutant};
use warren_storage::{Space, StateStore, Storage, StorageError, Write};

/// An encoded checkpoint that has yet to be written.
pub struct Checkpoint {
    generation: Generation,
    state: Vec<Write>,
    messages: Vec<Write>,
    obsolete_chunks: Vec<u64>,
}

impl Checkpoint {
    /// Takes the replica's changes since its last checkpoint.
    pub fn new(replica: &mut ShardReplica, generation: Generation, position: &[u8]) -> Self {
        let (shard, number) = (generation.shard, generation.number);
        let (mut state, mut messages) = (Vec::new(), Vec::new());
        replica.store.sweep(&mut replica.state);
        // A snapshot in transfer may still refer to removed messages.
        if !replica.pins.holds_keyed_messages() {
            for (queue, run) in replica.store.keyed_deletes.drain(..) {
                keyed::delete((shard, number, queue), run, &mut messages);
            }
        }
        let obsolete_chunks = replica.store.catalog.write().take_obsolete();
        let obsolete_chunks = replica.pins.take_deletable(obsolete_chunks);
        let mut catalog = replica.store.catalog.write();
        for order in catalog.take_changed() {
            let summary = catalog.get(order).map(|summary| &**summary);
            state.push(state_keys::set_chunk(shard, number, order, summary));
        }
        drop(catalog);
        for id in replica.state.take_dropped() {
            state.push(state_keys::delete_queue(shard, number, id));
            replica.store.pages.delete(&generation, id, &mut state);
        }
        replica.state.save_dirty_indexes(|id, index| {
            if mutant!(CheckpointBeforeIndexes) {
                return;
            }
            let pages = &mut replica.store.pages;
            pages.store_index(&generation, (id, index), &mut state);
        });
        let sessions = state_keys::encode_sessions(replica.state.sessions());
        state.push(state_keys::put_sessions(shard, number, sessions.into()));
        state.push(state_keys::put_refusals(
            shard,
            number,
            replica.state.refusals(),
        ));
        let pruned_through = replica.state.pruned_through();
        state.push(state_keys::put_pruned(shard, number, pruned_through));
        state.extend(state_keys::put_position(
            shard,
            number,
            replica.state.applied(),
            position,
        ));
        Self {
            generation,
            state,
            messages,
            obsolete_chunks,
        }
    }

    /// Makes the checkpoint durable, and then removes the chunks that it no longer refers to.
    pub fn write(mut self) -> Result<(), StorageError> {
        let store = &self.generation.store;
        let checksum = self.generation.put_checksum(&self.state);
        self.state.extend(checksum);
        store.write_spaces(vec![
            (Space::Message, self.messages),
            (Space::Queue, self.state),
        ])?;
        store.sync()?;
        let obsolete = self.obsolete_chunks.into_iter();
        remove_chunks(
            &**store,
            obsolete.map(|number| self.generation.chunk_id(number)),
        )
    }
}

/// Like [`load`], but first verifies that the log holds everything that the checkpoint needs.
/// Deletes nothing unless it does: the chunks that an outdated checkpoint does not refer to may
/// hold the only copies of messages.
pub fn load_verified(
    storage: &dyn Storage,
    shard: ShardId,
) -> Result<(ShardReplica, Option<Bytes>), StorageError> {
    let store = storage.state();
    let stored = state_keys::read_checkpoint(&*store, shard)?;
    let position = stored.as_ref().map(|stored| &stored.position[..]);
    // Earlier releases could purge an entry whose messages were removed after the checkpoint.
    let oldest_needed = stored
        .as_ref()
        .filter(|stored| stored.has_checksum)
        .and_then(|stored| stored.state.oldest_entry());
    verify_checkpoint(&*storage.log(), shard, position, oldest_needed)?;
    let generation = Generation {
        store: store.clone(),
        shard,
        number: stored.as_ref().map_or(0, |stored| stored.generation),
    };
    let mut verified = stored.as_ref();
    if mutant!(StoredStateTrusted) {
        verified = None;
    }
    let short = verified
        .map(|stored| short_chunks(&generation, stored))
        .transpose()?;
    let (mut replica, position) = restore(&store, shard, stored)?;
    for chunk in short.into_iter().flatten() {
        replica.store.suspect_chunk(&generation, chunk);
    }
    Ok((replica, position))
}

/// Loads a shard's checkpoint and its log position, or an empty replica if there is none. Deletes
/// the data that the checkpoint does not refer to: a staged snapshot, and messages that were moved
/// after the checkpoint or removed before it.
pub fn load(
    store: &Arc<dyn StateStore>,
    shard: ShardId,
) -> Result<(ShardReplica, Option<Bytes>), StorageError> {
    restore(store, shard, state_keys::read_checkpoint(&**store, shard)?)
}

fn restore(
    store: &Arc<dyn StateStore>,
    shard: ShardId,
    stored: Option<StoredCheckpoint>,
) -> Result<(ShardReplica, Option<Bytes>), StorageError> {
    let mut replica = ShardReplica::default();
    let mut position = None;
    if let Some(stored) = stored {
        // A new chunk's number is also its order, so it must exceed those of inherited chunks too.
        let numbers = stored
            .chunks
            .iter()
            .flat_map(|(order, summary)| [*order, summary.number]);
        let numbers = numbers.filter(|number| Generation::is_own(*number));
        replica.store.next_chunk = numbers.max().map_or(0, |last| last + 1);
        replica.store.catalog = Arc::new(RwLock::new(Catalog::restore(stored.chunks)));
        (replica.state, replica.generation) = (stored.state, stored.generation);
        replica.store.pages = stored.pages;
        replica.checksums = ChecksumHistory::at(&stored.position);
        position = Some(stored.position);
    }
    let generation = Generation {
        store: store.clone(),
        shard,
        number: replica.generation,
    };
    let orphans = replica.store.orphaned_chunks(&generation)?;
    for queue in state_keys::queues_with_keyed_messages(&**store, shard, generation.number)? {
        replica.store.keyed.insert(queue, StoredRanges::unbounded());
    }
    // Delete now. Later, the unbounded ranges would also cover messages that a job is writing.
    replica.store.sweep(&mut replica.state);
    let mut deletes = Vec::new();
    for (queue, run) in replica.store.keyed_deletes.drain(..) {
        keyed::delete((shard, generation.number, queue), run, &mut deletes);
    }
    let mut batches = vec![(Space::Message, deletes)];
    // Even the deletion of an empty range would cause a flush and a compaction.
    if state_keys::has_generation(&**store, shard, generation.number + 1)? {
        batches.extend(state_keys::delete_generation(shard, generation.number + 1));
    }
    store.write_spaces(batches)?;
    if !orphans.is_empty() {
        // The checkpoint that was just read may have been written by this process without a sync.
        store.sync()?;
        remove_chunks(&**store, orphans)?;
    }
    Ok((replica, position))
}

/// Durably deletes all data of a shard.
pub fn delete_shard(store: &dyn StateStore, shard: ShardId) -> Result<(), StorageError> {
    store.write_spaces(state_keys::delete_shard(shard))?;
    store.sync()?;
    remove_chunks(store, list_chunks(store, shard)?)
}
