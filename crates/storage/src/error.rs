//! Storage errors. Each names the failure, its location and, where there is one, the remedy.

use std::fmt;
use std::path::PathBuf;

use crate::{ChunkId, Space};

/// A storage engine's failure. It is `Clone` because one failed sync completes many pending writes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StorageError {
    /// A read, write or sync failed in the operating system.
    #[error("failed to {operation} ({}): {detail}; {remedy}", path.display())]
    Io {
        /// The storage directory.
        path: PathBuf,
        /// The operation that failed, for example `append to the log`.
        operation: &'static str,
        /// The message of the operating system or the engine.
        detail: String,
        /// The remedy.
        remedy: &'static str,
    },
    /// No bytes, inodes or quota are left for a write.
    #[error("no space left in {}; free disk space or inodes, enlarge the volume or raise the quota", path.display())]
    Full {
        /// The storage directory.
        path: PathBuf,
    },
    /// Stored bytes differ from those that were written. They are never served. The
    /// message names no remedy: the node repairs the data from its peers if it can, and the damaged
    /// files may hold the only copy of other data.
    #[error("corrupt {location}: {detail}")]
    Corrupt {
        /// A description of the defect.
        detail: String,
        /// The location of the corrupt bytes.
        location: StorageLocation,
    },
    /// A record was written by a newer release in a format that this one does not know.
    #[error(
        "{location} has format version {version}, but this release supports versions up to {supported}; run the newer release again"
    )]
    NewerFormat {
        /// The location of the record.
        location: StorageLocation,
        /// The record's format version.
        version: u8,
        /// The newest version that this release reads.
        supported: u8,
    },
    /// Another process has the directory open.
    #[error("another process uses {}; stop it, or configure a separate data directory for this node", path.display())]
    Locked {
        /// The storage directory.
        path: PathBuf,
    },
    /// An earlier write failed, and the engine refuses all writes until it is reopened.
    #[error("storage rejects writes after an earlier failure: {cause}")]
    Stopped {
        /// The failure that stopped the engine.
        cause: Box<StorageError>,
    },
    /// The storage was closed, or its (simulated) process died.
    #[error("the storage is closed")]
    Closed,
    /// An append is not contiguous with its group's log. This is a bug in the caller; nothing was
    /// written.
    #[error(
        "failed to append index {got} to the log of group {group}: expected index {expected} (indexes start at 1)"
    )]
    OutOfOrder {
        /// The Raft group.
        group: u64,
        /// The index that must come next.
        expected: u64,
        /// The index that was given.
        got: u64,
    },
    /// A value exceeds the maximum record size.
    #[error(
        "{location} has {bytes} bytes, which exceeds the record limit of {bytes_max} bytes; split the value"
    )]
    TooLarge {
        /// The location that was to be written.
        location: StorageLocation,
        /// The value's size in bytes.
        bytes: usize,
        /// The largest size in bytes.
        bytes_max: usize,
    },
    /// A chunk that is in use is corrupt, missing or cannot be read. The replica repairs that one
    /// chunk, so this is no reason to distrust the node's other data.
    #[error("failed to read {chunk}: {detail}")]
    UnreadableChunk {
        /// The chunk.
        chunk: ChunkId,
        /// The cause.
        detail: String,
    },
}

impl StorageError {
    /// Returns the root cause, unwrapping [`StorageError::Stopped`].
    #[must_use]
    pub fn root(&self) -> &StorageError {
        let mut error = self;
        while let StorageError::Stopped { cause } = error {
            error = cause;
        }
        error
    }

    /// Returns the error that later writes receive once this error has stopped the engine.
    #[must_use]
    pub fn to_stopped(&self) -> StorageError {
        StorageError::Stopped {
            cause: Box::new(self.root().clone()),
        }
    }
}

/// The location of stored data, for error messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StorageLocation {
    /// An entry of a group's log.
    LogEntry {
        /// The Raft group.
        group: u64,
        /// The entry's index.
        index: u64,
    },
    /// A named record of a group, such as its vote.
    Record {
        /// The Raft group.
        group: u64,
        /// The record's name.
        name: String,
    },
    /// A key of the applied state.
    State {
        /// The key's space.
        space: Space,
    },
    /// The engine's own files.
    Files {
        /// The storage directory.
        path: PathBuf,
    },
}

impl fmt::Display for StorageLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StorageLocation::LogEntry { group, index } => {
                write!(f, "log entry {index} of group {group}")
            }
            StorageLocation::Record { group, name } => {
                write!(f, "record {name:?} of group {group}")
            }
            StorageLocation::State { space } => write!(f, "state in space {space:?}"),
            StorageLocation::Files { path } => write!(f, "files in {}", path.display()),
        }
    }
}
