//! File operations on the log directory. All segment writes go through this module, which converts
//! failures to `StorageError` and lets tests inject faults.
//!
//! ```text
//! LOCK                 locked by the process that has the directory open
//! synced-mark          the sync watermark: the number of the last synced frame
//! 0000001f.segment     a segment, named after its number
//! 0000001f.index       the segment's frame tables, so that recovery need not read the frames
//! 0000001f.spare       a dead segment that is kept for reuse
//! ```

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{IoSlice, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use warren_storage::{DiskBudget, Purpose, StorageError, StorageLocation, is_out_of_space};

/// The operating system's limit on the number of slices in a vectored write.
const SLICES_MAX: usize = 1024;

pub(crate) struct LogDirectory {
    dir: PathBuf,
    lock: File,
    pub(crate) budget: DiskBudget,
    #[cfg(test)]
    pub(crate) faults: parking_lot::Mutex<Faults>,
    /// The offset and bytes of each segment write since the directory was opened.
    #[cfg(test)]
    pub(crate) written: parking_lot::Mutex<Vec<(u64, Vec<u8>)>>,
}

/// Faults injected by tests. Each `i32` is the `errno` with which the operation fails.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct Faults {
    pub(crate) allocate: Option<i32>,
    /// The free space to report, in bytes, regardless of writes.
    pub(crate) free: Option<u64>,
    /// Writes fail after writing this number of bytes.
    pub(crate) write: Option<(usize, i32)>,
    /// Reads fail if they cover this offset of this segment.
    pub(crate) read: Option<(u32, u64, i32)>,
    pub(crate) sync: Option<i32>,
    pub(crate) sync_dir: Option<i32>,
    pub(crate) panic_in_sync: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    Segment,
    Index,
    Spare,
}

impl FileKind {
    const ALL: [FileKind; 3] = [FileKind::Segment, FileKind::Index, FileKind::Spare];

    fn extension(self) -> &'static str {
        match self {
            FileKind::Segment => "segment",
            FileKind::Index => "index",
            FileKind::Spare => "spare",
        }
    }
}

impl LogDirectory {
    /// Creates the directory if necessary, and locks it.
    pub(crate) fn open(dir: &Path, budget: DiskBudget) -> Result<LogDirectory, StorageError> {
        std::fs::create_dir_all(dir)
            .map_err(|error| failed(dir, "create the log directory", &error))?;
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        let lock = options
            .open(dir.join("LOCK"))
            .map_err(|error| failed(dir, "open the lock file", &error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let path = dir.to_owned();
                return Err(StorageError::Locked { path });
            }
            Err(TryLockError::Error(error)) => {
                return Err(failed(dir, "lock the log directory", &error));
            }
        }
        Ok(Self::new(dir, lock, budget))
    }

    /// Opens the directory without locking it. The caller must not write through the result.
    pub(crate) fn open_read_only(dir: &Path) -> std::io::Result<LogDirectory> {
        Ok(Self::new(dir, File::open(dir)?, DiskBudget::new(|| None)))
    }

    fn new(dir: &Path, lock: File, budget: DiskBudget) -> LogDirectory {
        LogDirectory {
            dir: dir.to_owned(),
            lock,
            budget,
            #[cfg(test)]
            faults: parking_lot::Mutex::default(),
            #[cfg(test)]
            written: parking_lot::Mutex::default(),
        }
    }

