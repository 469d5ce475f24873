//! Detects that RocksDB's manifest has lost its end.
//!
//! The manifest lists the table files. RocksDB takes a truncated manifest for one that a power loss
//! has torn: it forgets the files that the lost records added, deletes them, and replays the newest
//! write-ahead log on top of the rest. The state then has a hole, although its last sync is intact.
//!
//! A manifest only grows, until its size limit or the next open of the database starts a new one. The
//! sync watermark file therefore records a [`ManifestMark`], which is verified before RocksDB may
//! delete anything.
//!
//! Invariant: a mark covers only bytes that this module has synced, so no power loss can remove
//! them. A mark for another manifest than the current one is outdated, and proves nothing.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The file that names the current manifest.
pub(crate) const CURRENT: &str = "CURRENT";
const READ_BYTES: u64 = 1 << 20;

/// A durable prefix of a manifest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ManifestMark {
    /// The number in the manifest's name. No manifest has the number 0.
    pub(crate) number: u64,
    pub(crate) bytes: u64,
    /// The CRC-32C of the prefix.
    pub(crate) checksum: u32,
}

impl ManifestMark {
    /// Describes the damage if the current manifest in `dir` no longer starts with this prefix.
    /// RocksDB itself reports a missing manifest or an unreadable `CURRENT`.
    pub(crate) fn find_damage(self, dir: &Path) -> io::Result<Option<String>> {
        if current_number(dir)? != Some(self.number) {
            return Ok(None);
        }
        let file = match File::open(manifest_path(dir, self.number)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let (name, found, synced) = (
            manifest_name(self.number),
            file.metadata()?.len(),
            self.bytes,
        );
        Ok(if found < synced {
            Some(format!(
                "{name} is truncated: {synced} bytes were synced, but it has {found}"
            ))
        } else if extend_checksum(0, &file, 0..synced)? != self.checksum {
            Some(format!("checksum mismatch in {name}"))
        } else {
            None
        })
    }

    /// Syncs the current manifest and returns a mark for all of it. Returns `None` if this mark
    /// already covers it.
    pub(crate) fn advance(self, dir: &Path) -> io::Result<Option<Self>> {
        let number = current_number(dir)?.ok_or(ErrorKind::NotFound)?;
        let file = File::open(manifest_path(dir, number))?;
        let bytes = file.metadata()?.len();
        let known = if number == self.number {
            self
        } else {
            // If a power loss brought back the previous manifest, its successor's number could be
            // reused for other contents.
            File::open(dir)?.sync_all()?;
            Self::default()
        };
        if bytes <= known.bytes {
            return Ok(None);
        }
        file.sync_data()?;
        Ok(Some(Self {
            number,
            bytes,
            checksum: extend_checksum(known.checksum, &file, known.bytes..bytes)?,
        }))
    }
}

/// Returns the number of the current manifest, or `None` if `CURRENT` is missing or invalid.
fn current_number(dir: &Path) -> io::Result<Option<u64>> {
    let current = match fs::read(dir.join(CURRENT)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read?,
    };
    let current = String::from_utf8_lossy(&current);
    let number = current.trim_end().strip_prefix("MANIFEST-");
    Ok(number.and_then(|number| number.parse().ok()))
}

fn manifest_name(number: u64) -> String {
    format!("MANIFEST-{number:06}")
}

fn manifest_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(manifest_name(number))
}

fn extend_checksum(mut checksum: u32, file: &File, range: Range<u64>) -> io::Result<u32> {
    let mut buffer = Vec::new();
    for at in range.clone().step_by(READ_BYTES as usize) {
        buffer.resize((range.end - at).min(READ_BYTES) as usize, 0);
        file.read_exact_at(&mut buffer, at)?;
        checksum = crc32c::crc32c_append(checksum, &buffer);
    }
    Ok(checksum)
}
