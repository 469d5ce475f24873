//! The segment index: a separate file with the tables of a segment's frames, so that recovery does
//! not have to read the segment.
//!
//! ```text
//! header     magic (8) version (1) 0 (3) crc of all other bytes (4) segment (4) 0 (4) salt (8)
//!            last frame number (8) end offset (8)
//! per frame  offset (8) table size (4) table
//! ```
//!
//! The writer stores it, without a sync, when a segment is full and when the log is closed. It may
//! be missing, torn or out of date; recovery then scans the frames that it does not cover. It is
//! never ahead of the segment.

use warren_storage::StorageError;

use crate::disk::{FileKind, LogDirectory};
use crate::frame::{FRAME_HEADER_BYTES, SEGMENT_HEADER_BYTES, SegmentHeader, u32_at, u64_at};

const MAGIC: [u8; 8] = *b"WarrenIx";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 48;

/// The offsets and tables of a segment's frames.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SegmentIndex {
    /// The encoded file: space for the header, followed by one record per frame.
    bytes: Vec<u8>,
    /// The number of the segment's last frame, or of the preceding frame if the segment is empty.
    pub(crate) last_number: u64,
    /// The offset at which the next frame will be written.
    pub(crate) end: u64,
}

impl SegmentIndex {
    /// Creates the index of an empty segment.
    pub(crate) fn new(header: &SegmentHeader) -> SegmentIndex {
        SegmentIndex {
            bytes: vec![0; HEADER_BYTES],
            last_number: header.first_number.saturating_sub(1),
            end: SEGMENT_HEADER_BYTES as u64,
        }
    }

    /// Adds the frame that starts at `end`.
    pub(crate) fn add(&mut self, table: &[u8], frame_bytes: u64) {
        let bytes = u32::try_from(table.len()).unwrap_or(u32::MAX);
        self.bytes.extend_from_slice(&self.end.to_le_bytes());
        self.bytes.extend_from_slice(&bytes.to_le_bytes());
        self.bytes.extend_from_slice(table);
        self.last_number += 1;
        self.end += frame_bytes;
    }

    /// Iterates over each frame's table and the offset of its body.
    pub(crate) fn frames(&self) -> impl Iterator<Item = (&[u8], u64)> {
        let mut rest = self.bytes.get(HEADER_BYTES..).unwrap_or_default();
        std::iter::from_fn(move || {
            let offset = u64_at(rest, 0)?;
            let bytes = u32_at(rest, 8)?;
            let (table, remainder) = rest.get(12..)?.split_at_checked(bytes as usize)?;
            rest = remainder;
            let body = offset + FRAME_HEADER_BYTES as u64 + u64::from(bytes);
            Some((table, body))
        })
    }

    pub(crate) fn write(
        &mut self,
        disk: &LogDirectory,
        header: &SegmentHeader,
    ) -> Result<(), StorageError> {
        let out = &mut self.bytes;
        out[..8].copy_from_slice(&MAGIC);
        out[8..12].copy_from_slice(&[VERSION, 0, 0, 0]);
        out[16..20].copy_from_slice(&header.segment.to_le_bytes());
        out[24..32].copy_from_slice(&header.salt.to_le_bytes());
        out[32..40].copy_from_slice(&self.last_number.to_le_bytes());
        out[40..48].copy_from_slice(&self.end.to_le_bytes());
        let crc = checksum(out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        std::fs::write(disk.path(FileKind::Index, header.segment), &*out)
            .map_err(|error| disk.failed("write a segment index", &error))
    }

    /// Reads the segment's index file. Returns an empty index if the file is missing or invalid.
    pub(crate) fn read(disk: &LogDirectory, header: &SegmentHeader) -> SegmentIndex {
        let bytes = std::fs::read(disk.path(FileKind::Index, header.segment)).unwrap_or_default();
        SegmentIndex::decode(bytes, header).unwrap_or_else(|| SegmentIndex::new(header))
    }

    fn decode(bytes: Vec<u8>, header: &SegmentHeader) -> Option<SegmentIndex> {
        let good = bytes.len() >= HEADER_BYTES
            && bytes[..8] == MAGIC
            && bytes[8] == VERSION
            && u32_at(&bytes, 12) == Some(checksum(&bytes))
            && u32_at(&bytes, 16) == Some(header.segment)
            && u64_at(&bytes, 24) == Some(header.salt);
        let (last_number, end) = (u64_at(&bytes, 32)?, u64_at(&bytes, 40)?);
        good.then_some(SegmentIndex {
            bytes,
            last_number,
            end,
        })
    }
}

fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(
        crc32c::crc32c(bytes.get(..12).unwrap_or_default()),
        bytes.get(16..).unwrap_or_default(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn foreign_or_corrupt_segment_index_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let disk =
            LogDirectory::open(dir.path(), warren_storage::DiskBudget::new(|| None)).unwrap();
        let header = SegmentHeader {
            segment: 3,
            previous: 2,
            first_number: 9,
            salt: 77,
        };
        let empty = SegmentIndex::read(&disk, &header);
        assert_eq!((empty.last_number, empty.frames().count()), (8, 0));
        let mut index = empty.clone();
        index.add(b"first", 100);
        index.add(b"second", 200);
        index.write(&disk, &header).unwrap();
        let read = SegmentIndex::read(&disk, &header);
        assert_eq!(read, index);
        let frames: Vec<(&[u8], u64)> = read.frames().collect();
        assert_eq!(
            frames,
            [(&b"first"[..], 48 + 45), (&b"second"[..], 148 + 46)]
        );
        assert_eq!((read.last_number, read.end), (10, 348));
        let other = SegmentHeader { salt: 78, ..header };
        assert_eq!(SegmentIndex::read(&disk, &other), empty);
        for byte in 0..read.bytes.len() {
            let mut bad = read.bytes.clone();
            bad[byte] ^= 4;
            assert_eq!(SegmentIndex::decode(bad, &header), None, "byte {byte}");
        }
    }
}
