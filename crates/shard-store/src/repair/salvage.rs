//! Recovers the messages of a source that this node can still read. Everything here blocks on the
//! disk.
//! The crate's [terms](crate#terms) define patches and stand-ins.

use super::image::{ChunkImage, Found};
use super::{DamagedSource, Failure, Fault, MessageKey, Patch};
use crate::chunk::ChunkSummary;
use crate::chunk::catalog::Catalog;
use crate::chunk::chunk_io::list_chunks;
use crate::reclaim::jobs::{records_of, value_of};
use crate::reclaim::rewrite::LiveChunk;
use crate::{Generation, LogReader};
use bytes::Bytes;
use parking_lot::RwLock;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::index::Extent;
use warren_queue::stand_in;
use warren_storage::StorageError;

/// The messages of one source, as far as they could be recovered.
#[derive(Debug, Default)]
pub struct Salvage {
    /// `None` if the source is intact.
    pub failure: Option<Failure>,
    /// The recovered messages.
    pub patch: Patch,
    /// The other messages, in order.
    pub lacking: Vec<MessageKey>,
}

/// A copy of all that one round needs to know about a suspect source.
pub struct Inspection {
    /// The source to read.
    pub source: DamagedSource,
    pub(super) target: Target,
    /// The values that earlier rounds have recovered.
    pub(super) known: Arc<Patch>,
    pub(super) last_fault: Option<Fault>,
}

pub(super) enum Target {
    Chunk {
        chunk: LiveChunk,
        /// Files outside the catalog that may hold the messages.
        spares: Vec<Arc<ChunkSummary>>,
        catalog: Arc<RwLock<Catalog>>,
    },
    Entry(EntryMessages),
}

/// Messages in one log entry.
#[derive(Default)]
pub(super) struct EntryMessages {
    pub(super) index: u64,
    pub(super) extents: Vec<(QueueId, Extent)>,
    /// The entry, if the replica still has it in memory.
    pub(super) cached: Option<Bytes>,
}

impl Inspection {
    /// Returns `None` if the storage is closed.
    pub fn run(&self, generation: &Generation, log: &LogReader) -> Option<Salvage> {
        let (chunk, spares, catalog) = match &self.target {
            Target::Entry(entry) => return Salvage::of_entry(generation, log, entry, &self.known),
            Target::Chunk {
                chunk,
                spares,
                catalog,
            } => (chunk, spares, catalog),
        };
        let mut salvage = Salvage::of_chunk(generation, &chunk.summary, chunk.keys(), &self.known)?;
        for spare in spares {
            if salvage.lacking.iter().any(|key| covers(spare, *key)) {
                let keys = salvage.lacking.iter().copied();
                let mut more = Salvage::of_chunk(generation, spare, keys, &Patch::new())?;
                salvage.lacking.retain(|key| !more.patch.contains_key(key));
                salvage.patch.append(&mut more.patch);
            }
        }
        // New files must not make a loss of most files look like the loss of a few.
        if let Some(failure) = &mut salvage.failure
            && failure.fault == Fault::Missing
            && (self.last_fault == Some(Fault::MostMissing)
                || are_most_missing(generation, catalog).unwrap_or(true))
        {
            failure.fault = Fault::MostMissing;
            failure.cause += ", like most chunk files of the shard";
        }
        Some(salvage)
    }

    /// Returns the stand-in for a damaged log entry, if `patch` has all its live messages.
    pub fn stand_in(&self, patch: &Patch) -> Option<Bytes> {
        match &self.target {
            Target::Entry(entry) => stand_in::build(&entry.extents, |queue, position| {
                patch.get(&(queue, position))
            }),
            Target::Chunk { .. } => None,
        }
    }
}

impl Salvage {
    /// Recovers the messages `keys` of a chunk. Returns `None` if the storage is closed.
    pub(super) fn of_chunk(
        generation: &Generation,
        summary: &ChunkSummary,
        keys: impl Iterator<Item = MessageKey>,
        known: &Patch,
    ) -> Option<Self> {
        let (mut image, mut salvage) = (ChunkImage::read(generation, summary)?, Self::default());
        for key in keys {
            let recovered = known.get(&key).cloned().map(Found::Value);
            match recovered.unwrap_or_else(|| image.find(key)) {
                Found::Value(value) => drop(salvage.patch.insert(key, value)),
                Found::Unreadable => salvage.lacking.push(key),
                Found::Absent => {}
            }
        }
        salvage.failure = image.failure;
        Some(salvage)
    }

    /// Recovers the live messages of extents of a log entry. Returns `None` if the storage is
    /// closed.
    pub(super) fn of_entry(
        generation: &Generation,
        log: &LogReader,
        entry: &EntryMessages,
        known: &Patch,
    ) -> Option<Self> {
        let (mut salvage, index) = (Self::default(), entry.index);
        let payload = match log(index) {
            Ok(Some(payload)) => Some(payload),
            Err(StorageError::Closed) => return None,
            Err(error) => {
                salvage.failure = Some(Failure::of_entry(&error));
                None
            }
            Ok(None) => {
                let cause = format!(
                    "entry {index} is not in the log of shard {}",
                    generation.shard.0
                );
                let fault = Fault::Inaccessible;
                salvage.failure = Some(Failure { fault, cause });
                None
            }
        };
        let (payload, mut values) = (payload.or_else(|| entry.cached.clone()), BTreeMap::new());
        for (queue, extent) in &entry.extents {
            if let Some(payload) = &payload {
                for (position, record) in records_of(extent, payload) {
                    let value = values
                        .entry((record.start, record.end))
                        .or_insert_with(|| value_of(extent, payload, record));
                    salvage.patch.insert((*queue, position), value.clone());
                }
                continue;
            }
            let is_live = |position: &u64| extent.is_live((position - extent.first) as u32);
            for key in extent.span().filter(is_live).map(|at| (*queue, at)) {
                match known.get(&key) {
                    Some(value) => drop(salvage.patch.insert(key, value.clone())),
                    None => salvage.lacking.push(key),
                }
            }
        }
        Some(salvage)
    }
}

fn covers(chunk: &ChunkSummary, (queue, position): MessageKey) -> bool {
    chunk
        .section(queue)
        .is_some_and(|section| section.positions.contains(&position))
}

/// Whether more of the catalog's chunks are missing than it has files.
fn are_most_missing(
    generation: &Generation,
    catalog: &RwLock<Catalog>,
) -> Result<bool, StorageError> {
    let id = |summary: &Arc<ChunkSummary>| generation.chunk_id(summary.number);
    let used: BTreeSet<_> = catalog.read().summaries().map(id).collect();
    let existing = list_chunks(&*generation.store, generation.shard)?;
    let mut files = generation.store.list_chunks(generation.shard.0)?;
    files.retain(|file| used.contains(file));
    Ok(used.difference(&existing).count() > files.len())
}
