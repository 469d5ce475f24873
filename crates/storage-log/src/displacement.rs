//! Detects that an open file was deleted, moved or replaced. Writes to it still succeed, but the next
//! start would not find them.

use rustix::fs::{AtFlags, CWD, Statx, StatxFlags, statx};
use rustix::io::Errno;
use std::fs::File;
use std::path::Path;
use warren_storage::StorageError;

/// Fails if `path` no longer leads to `file`.
pub fn check_in_place(path: &Path, file: &File) -> Result<(), StorageError> {
    // `stat` would also read the timestamps, which makes the next write update the inode.
    let identity = |file: Statx| (file.stx_dev_major, file.stx_dev_minor, file.stx_ino);
    let found = statx(CWD, path, AtFlags::empty(), StatxFlags::INO).map(identity);
    let open = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::INO).map(identity);
    let is_replaced = matches!((found, open), (Ok(found), Ok(open)) if found != open);
    if !is_replaced && found != Err(Errno::NOENT) {
        return Ok(());
    }
    Err(StorageError::Io {
        path: path.to_owned(),
        operation: "write to the data directory",
        detail: "the file was deleted or moved while the node ran".to_owned(),
        remedy: "put the data directory back, then start the node",
    })
}
