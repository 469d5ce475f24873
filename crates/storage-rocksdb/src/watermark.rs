//! The state's sync watermark, which detects the loss of synced writes from the write-ahead log.
//!
//! RocksDB stops replaying the log at the first bad record and reports nothing, because a power
//! loss can leave garbage after the last sync. It cannot tell that from a flipped bit in a synced
//! record. Each sync therefore writes its number to the database first, and to a separate file once
//! it has completed. A database that opens with a lower number than the file has lost synced writes.
//!
//! The file itself is not synced. After a power loss it may lag, in which case less is checked, but
//! it is never ahead of the database. Releases without the watermark ignore both numbers.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

const FILE: &str = "state-synced-mark";

/// The watermark file: a sync's number and its CRC-32C.
pub(crate) struct SyncWatermark {
    file: File,
}

impl SyncWatermark {
    pub(crate) fn open(dir: &Path) -> io::Result<SyncWatermark> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = options.open(dir.join(FILE))?;
        Ok(SyncWatermark { file })
    }

    /// Reads the watermark. Returns 0 if the file is new or was torn by a power loss.
    pub(crate) fn get(&self) -> io::Result<u64> {
        let mut stored = [0; 12];
        match self.file.read_exact_at(&mut stored, 0) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
            read => read?,
        }
        let [number @ .., _, _, _, _] = stored;
        let number = u64::from_le_bytes(number);
        Ok(if encode(number) == stored { number } else { 0 })
    }

    /// Records that the sync with this number has completed.
    pub(crate) fn set(&self, number: u64) -> io::Result<()> {
        self.file.write_all_at(&encode(number), 0)
    }
}

fn encode(number: u64) -> Vec<u8> {
    let number = number.to_le_bytes();
    [&number[..], &crc32c::crc32c(&number).to_le_bytes()].concat()
}
