//! The store's part in repairing damaged messages. The worker drives it, and talks to the peers.
//!
//! The unit of repair is a *source*: a chunk, or an applied log entry. A source that a read has
//! failed on joins the replica's `list`. Each round of its repair [salvages](salvage) the messages
//! that are still readable, and asks the peers for the others, which they [look up](lookup). All
//! that is recovered forms a *patch* in memory, which serves reads at once. When the patch has every
//! live message, a chunk is [replaced](replacement), and an entry is moved out of the log.
//!
//! Invariants:
//! - A damaged source is deleted only once each of its live messages has another durable copy here.
//! - Only a [`Fault`] that has outlasted its confirmation time can cause a message to be quarantined.
//!
//! Cost: nothing without damage. A shard repairs one source at a time, and keeps patches of a few
//! chunks at most.

mod image;
pub(crate) mod list;
pub mod lookup;
pub mod replacement;
pub mod salvage;
pub(crate) mod startup;

pub(super) use image::with_directory_copy;

use crate::chunk::ChunkSummary;
use crate::{Generation, ShardStore};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use warren_model::QueueId;
use warren_storage::{ChunkId, StorageError};

/// The error number with which the kernel reports an unreadable sector.
const EIO: i32 = 5;

/// A message's queue and position, which are the same on all replicas.
pub type MessageKey = (QueueId, u64);
/// The stored values that have been recovered for a damaged source.
pub type Patch = BTreeMap<MessageKey, Bytes>;

/// A place that holds messages, and is repaired as a whole.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DamagedSource {
    /// A chunk in the catalog.
    Chunk(ChunkId),
    /// An applied entry of the shard's log.
    Entry(u64),
}

/// Why a source cannot be read. Later variants are more likely to pass by themselves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Fault {
    /// The bytes fail their checksum, or end early.
    Corrupt,
    /// The source does not exist.
    Missing,
    /// Some blocks fail with an I/O error, while others can be read.
    BadSector,
    /// Most of the shard's files are missing, which points to a mistake in a mount or a restore.
    MostMissing,
    /// An I/O error that says nothing about the stored bytes.
    Inaccessible,
}

/// A fault and the error that revealed it.
#[derive(Clone, Debug)]
pub struct Failure {
    /// The class of the error.
    pub fault: Fault,
    /// The text of the error.
    pub cause: String,
}

/// A chunk for the scrub to read.
#[derive(Clone)]
pub struct StoredChunk {
    generation: Generation,
    summary: Arc<ChunkSummary>,
}

impl Fault {
    /// Returns how long every read must fail in this way until the bytes count as lost, or `None`
    /// if they never do.
    fn confirmation_time(self) -> Option<Duration> {
        match self {
            Self::Corrupt => Some(Duration::from_secs(2)),
            Self::Missing => Some(Duration::from_secs(10)),
            Self::BadSector => Some(Duration::from_secs(300)),
            Self::MostMissing | Self::Inaccessible => None,
        }
    }
}

impl Failure {
    fn of(error: &StorageError) -> Self {
        let is_corrupt = matches!(error, StorageError::Corrupt { .. });
        Self {
            fault: if is_corrupt {
                Fault::Corrupt
            } else {
                Fault::Inaccessible
            },
            cause: error.to_string(),
        }
    }

    /// Like [`Self::of`], for a log entry. Its neighbours may be cached or in other files, so only
    /// the error can show a bad sector. If the whole device has failed, so does keeping the evidence.
    fn of_entry(error: &StorageError) -> Self {
        let mut failure = Self::of(error);
        if let StorageError::Io { detail, .. } = error
            && *detail == io::Error::from_raw_os_error(EIO).to_string()
        {
            failure.fault = Fault::BadSector;
        }
        failure
    }
}

/// Whether a log entry counts as lost after all reads have failed with `error` for `waited`.
pub fn is_entry_lost(error: &StorageError, waited: Duration) -> bool {
    let time = Failure::of_entry(error).fault.confirmation_time();
    time.is_some_and(|time| waited >= time)
}

impl fmt::Display for DamagedSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Chunk(id) => write!(f, "chunk {}-{}", id.generation, id.number),
            Self::Entry(index) => write!(f, "log entry {index}"),
        }
    }
}

impl ShardStore {
    /// Returns the current chunks, oldest first.
    pub fn stored_chunks(&self, generation: &Generation) -> Vec<StoredChunk> {
        let catalog = self.catalog.read();
        let chunks = catalog.summaries().map(|summary| StoredChunk {
            generation: generation.clone(),
            summary: Arc::clone(summary),
        });
        chunks.collect()
    }
}

impl StoredChunk {
    /// Returns the chunk's size.
    pub fn bytes(&self) -> u64 {
        self.summary.bytes
    }

    /// Reads a range of the chunk, which verifies it. Blocks on the disk.
    pub fn verify(&self, range: Range<u64>) -> Result<(), StorageError> {
        self.generation
            .read_used_chunk(&self.summary, range)
            .map(drop)
    }
}
