//! The errors of reading and writing a backup's directory.

use crate::FORMAT_VERSION;
use std::io;
use std::path::PathBuf;

/// Why a backup cannot be read. Each error names the file.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// A file does not exist.
    #[error(
        "{0} is missing; the directory is not a backup, or was not written or copied completely"
    )]
    Missing(PathBuf),
    /// A file differs from the manifest, or is invalid.
    #[error("{0} is damaged: {1}; use another copy of the backup")]
    Damaged(PathBuf, String),
    /// A later release wrote the backup.
    #[error(
        "{0} has backup format {1}, but this release reads formats up to {FORMAT_VERSION}; use a newer release"
    )]
    Newer(PathBuf, u64),
    /// The operating system failed to read a file.
    #[error("failed to read {0}: {1}")]
    Io(PathBuf, io::Error),
}

/// Why a backup cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The operating system failed to write a file.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// The directory has a complete backup, or other files.
    #[error("{0} is not empty; a backup needs a new or empty directory")]
    NotEmpty(PathBuf),
    /// Another command has claimed the directory.
    #[error("another command is writing a backup to {0}; wait for it, or use another directory")]
    InUse(PathBuf),
    /// The frames do not form a backup.
    #[error("the source sent an invalid backup: {0}")]
    Invalid(String),
}
