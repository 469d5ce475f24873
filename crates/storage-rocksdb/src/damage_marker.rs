//! The file `state-damaged`, which records that RocksDB's background work has found a damaged file.
//!
//! RocksDB then refuses all writes until it is reopened, and would repeat the failed compaction at
//! once. While the marker exists, the database therefore opens without compaction. The node keeps
//! working, and reports corruption until its peers can do without its data.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use warren_storage::StorageError;

use crate::error::{corrupt_files, io_error};

const FILE: &str = "state-damaged";

/// Returns the corruption that an earlier process has recorded in `dir`.
pub(crate) fn read(dir: &Path) -> Result<Option<StorageError>, StorageError> {
    match fs::read(dir.join(FILE)) {
        Ok(cause) => {
            let cause = String::from_utf8_lossy(&cause);
            let detail = format!(
                "compaction is disabled after this failure: {}",
                cause.trim()
            );
            Ok(Some(corrupt_files(dir, detail)))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(io_error(dir, "read the record of a damaged file", &error)),
    }
}

/// Creates the marker. It needs no sync: if it is lost, the compaction fails once more.
pub(crate) fn write(dir: &Path, cause: &str) {
    let written = File::create(dir.join(FILE)).and_then(|mut file| writeln!(file, "{cause}"));
    if let Err(error) = written {
        tracing::warn!(%error, "failed to record that the state store has a damaged file");
    }
}
