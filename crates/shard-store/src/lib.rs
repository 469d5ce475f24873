//! The persistent state of a shard replica: checkpoints, and the messages that have left the log.
//!
//! The main type is [`ShardReplica`], which a queue worker of the node owns. A message stays in its
//! log entry until `reclaim` moves it to a chunk. Old releases gave it a key of its own instead
//! (`keyed`). [`checkpoint`] stores the state, [`snapshot`] transfers it to another replica,
//! [`backup`] exports it, and [`repair`] recovers from damage to a chunk or an entry.
//!
//! The crate starts no task. Functions that take a [`Generation`] or a store block on the disk. The
//! worker runs those that write on the shard's serial queue, in order.
//!
//! # Terms
//!
//! | term | meaning |
//! |---|---|
//! | value | A message as stored. Positions in several queues may share one. |
//! | chunk | An immutable sequence of values. Queues share chunks, and each stream has its own. |
//! | catalog | The index in memory that finds the chunk for a queue position. |
//! | section | The part of a chunk that maps one queue's positions to values. |
//! | run | Consecutive positions of a queue. In a section, their values are consecutive too. |
//! | source | A chunk or an applied log entry, as the unit of repair. |
//! | patch | The values recovered for a damaged source. It serves reads from memory. |
//! | stand-in | A log entry rebuilt from a patch, which is read in place of the damaged entry. |
//!
//! # Invariants
//!
//! Together, these ensure that no crash loses a message:
//! - A chunk is durable no later than the first checkpoint that refers to it.
//! - A checkpoint writes the indexes and the catalog atomically.
//! - Files and log entries are deleted only after a checkpoint that does not need them is durable.

#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod backup;
pub mod checkpoint;
mod checksums;
mod chunk;
mod failed_reads;
mod index_memory;
mod keyed;
mod limits;
mod reader;
mod reclaim;
pub mod repair;
mod replica;
pub mod snapshot;
#[cfg(test)]
mod tests;

pub use chunk::layout::ChunkLayout;
pub use index_memory::IndexMemory;
pub use limits::ShardLogLimits;
pub use reader::MessageReader;
pub use reclaim::jobs::JobResult;
pub use repair::list::DamagedReplica;
pub use replica::ShardReplica;

use bytes::Bytes;
use checkpoint::index_pages::IndexPages;
use chunk::ChunkSummary;
use chunk::catalog::Catalog;
use keyed::StoredRanges;
use parking_lot::RwLock;
use reclaim::ReclaimPlan;
use repair::list::DamageList;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use warren_model::{QueueId, ShardId};
use warren_queue::shard::ShardState;
use warren_storage::{ChunkId, Space, StateStore, StorageError, StorageLocation};

/// The target of this crate's log events, which a filter for `warren_node` must select.
const LOG_TARGET: &str = "warren_node_shards::worker::store";

/// The low bits of a chunk's number, which name its file. The bits above them are 0 for a file of
/// the catalog's own generation, and otherwise one more than the generation that wrote the file.
const FILE_NUMBER_BITS: u32 = 40;

/// Reads the payload of one of the shard's log entries. Returns `None` if it has been purged.
pub type LogReader = Box<dyn Fn(u64) -> Result<Option<Bytes>, StorageError> + Send>;

/// The in-memory bookkeeping of a replica's stored messages.
#[derive(Debug, Default)]
pub struct ShardStore {
    /// Shared with readers on blocking threads.
    catalog: Arc<RwLock<Catalog>>,
    next_chunk: u64,
    pages: IndexPages,
    /// Selects the order of each queue's messages in new chunks.
    pub layout: ChunkLayout,
    /// The queues that have messages under keys of their own.
    keyed: BTreeMap<QueueId, StoredRanges>,
    /// The keyed messages that the next checkpoint deletes.
    keyed_deletes: Vec<(QueueId, Range<u64>)>,
    plan: ReclaimPlan,
    /// The damaged sources that await repair.
    pub damage: DamageList,
    /// Set while a snapshot is being installed. No further job starts.
    pub is_being_replaced: bool,
}

