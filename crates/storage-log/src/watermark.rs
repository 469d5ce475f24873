//! The sync watermark: a small file that holds the number of the last synced frame.
//!
//! A power loss can leave arbitrary data after the last sync, so recovery discards an unreadable
//! tail. If the last synced frames were corrupt, they would be discarded with that tail although
//! they had been acknowledged. To detect this, the writer stores the frame number here after each
//! sync, and recovery requires the log to be readable at least up to that frame.
//!
//! The file itself is not synced. After a power loss it may lag, in which case recovery checks
//! less, but it is never ahead of the log.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;

use warren_storage::StorageError;
use warren_storage::record::{self, Address};

use crate::disk::LogDirectory;

const FILE: &str = "synced-mark";
/// The watermark is stored as a record with this address, which gives it a checksum and a version.
const ADDRESS: Address<'_> = Address::Record {
    group: 0,
    name: FILE,
};

pub(crate) struct SyncWatermark {
    file: File,
}

impl SyncWatermark {
    pub(crate) fn open(disk: &LogDirectory) -> Result<SyncWatermark, StorageError> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let file = options
            .open(disk.dir().join(FILE))
            .map_err(|error| disk.failed("open the sync watermark file", &error))?;
        Ok(SyncWatermark { file })
    }

    /// Reads the watermark. Returns 0 if the file is new or was torn by a power loss.
    pub(crate) fn get(&self, disk: &LogDirectory) -> Result<u64, StorageError> {
        let mut stored = [0; record::HEADER_BYTES + 8];
        match self.file.read_exact_at(&mut stored, 0) {
            Ok(()) => {}
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(0),
            Err(error) => return Err(disk.failed("read the sync watermark file", &error)),
        }
        let contents = record::decode(ADDRESS, stored.to_vec().into()).ok();
        let number = contents.and_then(|contents| <[u8; 8]>::try_from(&contents[..]).ok());
        Ok(number.map_or(0, u64::from_le_bytes))
    }

    /// Records that frame `number` is synced.
    pub(crate) fn set(&self, disk: &LogDirectory, number: u64) -> Result<(), StorageError> {
        let contents = number.to_le_bytes();
        let mut stored = [0; record::HEADER_BYTES + 8];
        stored[..record::HEADER_BYTES].copy_from_slice(&record::header(ADDRESS, &contents));
        stored[record::HEADER_BYTES..].copy_from_slice(&contents);
        self.file
            .write_all_at(&stored, 0)
            .map_err(|error| disk.failed("write the sync watermark file", &error))
    }
}
