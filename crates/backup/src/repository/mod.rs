//! The files in which `warrenctl backup follow` stores instants. All I/O goes through a [`Store`],
//! and the contents of an instant are opaque bytes.
//!
//! A *chain* is a full backup followed by increments. An instant exists once its instant file does,
//! which is written after its parts.
//!
//! Invariants:
//! - Only the [`ChainWriter`] that began a chain adds to it, and no name ever gets different
//!   contents. A store therefore needs no locks or conditional writes.
//! - A chain is deleted only if an instant of another chain supersedes all of its own, and never while
//!   it has the last complete instant.

mod catalog;
mod instant_file;
mod names;
mod reader;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

pub use catalog::{Catalog, Chain, InstantRef};
pub use names::{ChainId, FileKind, FilePath, InstantName};
pub use reader::{ChainReader, check_instant};
pub use writer::{ChainWriter, FinishedInstant};

/// No file is larger. An instant file reaches this size at 16 TiB of parts.
pub const FILE_BYTES_MAX: u64 = 34 << 20;

/// Holds the files of a repository.
pub trait Store: Sync {
    /// Stores a file durably. After an error, the file is whole or absent, and may still appear.
    fn put(&self, path: &FilePath, bytes: &[u8]) -> Result<(), RepositoryError>;
    /// Reads a file of about [`FILE_BYTES_MAX`] at most.
    fn get(&self, path: &FilePath) -> Result<Vec<u8>, RepositoryError>;
    /// Returns the files whose paths parse, with the lengths that `get` would return.
    fn list(&self) -> Result<Vec<(FilePath, u64)>, RepositoryError>;
    /// Deletes a file if it exists.
    fn delete(&self, path: &FilePath) -> Result<(), RepositoryError>;
}

/// Why a repository cannot be read or written.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RepositoryError {
    /// The store has failed or is full. Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The store has refused the credentials or the operation.
    #[error("{0}")]
    Refused(String),
    /// The destination does not exist, or is not what its settings describe.
    #[error("{0}")]
    Misconfigured(String),
    /// A file does not exist.
    #[error("{0} is missing")]
    Missing(String),
    /// A file was altered.
    #[error("{0} is damaged: {1}")]
    Damaged(FilePath, String),
    /// A file needs another key or a later release.
    #[error("{0} {1}")]
    Incompatible(FilePath, String),
}
