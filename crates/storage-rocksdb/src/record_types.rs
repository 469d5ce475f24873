//! Works around two kinds of damage that RocksDB 11 mishandles in its write-ahead log, because it
//! acts on a record's type before it verifies the checksum:
//!
//! - A type that belongs to recycled logs, one flipped bit away from the usual types, makes the
//!   reader loop forever. This also affects the manifest, which has the same format.
//! - A zeroed header makes it skip the rest of the block and continue, which leaves a hole.
//!
//! Warren's options produce neither. Before the database opens, such a type is replaced by an
//! ordinary one. The checksum covers the type, so RocksDB then either verifies the record or treats
//! it like any other bad record. Intact files are only read.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::FileExt;
use std::path::Path;

const BLOCK_BYTES: usize = 32 << 10;
/// A header has a checksum of four bytes, a length of two, and the type.
const HEADER_BYTES: usize = 7;
/// The type of a record that is not split across blocks.
const FULL_TYPE: u8 = 1;

/// Replaces the mishandled record types in the write-ahead logs and manifests in `dir`.
pub(crate) fn normalize(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_wal = name
            .strip_suffix(".log")
            .is_some_and(|stem| stem.parse::<u64>().is_ok());
        if is_wal || name.starts_with("MANIFEST-") {
            match normalize_file(&entry.path(), is_wal) {
                // Another process uses the directory, which opening the database will report.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                result => result?,
            }
        }
    }
    Ok(())
}

fn normalize_file(path: &Path, is_wal: bool) -> io::Result<()> {
    let file = File::open(path)?;
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    for start in (0u64..).step_by(BLOCK_BYTES) {
        block.clear();
        if (&file).take(BLOCK_BYTES as u64).read_to_end(&mut block)? == 0 {
            break;
        }
        if let Some(at) = find_mishandled_type(&block, is_wal) {
            let offset = start + at as u64;
            tracing::warn!(file = %path.display(), offset, "RocksDB log record has an invalid type");
            let writable = OpenOptions::new().write(true).open(path)?;
            writable.write_all_at(&[FULL_TYPE], offset)?;
        }
        if block.len() < BLOCK_BYTES {
            break;
        }
    }
    Ok(())
}

/// Returns the offset of the block's first mishandled type. Zeros are left alone in a manifest,
/// where RocksDB tolerates them as a torn tail but would refuse a bad checksum.
fn find_mishandled_type(block: &[u8], is_wal: bool) -> Option<usize> {
    let mut at = 0;
    loop {
        let [.., low, high, record_type] = *block.get(at..)?.first_chunk::<HEADER_BYTES>()?;
        if matches!(record_type, 5..=8 | 11 | 131) || (record_type == 0 && is_wal) {
            return Some(at + HEADER_BYTES - 1);
        }
        at += HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    }
}