    /// Releases the lock, so that another process can open the directory.
    pub(crate) fn unlock(&self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(%error, "failed to unlock the log directory; it stays locked until the process exits");
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn path(&self, kind: FileKind, id: u32) -> PathBuf {
        self.dir.join(format!("{id:08x}.{}", kind.extension()))
    }

    /// Lists the log's files, sorted by number. Other files are ignored.
    pub(crate) fn list(&self) -> Result<Vec<(u32, FileKind)>, StorageError> {
        let failed = |error| failed(&self.dir, "list the log directory", &error);
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.dir).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            found.extend(name.to_str().and_then(parse));
        }
        found.sort_unstable_by_key(|(id, kind)| (*id, kind.extension()));
        Ok(found)
    }

    pub(crate) fn open_for_reading(&self, id: u32) -> Result<File, StorageError> {
        File::open(self.path(FileKind::Segment, id)).map_err(|error| {
            match error.kind() == std::io::ErrorKind::NotFound {
                true => self.corrupt(format!("segment {id:08x} is missing")),
                false => failed(&self.dir, "open a segment", &error),
            }
        })
    }

    /// Returns the injected error of a read that covers these bytes of a segment.
    #[cfg(test)]
    pub(crate) fn check_read(&self, id: u32, bytes: std::ops::Range<u64>) -> std::io::Result<()> {
        match self.faults.lock().read {
            Some((segment, at, code)) if segment == id && bytes.contains(&at) => {
                Err(std::io::Error::from_raw_os_error(code))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(crate) fn open_for_writing(&self, id: u32) -> Result<File, StorageError> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        options
            .open(self.path(FileKind::Segment, id))
            .map_err(|error| failed(&self.dir, "open a segment for writing", &error))
    }

    /// Returns the free bytes that no writer has reserved, or `None` if they are unknown.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        #[cfg(test)]
        if let Some(free) = self.faults.lock().free {
            return Some(free);
        }
        Some(self.budget.status()?.available(Purpose::Essential).bytes)
    }

    /// Preallocates the file, so that writes to it cannot fail on a full disk.
    pub(crate) fn allocate(&self, file: &File, bytes: u64) -> Result<(), StorageError> {
        let allocated = || {
            #[cfg(test)]
            if let Some(code) = self.faults.lock().allocate {
                return Err(std::io::Error::from_raw_os_error(code));
            }
            match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
                // Some file systems cannot preallocate; writes then extend the file.
                Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
                other => Ok(other?),
            }
        };
        allocated().map_err(|error| failed(&self.dir, "preallocate a segment", &error))
    }

    /// Writes all slices at the file's position.
    pub(crate) fn write(
        &self,
        mut file: &File,
        mut slices: &mut [IoSlice<'_>],
    ) -> Result<(), StorageError> {
        #[cfg(test)]
        self.record_write(file, slices);
        while !slices.is_empty() {
            let some = slices.len().min(SLICES_MAX);
            #[cfg(test)]
            let written = match self.torn(slices) {
                Some((bytes, code)) => {
                    let all: Vec<u8> = slices
                        .iter()
                        .flat_map(|slice| slice.iter())
                        .copied()
                        .collect();
                    file.write_all(&all[..bytes])
                        .and(Err(std::io::Error::from_raw_os_error(code)))
                }
                None => file.write_vectored(slices.get(..some).unwrap_or_default()),
            };
            #[cfg(not(test))]
            let written = file.write_vectored(slices.get(..some).unwrap_or_default());
            match written {
                Ok(0) => {
                    let error = std::io::Error::from(std::io::ErrorKind::WriteZero);
                    return Err(failed(&self.dir, "append to the log", &error));
                }
                Ok(bytes) => IoSlice::advance_slices(&mut slices, bytes),
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => return Err(failed(&self.dir, "append to the log", &error)),
            }
        }
        Ok(())
    }

    #[cfg(test)]
    fn record_write(&self, file: &File, slices: &[IoSlice<'_>]) {
        let bytes: Vec<&[u8]> = slices.iter().map(|slice| &slice[..]).collect();
        let at = rustix::fs::tell(file).unwrap();
        self.written.lock().push((at, bytes.concat()));
    }

    /// Returns the length at which an injected fault tears this write, and its `errno`.
    #[cfg(test)]
    fn torn(&self, slices: &[IoSlice<'_>]) -> Option<(usize, i32)> {
        let (bytes, code) = self.faults.lock().write?;
        let all: usize = slices.iter().map(|slice| slice.len()).sum();
        Some((bytes.min(all), code))
    }

    pub(crate) fn sync(&self, file: &File) -> Result<(), StorageError> {
        #[cfg(test)]
        assert!(!self.faults.lock().panic_in_sync, "injected panic");
        let synced = || {
            #[cfg(test)]
            if let Some(code) = self.faults.lock().sync {
                return Err(std::io::Error::from_raw_os_error(code));
            }
            file.sync_data()
        };
        synced().map_err(|error| {
            let detail = error.to_string();
            // Never report `Full` here, even for ENOSPC: a failed sync may have lost data.
            io(&self.dir, "sync the log", detail)
        })
    }

    /// Fails if a segment has been deleted, moved or replaced.
    pub(crate) fn check_present(&self, id: u32, file: &File) -> Result<(), StorageError> {
        crate::check_in_place(&self.path(FileKind::Segment, id), file)
    }

    /// Makes creations, renames and removals of files durable.
    pub(crate) fn sync_dir(&self) -> Result<(), StorageError> {
        #[cfg(test)]
        if let Some(code) = self.faults.lock().sync_dir {
            let error = std::io::Error::from_raw_os_error(code);
            return Err(failed(&self.dir, "sync the log directory", &error));
        }
        File::open(&self.dir)
            .and_then(|dir| dir.sync_all())
            .map_err(|error| failed(&self.dir, "sync the log directory", &error))
    }

    pub(crate) fn size(&self, file: &File) -> Result<u64, StorageError> {
        let metadata = file.metadata();
        Ok(metadata
            .map_err(|error| failed(&self.dir, "read a segment's metadata", &error))?
            .len())
    }

    /// Truncates a segment to `bytes` bytes.
    pub(crate) fn truncate(&self, file: &File, bytes: u64) -> Result<(), StorageError> {
        file.set_len(bytes)
            .map_err(|error| failed(&self.dir, "truncate a segment", &error))
    }

    pub(crate) fn rename(
        &self,
        id: u32,
        from: FileKind,
        to: (u32, FileKind),
    ) -> Result<(), StorageError> {
        std::fs::rename(self.path(from, id), self.path(to.1, to.0))
            .map_err(|error| failed(&self.dir, "rename a segment", &error))
    }

    /// Removes a file if it exists.
    pub(crate) fn remove(&self, kind: FileKind, id: u32) -> Result<(), StorageError> {
        match std::fs::remove_file(self.path(kind, id)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(failed(&self.dir, "remove a log file", &error))
            }
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub(crate) fn corrupt(&self, detail: String) -> StorageError {
        let path = self.dir.clone();
        StorageError::Corrupt {
            detail,
            location: StorageLocation::Files { path },
        }
    }

    pub(crate) fn failed(&self, operation: &'static str, error: &std::io::Error) -> StorageError {
        failed(&self.dir, operation, error)
    }
}

fn parse(name: &str) -> Option<(u32, FileKind)> {
    let (number, extension) = name.split_once('.')?;
    let kind = FileKind::ALL
        .into_iter()
        .find(|kind| kind.extension() == extension)?;
    let id = u32::from_str_radix(number, 16).ok()?;
    (number.len() == 8).then_some((id, kind))
}

fn failed(dir: &Path, operation: &'static str, error: &std::io::Error) -> StorageError {
    if is_out_of_space(error) {
        let path = dir.to_owned();
        return StorageError::Full { path };
    }
    io(dir, operation, error.to_string())
}

fn io(dir: &Path, operation: &'static str, detail: String) -> StorageError {
    StorageError::Io {
        path: dir.to_owned(),
        operation,
        detail,
        remedy: "check the disk and the directory's permissions, then restart the node",
    }
}
