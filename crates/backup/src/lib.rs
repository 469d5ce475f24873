//! The backup format, which is independent of the storage engine, the nodes and the shards.
//!
//! A node turns its queues into [`Frame`]s, and loads them from frames. [`BackupWriter`] stores
//! frames in a directory or an archive, for `warrenctl` and `warren export`. [`Backup`] verifies and reads one.
//!
//! Invariant: every later release restores a released format. The golden tests must not change.
//!
//! Cost: memory for one frame and for the names of the queues, whatever the number of messages.

mod definitions;
mod directory;
mod follow;
mod frame;
mod location;
pub mod repository;

pub use definitions::{List, Row, Scope};
pub use directory::{
    ARCHIVE_MAGIC, ArchiveWriter, Backup, BackupWriter, DirectoryClaim, Manifest, ReadError,
    StoredQueue, WriteError,
};
pub use follow::{
    ChainError, Extraction, Fold, FoldError, FollowError, FollowRequest, Follower, Holder, Holders,
    Increment, InstantHeader, InstantSummary, Received, Witness, needed_holders,
};
pub use frame::*;
pub use location::local_path;

/// The newest version of the format. Only a backup with [`Manifest::missing_queues`] has it, so that no
/// earlier release takes it for a complete one.
pub const FORMAT_VERSION: u32 = 3;
/// The version that adds [`QueueInfo::ttls`].
const TTLS_VERSION: u32 = 2;
/// The version of a backup without any later addition, which all releases can read.
const BASE_VERSION: u32 = 1;

/// The media type of an HTTP body that consists of frames.
pub const CONTENT_TYPE: &str = "application/octet-stream";
