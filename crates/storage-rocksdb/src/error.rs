//! Converts RocksDB errors, which consist of a kind and a message, to `StorageError`.

use std::path::Path;

use rocksdb::ErrorKind;
use warren_storage::{StorageError, StorageLocation};

/// The messages of a full disk. glibc and musl differ in that of an exceeded quota.
const FULL_TEXTS: [&str; 3] = [
    "No space left on device",
    "Disk quota exceeded",
    "Quota exceeded",
];

/// Converts a RocksDB error that occurred during `operation`.
pub(crate) fn to_storage_error(
    path: &Path,
    operation: &'static str,
    error: &rocksdb::Error,
) -> StorageError {
    from_parts(path, operation, error.kind(), error.to_string())
}

/// Converts the error of an `operation` that uses only files which the manifest lists. A missing
/// file then means that data was lost.
pub(crate) fn to_read_error(
    path: &Path,
    operation: &'static str,
    error: &rocksdb::Error,
) -> StorageError {
    let detail = error.to_string();
    let kind = if detail.contains("No such file or directory") {
        ErrorKind::Corruption
    } else {
        error.kind()
    };
    from_parts(path, operation, kind, detail)
}

/// Returns the error for damaged files in the directory `path`.
pub(crate) fn corrupt_files(path: &Path, detail: String) -> StorageError {
    let path = path.to_owned();
    let location = StorageLocation::Files { path };
    StorageError::Corrupt { detail, location }
}

/// Converts an error of the operating system that occurred during `operation`.
pub(crate) fn io_error(
    path: &Path,
    operation: &'static str,
    error: &std::io::Error,
) -> StorageError {
    from_parts(path, operation, ErrorKind::IOError, error.to_string())
}

fn from_parts(
    path: &Path,
    operation: &'static str,
    kind: ErrorKind,
    detail: String,
) -> StorageError {
    let path = path.to_owned();
    // These two cases can only be recognised by the message: strerror's texts for ENOSPC and EDQUOT,
    // and RocksDB's text about its LOCK file.
    if FULL_TEXTS.iter().any(|text| detail.contains(text)) {
        return StorageError::Full { path };
    }
    if detail.contains("While lock file") || detail.contains("lock hold by current process") {
        return StorageError::Locked { path };
    }
    // RocksDB reads only table and blob files in these ways. A compaction that cannot read one fails
    // a later write with its own message.
    let is_unreadable = (detail.contains("While pread") && detail.contains("Input/output error"))
        || (detail.contains("for random read") && detail.contains("No such file or directory"));
    if kind == ErrorKind::Corruption || is_unreadable {
        return corrupt_files(&path, format!("failed to {operation}: {detail}"));
    }
    let remedy = "check the disk and the directory's permissions, then restart the node";
    StorageError::Io {
        path,
        operation,
        detail,
        remedy,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rocksdb_errors_map_to_storage_errors() {
        let convert =
            |kind, detail: &str| from_parts(Path::new("data"), "append", kind, detail.to_owned());
        let path = Path::new("data").to_owned();
        let full = "IO error: No space left on device: While appending to file: data/000004.log";
        assert_eq!(
            convert(ErrorKind::IOError, full),
            StorageError::Full { path }
        );
        let over_quota = io_error(
            Path::new("data"),
            "append",
            &rustix::io::Errno::DQUOT.into(),
        );
        assert!(
            matches!(over_quota, StorageError::Full { .. }),
            "{over_quota}"
        );
        let corrupt = convert(ErrorKind::Corruption, "Corruption: block checksum mismatch");
        assert!(matches!(corrupt, StorageError::Corrupt { .. }), "{corrupt}");
        for unreadable in [
            "IO error: While pread offset 0 len 4096: data/000012.sst: Input/output error",
            "IO error: No such file or directory: While open a file for random read: data/000012.sst",
        ] {
            let error = convert(ErrorKind::IOError, unreadable);
            assert!(matches!(error, StorageError::Corrupt { .. }), "{error}");
        }
        let sync = convert(
            ErrorKind::IOError,
            "IO error: Input/output error: While fdatasync: data/000004.log",
        );
        assert!(
            matches!(
                &sync,
                StorageError::Io {
                    operation: "append",
                    ..
                }
            ),
            "{sync}"
        );
    }
}
