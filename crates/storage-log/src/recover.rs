//! Recovery: rebuilds the in-memory index when the log directory is opened, and discards writes
//! that a crash interrupted.
//!
//! For each segment, recovery applies the segment index and then the frames that follow it, reading
//! only their headers and tables.
//!
//! Unreadable data in the last segment can be the normal end of the log, a frame torn by a power
//! loss, or a synced frame that has become corrupt. The sync watermark, a later frame or a later
//! segment each prove that a frame was synced. Losing such a frame is an error.
//!
//! Only a last frame without such proof has its whole body verified. It is then written again,
//! because after a failed sync the page cache can serve data that never reached the disk.

use std::fs::File;
use std::io::IoSlice;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use memchr::memmem;
use rustix::fs::SeekFrom;
use warren_storage::record::{self, Address};
use warren_storage::{StorageError, StorageLocation};

use crate::disk::{FileKind, LogDirectory};
use crate::frame::{
    self, EntryRange, FRAME_HEADER_BYTES, FRAME_MAGIC, FrameHeader, HeaderError,
    SEGMENT_HEADER_BYTES, SegmentHeader, TableItem,
};
use crate::index::LogIndex;
use crate::segment_index::SegmentIndex;

/// The size of the first read of a frame, which usually covers its header and table.
const FRAME_READ_AHEAD_BYTES: usize = 4096;
const SEARCH_BYTES: usize = 1 << 20;

/// The segment that is being written.
pub(crate) struct ActiveSegment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Arc<File>,
    pub(crate) segment_index: SegmentIndex,
    /// The size of the file.
    pub(crate) bytes: u64,
}

/// The result of recovering a log directory.
pub(crate) struct RecoveredLog {
    pub(crate) index: LogIndex,
    /// The last segment, in which writing continues.
    pub(crate) active: Option<ActiveSegment>,
    /// The number of the last frame.
    pub(crate) last_number: u64,
    /// Dead segments that are available for reuse.
    pub(crate) spares: Vec<u32>,
    /// The next unused segment number.
    pub(crate) next_segment: u32,
}

/// Reads one segment during recovery.
struct SegmentReader<'a> {
    disk: &'a LogDirectory,
    header: SegmentHeader,
    file: File,
    bytes: u64,
}

