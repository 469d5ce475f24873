//! Reads records from the segment files, and records which entries are damaged.
//!
//! An entry whose location is known can be repaired in place. An unknown location means that a
//! segment is lost, together with the truncations in it. Entries of earlier segments may then be
//! obsolete without any sign of it, so this counts as corruption of the whole log.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use warren_storage::record::{self, Address};
use warren_storage::{LogEntry, StorageError, StorageLocation};

use crate::engine::SharedLog;
use crate::index::RecordLocation;
use crate::store::LogState;

/// Maximum size of one disk read. It is limited because each returned entry pins the buffer that it
/// was read into.
const RUN_BYTES_MAX: u64 = 1 << 20;

/// Records that are contiguous in a segment and can be fetched with one read.
pub(crate) struct ReadRun {
    file: Arc<File>,
    segment: u32,
    offset: u64,
    bytes: u64,
    /// The index of the first entry. `lengths` holds the size of each record.
    first: u64,
    lengths: Vec<u32>,
}

/// The remaining byte limit of a read. The first entry always fits.
pub(crate) struct ReadBudget {
    bytes: usize,
    started: bool,
}

impl ReadBudget {
    pub(crate) fn new(bytes: usize) -> ReadBudget {
        ReadBudget {
            bytes,
            started: false,
        }
    }

    pub(crate) fn fits(&mut self, bytes: usize) -> bool {
        if self.started && bytes > self.bytes {
            // Reject all later entries too.
            self.bytes = 0;
            return false;
        }
        self.bytes = self.bytes.saturating_sub(bytes);
        self.started = true;
        true
    }
}

impl SharedLog {
    /// Adds the on-disk locations of the entries in `indexes` to `runs`, until the budget is
    /// exhausted. A failure concerns the entry after the last run.
    pub(crate) fn plan_reads(
        &self,
        state: &mut LogState,
        group: u64,
        indexes: Range<u64>,
        budget: &mut ReadBudget,
        runs: &mut Vec<ReadRun>,
    ) -> Result<(), StorageError> {
        let mut locations = state.index.entries_from(group, indexes.start);
        for index in indexes {
            let Some(location) = locations.next().flatten() else {
                let error = StorageError::Corrupt {
                    detail: "the entry is missing".to_owned(),
                    location: StorageLocation::LogEntry { group, index },
                };
                self.corruption.record(&error);
                return Err(error);
            };
            if !budget.fits((location.bytes as usize).saturating_sub(record::HEADER_BYTES)) {
                break;
            }
            if let Some(run) = runs.last_mut().filter(|run| run.can_extend(location)) {
                run.add(location);
                continue;
            }
            match state.segments.get(&self.disk, location.segment) {
                Ok(file) => runs.push(ReadRun::new(file, index, location)),
                Err(error) => {
                    drop(locations);
                    state.mark_damaged(group, index, &error);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    /// Returns an entry's verified record, for the writer to copy it. Records a failure as damage.
    pub(crate) fn read_for_move(
        &self,
        (group, index): (u64, u64),
        location: RecordLocation,
    ) -> Result<Bytes, StorageError> {
        let verified = self.open_and_read(location).and_then(|stored| {
            record::decode(Address::Entry { group, index }, stored.clone()).map(|_| stored)
        });
        verified.inspect_err(|error| self.state.lock().mark_damaged(group, index, error))
    }

    /// Like [`Self::read_stored`], for the writer. No other thread frees segments, so the writer
    /// need not take the file together with the location.
    pub(crate) fn open_and_read(&self, location: RecordLocation) -> Result<Bytes, StorageError> {
        let file = self
            .state
            .lock()
            .segments
            .get(&self.disk, location.segment)?;
        self.read_stored(&file, location)
    }

    /// Reads an encoded record without verifying it.
    pub(crate) fn read_stored(
        &self,
        file: &File,
        location: RecordLocation,
    ) -> Result<Bytes, StorageError> {
        self.read_at(
            file,
            location.segment,
            location.offset,
            location.bytes.into(),
        )
    }

    fn read_at(
        &self,
        file: &File,
        segment: u32,
        offset: u64,
        bytes: u64,
    ) -> Result<Bytes, StorageError> {
        let mut stored = vec![0; usize::try_from(bytes).unwrap_or(usize::MAX)];
        let read = file.read_exact_at(&mut stored, offset);
        #[cfg(test)]
        let read = read.and(self.disk.check_read(segment, offset..offset + bytes));
        match read {
            Ok(()) => Ok(Bytes::from(stored)),
            Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => {
                Err(self.disk.corrupt(format!(
                    "segment {segment:08x} is too short to read {bytes} bytes at offset {offset}"
                )))
            }
            Err(error) => Err(self.disk.failed("read the log", &error)),
        }
    }
}

impl ReadRun {
    fn new(file: Arc<File>, first: u64, location: RecordLocation) -> ReadRun {
        let mut run = ReadRun {
            file,
            segment: location.segment,
            offset: location.offset,
            bytes: 0,
            first,
            lengths: Vec::new(),
        };
        run.add(location);
        run
    }

    /// Returns whether the record directly follows the run and fits within `RUN_BYTES_MAX`.
    fn can_extend(&self, location: RecordLocation) -> bool {
        self.segment == location.segment
            && self.offset + self.bytes == location.offset
            && self.bytes + u64::from(location.bytes) <= RUN_BYTES_MAX
    }

    fn add(&mut self, location: RecordLocation) {
        self.bytes += u64::from(location.bytes);
        self.lengths.push(location.bytes);
    }

    /// Returns the index after the run's last entry.
    pub(crate) fn next(&self) -> u64 {
        self.first + self.lengths.len() as u64
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Reads the run with one allocation, which the entries share. Records all its damaged entries,
    /// and returns the error of the first.
    pub(crate) fn read(
        &self,
        shared: &SharedLog,
        group: u64,
        entries: &mut Vec<LogEntry>,
    ) -> Result<(), StorageError> {
        let read_at = |offset, bytes| shared.read_at(&self.file, self.segment, offset, bytes);
        let mut whole = read_at(self.offset, self.bytes);
        let (mut offset, mut result) = (self.offset, Ok(()));
        entries.reserve(self.lengths.len());
        for (index, &length) in (self.first..).zip(&self.lengths) {
            let stored = match &mut whole {
                Ok(rest) => Ok(rest.split_to((length as usize).min(rest.len()))),
                // Separate reads show which entries lie in the unreadable part.
                Err(_) => read_at(offset, length.into()),
            };
            offset += u64::from(length);
            match stored.and_then(|stored| record::decode(Address::Entry { group, index }, stored))
            {
                Ok(bytes) => entries.push(LogEntry { index, bytes }),
                Err(error) => {
                    shared.state.lock().mark_damaged(group, index, &error);
                    result = result.and(Err(error));
                }
            }
        }
        result
    }
}
