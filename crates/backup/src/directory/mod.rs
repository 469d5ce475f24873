//! A backup on disk: a directory with the files of `FileName`, and a manifest that is written last.
//! An `archive` holds the same files.
//!
//! Invariant: a path is only ever built from a `FileName`, so nothing in a backup can choose one.

mod archive;
mod claim;
mod error;
mod file_name;
mod manifest;
mod reader;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

pub use archive::{ARCHIVE_MAGIC, ArchiveWriter};
pub use claim::DirectoryClaim;
pub use error::{ReadError, WriteError};
pub use manifest::Manifest;
pub use reader::Backup;
pub use verify::StoredQueue;
pub use writer::BackupWriter;
