//! The backup format, which is independent of the storage engine, the nodes and the shards.
//!
//! A node turns its queues into [`Frame`]s, and loads them from frames. [`BackupWriter`] stores
//! frames in a directory, for `warrenctl` and `warren export`. [`Backup`] verifies and reads one.
//!
//! Invariant: every later release restores a released format. The golden tests must not change.
//!
//! Cost: memory for one frame and for the names of the queues, whatever the number of messages.

mod definitions;
mod directory;
mod frame;

pub use definitions::{List, Row, Scope};
pub use directory::{Backup, BackupWriter, Manifest, ReadError, StoredQueue, WriteError};
pub use frame::*;

/// The version of the format that this release writes. It also reads all earlier ones.
pub const FORMAT_VERSION: u32 = 1;

/// The media type of an HTTP body that consists of frames.
pub const CONTENT_TYPE: &str = "application/octet-stream";