/// Recovers the log in the directory. `synced` is the number of a frame that is known to have been
/// synced.
pub(crate) fn recover(disk: &LogDirectory, synced: u64) -> Result<RecoveredLog, StorageError> {
    let files = disk.list()?;
    let next_segment = files.last().map_or(1, |(id, _)| id + 1);
    let of_kind = |wanted: FileKind| {
        let ids = files.iter().filter(move |(_, kind)| *kind == wanted);
        ids.map(|(id, _)| *id)
    };
    let segments: Vec<u32> = of_kind(FileKind::Segment).collect();
    for orphan in of_kind(FileKind::Index).filter(|id| !segments.contains(id)) {
        disk.remove(FileKind::Index, orphan)?;
    }
    // Unused segments are removed only after checking that no synced frame is missing.
    let mut unused = Vec::new();
    let mut headers = Vec::new();
    for (position, id) in segments.iter().enumerate() {
        let is_last = position + 1 == segments.len();
        match SegmentReader::open(disk, *id, is_last)? {
            Some(reader) => headers.push(reader.header),
            None => unused.push(*id),
        }
    }

    let mut index = LogIndex::default();
    let mut last: Option<(SegmentReader<'_>, SegmentIndex)> = None;
    let mut rest = headers.iter().peekable();
    while let Some(header) = rest.next() {
        let until = rest.peek().map(|next| next.first_number);
        let Some(reader) = SegmentReader::open(disk, header.segment, false)? else {
            continue;
        };
        let segment_index = reader.index_frames(until, synced)?;
        if let Some((before, end)) = &last {
            check_continuity(disk, &before.header, end, header)?;
        }
        if segment_index.frames().next().is_none() && until.is_none() {
            // The segment was created but has no frame. Discard it: a segment's first frame must
            // hold the bounds and records, which the writer adds only when it starts a new segment.
            unused.push(header.segment);
            continue;
        }
        index.add_segment(header.segment);
        for (table, body) in segment_index.frames() {
            index
                .apply(table, header.segment, body)
                .map_err(|_| disk.corrupt(format!("{}: malformed frame table", reader.name())))?;
        }
        last = Some((reader, segment_index));
    }
    let last_number = last
        .as_ref()
        .map_or(0, |(_, segment_index)| segment_index.last_number);
    if last_number < synced {
        return Err(disk.corrupt(format!(
            "batch {synced} was synced, but the log is readable only up to batch {last_number}"
        )));
    }
    for segment in unused {
        disk.remove(FileKind::Segment, segment)?;
        disk.remove(FileKind::Index, segment)?;
    }
    let active = last
        .map(|(reader, segment_index)| reader.into_active(segment_index, synced))
        .transpose()?;
    Ok(RecoveredLog {
        index,
        active,
        last_number,
        spares: of_kind(FileKind::Spare).collect(),
        next_segment,
    })
}

/// Reads a named record from the last segment, without locking or changing the log directory. Returns
/// `None` if the record is missing, or if only a recovery could find it.
#[must_use]
pub fn peek_record(dir: &Path, group: u64, name: &str) -> Option<Bytes> {
    let disk = LogDirectory::open_read_only(dir).ok()?;
    let (id, _) = disk
        .list()
        .ok()?
        .into_iter()
        .rfind(|(_, kind)| *kind == FileKind::Segment)?;
    let file = disk.open_for_reading(id).ok()?;
    let reader = SegmentReader::from_file(&disk, id, file, false).ok()??;
    let mut index = LogIndex::default();
    index.add_segment(id);
    for (table, body) in reader.index_frames(None, 0).ok()?.frames() {
        index.apply(table, id, body).ok()?;
    }
    let location = index.record(group, name)?;
    let stored = reader.read(location.offset, location.bytes.into()).ok()?;
    record::decode(Address::Record { group, name }, stored.into()).ok()
}

/// Checks that `next` continues the frame numbers of the segment before it. A gap is allowed only
/// if intermediate segments were removed.
fn check_continuity(
    disk: &LogDirectory,
    before: &SegmentHeader,
    end: &SegmentIndex,
    next: &SegmentHeader,
) -> Result<(), StorageError> {
    let segments_removed = next.previous != before.segment;
    if (segments_removed && end.last_number < next.first_number)
        || end.last_number + 1 == next.first_number
    {
        return Ok(());
    }
    Err(disk.corrupt(format!(
        "segment {:08x} begins with batch {}, but the preceding segment {:08x} is readable only up to batch {}",
        next.segment, next.first_number, before.segment, end.last_number
    )))
}

impl<'a> SegmentReader<'a> {
    /// Opens a segment. Returns `None` for a last segment whose header never reached the disk; none
    /// of its writes was acknowledged.
    fn open(
        disk: &'a LogDirectory,
        id: u32,
        is_last: bool,
    ) -> Result<Option<SegmentReader<'a>>, StorageError> {
        Self::from_file(disk, id, disk.open_for_writing(id)?, is_last)
    }

    fn from_file(
        disk: &'a LogDirectory,
        id: u32,
        file: File,
        is_last: bool,
    ) -> Result<Option<SegmentReader<'a>>, StorageError> {
        let bytes = disk.size(&file)?;
        let mut header = [0; SEGMENT_HEADER_BYTES];
        let header = match file.read_exact_at(&mut header, 0) {
            Ok(()) => SegmentHeader::decode(&header),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                Err(HeaderError::Invalid)
            }
            Err(error) => return Err(disk.failed("read a segment header", &error)),
        };
        match header {
            Ok(header) if header.segment == id => Ok(Some(SegmentReader {
                disk,
                header,
                file,
                bytes,
            })),
            Err(HeaderError::Newer(version)) => Err(StorageError::NewerFormat {
                location: StorageLocation::Files {
                    path: disk.path(FileKind::Segment, id),
                },
                version,
                supported: frame::VERSION,
            }),
            // If the segment contained a synced frame, the check against the sync watermark would
            // fail later.
            Ok(_) | Err(HeaderError::Invalid) if is_last => {
                tracing::warn!(segment = %format!("{id:08x}"), "removing the last log segment: it has no valid header, probably because its creation was interrupted");
                Ok(None)
            }
            Ok(_) | Err(HeaderError::Invalid) => {
                Err(disk.corrupt(format!("segment {id:08x} has no readable header")))
            }
        }
    }

    fn name(&self) -> String {
        format!("segment {:08x}", self.header.segment)
    }

    /// Returns an index of all the segment's frames. `until` is the first frame number of the next
    /// segment, if there is one.
    fn index_frames(&self, until: Option<u64>, synced: u64) -> Result<SegmentIndex, StorageError> {
        let mut segment_index = SegmentIndex::read(self.disk, &self.header);
        if segment_index.end > self.bytes {
            return Err(self.disk.corrupt(format!(
                "{} is truncated: found {} bytes, expected {}",
                self.name(),
                self.bytes,
                segment_index.end
            )));
        }
        // A frame is known to be synced once the next frame is found.
        let mut pending = None;
        loop {
            let (at, number) = match &pending {
                None => (segment_index.end, segment_index.last_number + 1),
                Some((header, _)) => {
                    let header: &FrameHeader = header;
                    (segment_index.end + header.frame_bytes(), header.number + 1)
                }
            };
            if until.is_some_and(|until| number >= until) {
                break;
            }
            let Some(found) = self.read_frame(at, number)? else {
                break;
            };
            if let Some((header, table)) = pending.replace(found) {
                segment_index.add(&table, header.frame_bytes());
            }
        }
        if let Some((header, table)) = pending {
            let proven = header.number <= synced || until.is_some();
            let body =
                segment_index.end + FRAME_HEADER_BYTES as u64 + u64::from(header.table_bytes);
            if proven || self.body_is_intact(&table, body)? {
                segment_index.add(&table, header.frame_bytes());
            }
        }
        if until.is_none() {
            self.check_no_later_frames(&segment_index)?;
        }
        Ok(segment_index)
    }

    /// Reads the header and table of frame `number` at offset `at`. Returns `None` unless both are
    /// valid.
    fn read_frame(
        &self,
        at: u64,
        number: u64,
    ) -> Result<Option<(FrameHeader, Vec<u8>)>, StorageError> {
        let head = self.read(at, FRAME_READ_AHEAD_BYTES as u64)?;
        let header = match FrameHeader::decode(&head, self.header.salt) {
            Ok(header) => header,
            Err(HeaderError::Invalid) => return Ok(None),
            Err(HeaderError::Newer(version)) => {
                return Err(StorageError::NewerFormat {
                    location: StorageLocation::Files {
                        path: self.disk.path(FileKind::Segment, self.header.segment),
                    },
                    version,
                    supported: frame::VERSION,
                });
            }
        };
        if header.number != number || at.saturating_add(header.frame_bytes()) > self.bytes {
            return Ok(None);
        }
        let table_end = FRAME_HEADER_BYTES + header.table_bytes as usize;
        let table = match head.get(FRAME_HEADER_BYTES..table_end) {
            Some(table) => table.to_vec(),
            None => self.read(
                at + FRAME_HEADER_BYTES as u64,
                u64::from(header.table_bytes),
            )?,
        };
        Ok((crc32c::crc32c(&table) == header.table_crc).then_some((header, table)))
    }

    /// Returns whether all records of a frame pass their checksums.
    fn body_is_intact(&self, table: &[u8], body: u64) -> Result<bool, StorageError> {
        let mut offset = body;
        for item in frame::items(table) {
            let whole = match item {
                Ok(TableItem::Append(entries) | TableItem::Rewritten(entries)) => {
                    self.entries_are_intact(entries, &mut offset)?
                }
                Ok(TableItem::Record { group, name, bytes }) => {
                    self.record_is_intact(Address::Record { group, name }, bytes, &mut offset)?
                }
                Ok(
                    TableItem::Bounds { .. } | TableItem::Truncate { .. } | TableItem::Purge { .. },
                ) => true,
                Err(frame::MalformedTable) => false,
            };
            if !whole {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn entries_are_intact(
        &self,
        entries: EntryRange<'_>,
        offset: &mut u64,
    ) -> Result<bool, StorageError> {
        let group = entries.group;
        for (index, bytes) in entries.iter() {
            if !self.record_is_intact(Address::Entry { group, index }, bytes, offset)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn record_is_intact(
        &self,
        address: Address<'_>,
        bytes: u32,
        offset: &mut u64,
    ) -> Result<bool, StorageError> {
        let stored = self.read(*offset, u64::from(bytes))?;
        *offset += u64::from(bytes);
        Ok(record::decode(address, Bytes::from(stored)).is_ok())
    }

    /// Fails if a later frame exists beyond the readable part of the segment. Such a frame proves
    /// that the unreadable frames before it were synced and are lost.
    fn check_no_later_frames(&self, segment_index: &SegmentIndex) -> Result<(), StorageError> {
        let finder = memmem::Finder::new(&FRAME_MAGIC);
        let mut at = segment_index.end;
        while let Some(data) = self.data_from(at) {
            at = data;
            let bytes = self.read(at, (SEARCH_BYTES + FRAME_HEADER_BYTES) as u64)?;
            for found in finder.find_iter(&bytes) {
                let rest = bytes.get(found..).unwrap_or_default();
                let header = FrameHeader::decode(rest, self.header.salt);
                if let Ok(header) = header
                    && header.number > segment_index.last_number + 1
                {
                    return Err(self.disk.corrupt(format!(
                        "batch {} was synced, but {} is readable only up to batch {}",
                        header.number - 1,
                        self.name(),
                        segment_index.last_number
                    )));
                }
            }
            at += SEARCH_BYTES as u64;
        }
        Ok(())
    }

    /// Returns the offset of the next written data at or after `at`, skipping space that was only
    /// preallocated.
    fn data_from(&self, at: u64) -> Option<u64> {
        if at >= self.bytes {
            return None;
        }
        match rustix::fs::seek(&self.file, SeekFrom::Data(at)) {
            Ok(data) => Some(data),
            Err(rustix::io::Errno::NXIO) => None,
            // The file system does not support `SEEK_DATA`.
            Err(_) => Some(at),
        }
    }

    /// Reads `bytes` bytes at offset `at`, or fewer at the end of the file.
    fn read(&self, at: u64, bytes: u64) -> Result<Vec<u8>, StorageError> {
        let bytes = bytes.min(self.bytes.saturating_sub(at));
        let mut read = vec![0; usize::try_from(bytes).unwrap_or(usize::MAX)];
        self.file
            .read_exact_at(&mut read, at)
            .map_err(|error| self.disk.failed("read a segment", &error))?;
        Ok(read)
    }

    /// Makes this the active segment and makes all its frames durable. A killed process can leave
    /// frames that were not synced, and a failed sync can leave frames that the kernel wrongly
    /// considers written.
    fn into_active(
        self,
        segment_index: SegmentIndex,
        synced: u64,
    ) -> Result<ActiveSegment, StorageError> {
        if segment_index.last_number > synced {
            self.rewrite_last_frame(&segment_index)?;
        }
        self.disk.sync(&self.file)?;
        // If the last frame is the segment's first, the directory entry may not be durable either.
        self.disk.sync_dir()?;
        self.seek(segment_index.end)?;
        Ok(ActiveSegment {
            header: self.header,
            file: Arc::new(self.file),
            segment_index,
            bytes: self.bytes,
        })
    }

    /// Rewrites the last frame, so that the next sync really flushes it. Only this frame can be
    /// missing from the disk: it was written after all earlier frames were synced.
    ///
    /// The frame cannot be discarded instead. A power loss can roll the watermark back, so the
    /// frame may have been acknowledged, and other nodes may rely on its entries and votes.
    fn rewrite_last_frame(&self, segment_index: &SegmentIndex) -> Result<(), StorageError> {
        let Some((table, body)) = segment_index.frames().last() else {
            return Ok(());
        };
        let frame = body - (FRAME_HEADER_BYTES + table.len()) as u64;
        // The segment header was synced together with the first frame, so rewrite it too.
        let is_first = frame == SEGMENT_HEADER_BYTES as u64;
        let mut at = if is_first { 0 } else { frame };
        self.seek(at)?;
        while at < segment_index.end {
            let bytes = self.read(at, (segment_index.end - at).min(SEARCH_BYTES as u64))?;
            self.disk.write(&self.file, &mut [IoSlice::new(&bytes)])?;
            at += bytes.len() as u64;
        }
        Ok(())
    }

    fn seek(&self, at: u64) -> Result<(), StorageError> {
        rustix::fs::seek(&self.file, SeekFrom::Start(at))
            .map(drop)
            .map_err(|error| self.disk.failed("seek in a segment", &error.into()))
    }
}
