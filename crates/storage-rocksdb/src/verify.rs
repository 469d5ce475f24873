//! Checks at startup that RocksDB's files are complete, where RocksDB itself would accept a loss or
//! notice it only at a later read. No check changes a file, so a second start fails like the first.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use rocksdb::DB;
use warren_storage::StorageError;

use crate::error::{corrupt_files, io_error, to_storage_error};
use crate::manifest::CURRENT;
use crate::watermark::SyncWatermark;

/// Fails if opening the database would discard data. RocksDB deletes the files that its manifest
/// does not list, and creates an empty database if it finds no `CURRENT`.
pub(crate) fn check_before_open(dir: &Path, watermark: &SyncWatermark) -> Result<(), StorageError> {
    let find_damage = || {
        // Look for data first: another process may be creating the database, and writes `CURRENT`
        // before any data.
        let has_data = watermark.get()? > 0 || has_table_files(dir)?;
        if has_data && !dir.join(CURRENT).try_exists()? {
            return Ok(Some(format!("{CURRENT} is missing")));
        }
        let mark = watermark.manifest()?;
        mark.map_or(Ok(None), |mark| mark.find_damage(dir))
    };
    match find_damage().map_err(|error| io_error(dir, "verify the manifest", &error))? {
        Some(detail) => Err(corrupt_files(dir, detail)),
        None => Ok(()),
    }
}

/// Fails if a table file is missing or has the wrong size. RocksDB opens most of them only when a
/// read needs them.
pub(crate) fn check_table_files(dir: &Path, db: &DB) -> Result<(), StorageError> {
    let live_files = || {
        let files = db.live_files();
        files.map_err(|error| to_storage_error(dir, "list the table files", &error))
    };
    for file in live_files()? {
        let name = file.name.trim_start_matches('/');
        let detail = match fs::metadata(dir.join(name)) {
            Ok(found) if found.len() == file.size as u64 => continue,
            Ok(found) => format!("{name} has {} bytes instead of {}", found.len(), file.size),
            Err(error) if error.kind() == ErrorKind::NotFound => format!("{name} is missing"),
            Err(error) => return Err(io_error(dir, "verify a table file", &error)),
        };
        // A compaction may have replaced the file meanwhile.
        if live_files()?.iter().any(|live| live.name == file.name) {
            return Err(corrupt_files(dir, detail));
        }
    }
    Ok(())
}

fn has_table_files(dir: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name
            .strip_suffix(".sst")
            .is_some_and(|stem| stem.parse::<u64>().is_ok())
        {
            return Ok(true);
        }
    }
    Ok(false)
}
