//! Background jobs that write messages: moving them out of the log, and rewriting chunks.
//!
//! The worker creates a [`StoreJob`] from a copy of the relevant index entries, a blocking thread
//! runs it, and the worker applies its [`JobResult`]. Messages may be removed meanwhile. That is
//! harmless: they are written nevertheless, and a later sweep frees them.

use super::packer::ChunkPacker;
use super::rewrite::LiveChunk;
use crate::chunk::{ChunkBuilder, ChunkSummary};
use crate::{ChunkLayout, Generation, LogReader, ShardLogLimits, ShardReplica};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::{QueueId, mutant};
use warren_queue::entry::record_at;
use warren_queue::index::{Extent, ExtentLocation};
use warren_queue::shard::ShardState;
use warren_queue::stored;
use warren_storage::{StorageError, StorageLocation};

/// A move is planned from average message sizes, which are far too low if only large messages remain.
/// It therefore ends once its records would fill this many chunks, and leaves the rest to the next.
const MOVE_CHUNKS_MAX: u64 = 4;

/// The live extents of log entries, keyed by entry index.
pub(crate) type ExtentsByEntry = BTreeMap<u64, Vec<(QueueId, Extent)>>;

/// A bounded amount of blocking work for one shard.
pub struct StoreJob {
    pub(crate) kind: JobKind,
    /// The number of the first chunk that the job may write.
    pub(crate) number: u64,
    pub(crate) limits: ShardLogLimits,
    pub(crate) layout: ChunkLayout,
}

pub(crate) enum JobKind {
    /// Copies the live messages of log entries to chunks.
    Move(ExtentsByEntry, ChunkPacker),
    /// Replaces chunks, given with their orders, by one that holds their live messages.
    Rewrite(Vec<(u64, LiveChunk)>),
}

impl JobKind {
    /// Returns how many chunk numbers the job may use.
    pub(crate) fn chunks(&self) -> u64 {
        match self {
            Self::Move(_, packer) => packer.chunks(),
            Self::Rewrite(_) => 1,
        }
    }
}

/// The outcome of a successful job.
pub struct JobResult(Outcome);

enum Outcome {
    Moved {
        through: u64,
        chunks: Vec<ChunkSummary>,
    },
    Rewritten {
        orders: Vec<u64>,
        chunk: Option<ChunkSummary>,
    },
    /// Most of the chunk is still live.
    Kept { order: u64, live: u64 },
}

impl StoreJob {
    /// Runs the job. Blocks on the disk.
    pub fn run(self, generation: &Generation, log: &LogReader) -> Result<JobResult, StorageError> {
        let write = |number, builder: ChunkBuilder| {
            let Some((summary, contents)) = builder.finish_in_order(number, &self.layout) else {
                return Ok(None);
            };
            generation.put_chunk(number, contents, self.limits)?;
            Ok(Some(summary))
        };
        let outcome = match self.kind {
            JobKind::Move(entries, mut packer) => {
                let bytes_max = MOVE_CHUNKS_MAX * self.limits.chunk_bytes();
                let mut through = 0;
                for (entry, extents) in &entries {
                    packer.add_entry(&read_entry(generation, log, *entry)?, extents);
                    through = *entry;
                    if packer.record_bytes() >= bytes_max {
                        break;
                    }
                }
                if mutant!(StoredMessagesLost) {
                    packer = ChunkPacker::default();
                }
                let mut chunks = Vec::new();
                for (number, builder) in (self.number..).zip(packer.into_builders()) {
                    chunks.extend(write(number, builder)?);
                }
                Outcome::Moved { through, chunks }
            }
            JobKind::Rewrite(chunks) => {
                rewrite(generation, &chunks, |builder| write(self.number, builder))?
            }
        };
        Ok(JobResult(outcome))
    }
}

impl JobResult {
    /// Points the replica to the new locations. Returns whether a checkpoint would now free chunks.
    pub(crate) fn apply(self, replica: &mut ShardReplica) -> bool {
        replica.index_memory.invalidate();
        let mut catalog = replica.store.catalog.write();
        match self.0 {
            Outcome::Moved { through, chunks } => {
                for chunk in chunks {
                    catalog.insert(chunk.number, chunk);
                }
                replica.state.moved_to_store(through);
                false
            }
            Outcome::Rewritten { orders, chunk } => {
                orders.iter().for_each(|order| catalog.remove(*order));
                if let Some((order, chunk)) = orders.first().zip(chunk) {
                    catalog.insert(*order, chunk);
                }
                true
            }
            Outcome::Kept { order, live } => {
                catalog.record_checked(order, live);
                false
            }
        }
    }
}

fn rewrite(
    generation: &Generation,
    chunks: &[(u64, LiveChunk)],
    write: impl FnOnce(ChunkBuilder) -> Result<Option<ChunkSummary>, StorageError>,
) -> Result<Outcome, StorageError> {
    let mut builder = ChunkBuilder::default();
    for (order, chunk) in chunks {
        let messages = chunk.live_messages(generation, |_| 0)?;
        if chunks.len() == 1 && chunk.live_bytes(&messages) * 2 > chunk.summary.bytes {
            let (order, live) = (*order, messages.count());
            return Ok(Outcome::Kept { order, live });
        }
        chunk.copy_to(&mut builder, generation, messages)?;
    }
    Ok(Outcome::Rewritten {
        orders: chunks.iter().map(|(order, _)| *order).collect(),
        chunk: write(builder)?,
    })
}

/// Copies the extents that are in log entries up to `through`.
pub(crate) fn extents_by_entry(state: &ShardState, through: u64) -> ExtentsByEntry {
    let mut entries = ExtentsByEntry::new();
    for (queue, index) in state.queues_in_log(through) {
        for (entry, extent) in index.in_log(through) {
            entries
                .entry(entry)
                .or_default()
                .push((queue, extent.clone()));
        }
    }
    entries
}

pub(crate) fn read_entry(
    generation: &Generation,
    log: &LogReader,
    index: u64,
) -> Result<Bytes, StorageError> {
    log(index)?.ok_or_else(|| StorageError::Corrupt {
        detail: "a log entry that holds messages is missing".into(),
        location: StorageLocation::LogEntry {
            group: crate::log_group(generation.shard),
            index,
        },
    })
}

/// Returns the position of each live message in an extent, and its record's range in the entry.
pub(crate) fn records_of(
    extent: &Extent,
    payload: &Bytes,
) -> impl Iterator<Item = (u64, Range<usize>)> {
    let live = (0..extent.count).filter(|n| extent.is_live(*n));
    live.filter_map(|n| {
        let ExtentLocation::Entry {
            items_at, block_at, ..
        } = extent.location
        else {
            return None;
        };
        let (start, len) = record_at(payload, items_at, block_at, n)?;
        Some((
            extent.first + u64::from(n),
            start as usize..(start + len) as usize,
        ))
    })
}

/// Returns the stored value of a record in an entry.
pub(crate) fn value_of(extent: &Extent, payload: &Bytes, record: Range<usize>) -> Bytes {
    stored::value(payload.slice(record), extent.summary.arrived_ms)
}
