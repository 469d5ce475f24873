//! The state's sync watermark, which detects the loss of synced writes from the write-ahead log.
//!
//! RocksDB stops replaying the log at the first bad record and reports nothing, because a power
//! loss can leave garbage after the last sync. It cannot tell that from a flipped bit in a synced
//! record. Each sync therefore writes its number to the database first, and to a separate file once
//! it has completed. A database that opens with a lower number than the file has lost synced writes.
//!
//! The file itself is not synced. After a power loss it may lag, in which case less is checked, but
//! it is never ahead of the database. Releases without the watermark ignore both numbers.
//!
//! A [`ManifestMark`] follows the number. Releases that do not know it leave it in place, and
//! outdate it by starting a new manifest. Each part has a checksum of its own:
//!
//! ```text
//! sync number (8) CRC-32C (4) manifest number (8) bytes (8) their CRC-32C (4) CRC-32C (4)
//! ```

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::{Buf, BufMut};

use crate::manifest::ManifestMark;

const FILE: &str = "state-synced-mark";
const MANIFEST_MARK_OFFSET: u64 = 12;

/// The watermark file.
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
        Ok(self.read(0)?.map_or(0, u64::from_le_bytes))
    }

    /// Records that the sync with this number has completed.
    pub(crate) fn set(&self, number: u64) -> io::Result<()> {
        self.write(0, &number.to_le_bytes())
    }

    /// Reads the manifest's mark. Returns `None` if there is none or a power loss has torn it.
    pub(crate) fn manifest(&self) -> io::Result<Option<ManifestMark>> {
        Ok(self.read::<20>(MANIFEST_MARK_OFFSET)?.map(|stored| {
            let mut fields = &stored[..];
            ManifestMark {
                number: fields.get_u64_le(),
                bytes: fields.get_u64_le(),
                checksum: fields.get_u32_le(),
            }
        }))
    }

    pub(crate) fn set_manifest(&self, mark: ManifestMark) -> io::Result<()> {
        let mut fields = Vec::new();
        fields.put_u64_le(mark.number);
        fields.put_u64_le(mark.bytes);
        fields.put_u32_le(mark.checksum);
        self.write(MANIFEST_MARK_OFFSET, &fields)
    }

    /// Reads the fields at an offset, or returns `None` unless their checksum follows them.
    fn read<const BYTES: usize>(&self, offset: u64) -> io::Result<Option<[u8; BYTES]>> {
        let mut stored = vec![0; BYTES + size_of::<u32>()];
        match self.file.read_exact_at(&mut stored, offset) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let fields = stored.first_chunk::<BYTES>().copied();
        Ok(fields.filter(|fields| with_checksum(fields) == stored))
    }

    fn write(&self, offset: u64, fields: &[u8]) -> io::Result<()> {
        self.file.write_all_at(&with_checksum(fields), offset)
    }
}

fn with_checksum(fields: &[u8]) -> Vec<u8> {
    [fields, &crc32c::crc32c(fields).to_le_bytes()].concat()
}