/// Identifies a [`ShardStore`], so that a late result is not applied to its successor.
pub struct StoreId(Arc<RwLock<Catalog>>);

/// One generation of a shard's data in the state store.
#[derive(Clone)]
pub struct Generation {
    /// The node's state store.
    pub store: Arc<dyn StateStore>,
    /// The shard that owns the data.
    pub shard: ShardId,
    /// Installing a snapshot increments this number.
    pub number: u32,
}

/// Returns the shard's group in the node's log store.
pub fn log_group(shard: ShardId) -> u64 {
    u64::from(shard.0) + 1
}

impl ShardStore {
    /// Returns the id to attach to work that completes later.
    pub fn id(&self) -> StoreId {
        StoreId(self.catalog.clone())
    }

    /// Whether this is still the store that returned `id`.
    pub fn has_id(&self, id: &StoreId) -> bool {
        Arc::ptr_eq(&self.catalog, &id.0)
    }

    /// Returns a reader for use on blocking threads.
    pub fn reader(&self, generation: Generation) -> MessageReader {
        MessageReader::new(generation, self.catalog.clone())
    }

    /// Finds the chunks and keys whose messages have been removed.
    fn sweep(&mut self, state: &mut ShardState) {
        let mut catalog = self.catalog.write();
        catalog.sweep(state.take_changed_queues(), state);
        self.keyed.retain(|id, ranges| {
            let deletable = ranges.take_deletable(state.queue(*id), catalog.first_position(*id));
            self.keyed_deletes
                .extend(deletable.into_iter().map(|run| (*id, run)));
            !ranges.is_empty()
        });
    }
}

impl Generation {
    /// Returns the generation in which a received snapshot is staged.
    pub fn next(&self) -> Self {
        Self {
            number: self.number + 1,
            ..self.clone()
        }
    }

    /// Whether a chunk number names a file of the catalog's own generation.
    fn is_own(number: u64) -> bool {
        number >> FILE_NUMBER_BITS == 0
    }

    /// Whether a chunk number can name the files of this generation.
    fn can_be_inherited(generation: u32) -> bool {
        u64::from(generation) < u64::MAX >> FILE_NUMBER_BITS
    }

    /// Returns the number by which this generation refers to a chunk of the previous one.
    fn inherit(&self, number: u64) -> u64 {
        if Self::is_own(number) {
            u64::from(self.number) << FILE_NUMBER_BITS | number
        } else {
            number
        }
    }

    fn chunk_id(&self, number: u64) -> ChunkId {
        let earlier = ((number >> FILE_NUMBER_BITS) as u32).checked_sub(1);
        ChunkId {
            shard: self.shard.0,
            generation: earlier.unwrap_or(self.number),
            number: number % (1 << FILE_NUMBER_BITS),
        }
    }

    /// Reads a range of a chunk that is in the catalog. Every failure names the chunk, so that
    /// whichever operation meets it can have the chunk repaired.
    fn read_used_chunk(
        &self,
        chunk: &ChunkSummary,
        range: Range<u64>,
    ) -> Result<Bytes, StorageError> {
        let number = chunk.number;
        match self.read_chunk(number, &chunk.known_file, range) {
            Ok(Some(contents)) => Ok(contents),
            Ok(None) => Err(self.unreadable_chunk(number, "it is missing".into())),
            Err(StorageError::Closed) => Err(StorageError::Closed),
            Err(error) => Err(self.unreadable_chunk(number, error.to_string())),
        }
    }

    fn unreadable_chunk(&self, number: u64, detail: String) -> StorageError {
        let chunk = self.chunk_id(number);
        StorageError::UnreadableChunk { chunk, detail }
    }

    fn malformed_chunk(&self, number: u64) -> StorageError {
        corrupt_messages(format!("{} is malformed", self.chunk_id(number)))
    }
}

fn corrupt_messages(detail: String) -> StorageError {
    let location = StorageLocation::State {
        space: Space::Message,
    };
    StorageError::Corrupt { detail, location }
}
