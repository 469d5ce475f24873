//! The folder of the log: its files' names, and every call that writes, with typed errors and a place to inject faults.
//!
//! ```text
//! LOCK                 held by the process that has the folder open
//! synced-mark          the number of the last synced frame
//! 0000001f.segment     a segment; its name is its number
//! 0000001f.index       the tables of its frames, so that opening need not look at the frames
//! 0000001f.spare       a dead segment, to be written over
//! ```

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{IoSlice, Write as _};
use std::path::{Path, PathBuf};

use rustix::fs::FallocateFlags;
use warren_storage::{StorageError, StorageLocation};

/// The system's limit on slices of one write.
const SLICES_MAX: usize = 1024;

pub(crate) struct LogDirectory {
    dir: PathBuf,
    lock: File,
    #[cfg(test)]
    pub(crate) faults: parking_lot::Mutex<Faults>,
    /// The bytes written to segments since the folder was opened, with their offsets.
    #[cfg(test)]
    pub(crate) written: parking_lot::Mutex<Vec<(u64, Vec<u8>)>>,
}

/// The operations that fail from now on, for tests.
#[cfg(test)]
#[derive(Default)]
pub(crate) struct Faults {
    pub(crate) allocate: Option<i32>,
    /// So many bytes are free, whatever is written.
    pub(crate) free: Option<u64>,
    /// Writes stop after so many bytes more, then fail.
    pub(crate) write: Option<(usize, i32)>,
    pub(crate) sync: Option<i32>,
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
    /// Creates the folder if it is not there, and locks it.
    pub(crate) fn open(dir: &Path) -> Result<LogDirectory, StorageError> {
        std::fs::create_dir_all(dir)
            .map_err(|error| failed(dir, "create the log's folder", &error))?;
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
                return Err(failed(dir, "lock the log's folder", &error));
            }
        }
        Ok(LogDirectory {
            dir: dir.to_owned(),
            lock,
            #[cfg(test)]
            faults: parking_lot::Mutex::default(),
            #[cfg(test)]
            written: parking_lot::Mutex::default(),
        })
    }

    /// Lets another process open the folder.
    pub(crate) fn unlock(&self) {
        if let Err(error) = self.lock.unlock() {
            tracing::warn!(%error, "the log's folder stays locked until the process ends");
        }
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn path(&self, kind: FileKind, id: u32) -> PathBuf {
        self.dir.join(format!("{id:08x}.{}", kind.extension()))
    }

    /// The log's files, sorted by number. Other files are left alone.
    pub(crate) fn list(&self) -> Result<Vec<(u32, FileKind)>, StorageError> {
        let failed = |error| failed(&self.dir, "list the log's folder", &error);
        let mut found = Vec::new();
        for entry in std::fs::read_dir(&self.dir).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            found.extend(name.to_str().and_then(parse));
        }
        found.sort_unstable_by_key(|(id, kind)| (*id, kind.extension()));
        Ok(found)
    }

    pub(crate) fn open_for_reading(&self, id: u32) -> Result<File, StorageError> {
        File::open(self.path(FileKind::Segment, id))
            .map_err(|error| failed(&self.dir, "open a segment", &error))
    }

    pub(crate) fn open_for_writing(&self, id: u32) -> Result<File, StorageError> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        options
            .open(self.path(FileKind::Segment, id))
            .map_err(|error| failed(&self.dir, "open a segment to write", &error))
    }

    /// Bytes that are free where the folder is, if that can be told.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        #[cfg(test)]
        if let Some(free) = self.faults.lock().free {
            return Some(free);
        }
        let stats = rustix::fs::statvfs(&self.dir).ok()?;
        Some(stats.f_bavail.saturating_mul(stats.f_frsize))
    }

    /// Reserves the file's space, so that writing to it does not find a full disk.
    pub(crate) fn allocate(&self, file: &File, bytes: u64) -> Result<(), StorageError> {
        let allocated = || {
            #[cfg(test)]
            if let Some(code) = self.faults.lock().allocate {
                return Err(std::io::Error::from_raw_os_error(code));
            }
            match rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes) {
                // Some file systems cannot reserve; writes then extend the file.
                Err(rustix::io::Errno::OPNOTSUPP) => Ok(()),
                other => Ok(other?),
            }
        };
        allocated().map_err(|error| failed(&self.dir, "reserve a segment", &error))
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

    /// Where an injected fault tears this write.
    #[cfg(test)]
    fn torn(&self, slices: &[IoSlice<'_>]) -> Option<(usize, i32)> {
        let (bytes, code) = self.faults.lock().write?;
        let all: usize = slices.iter().map(|slice| slice.len()).sum();
        Some((bytes.min(all), code))
    }

    pub(crate) fn sync(&self, file: &File) -> Result<(), StorageError> {
        let synced = || {
            #[cfg(test)]
            if let Some(code) = self.faults.lock().sync {
                return Err(std::io::Error::from_raw_os_error(code));
            }
            file.sync_data()
        };
        synced().map_err(|error| {
            let detail = error.to_string();
            // Not `Full`, whatever the system says: what a failed sync was to write may be lost.
            io(&self.dir, "sync the log", detail)
        })
    }

    /// Makes creations, renames and removals of files durable.
    pub(crate) fn sync_dir(&self) -> Result<(), StorageError> {
        File::open(&self.dir)
            .and_then(|dir| dir.sync_all())
            .map_err(|error| failed(&self.dir, "sync the log's folder", &error))
    }

    pub(crate) fn size(&self, file: &File) -> Result<u64, StorageError> {
        let metadata = file.metadata();
        Ok(metadata
            .map_err(|error| failed(&self.dir, "look at a segment", &error))?
            .len())
    }

    /// Cuts a segment off.
    pub(crate) fn truncate(&self, file: &File, bytes: u64) -> Result<(), StorageError> {
        file.set_len(bytes)
            .map_err(|error| failed(&self.dir, "cut a segment", &error))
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

    /// Removes a file; it need not be there.
    pub(crate) fn remove(&self, kind: FileKind, id: u32) -> Result<(), StorageError> {
        match std::fs::remove_file(self.path(kind, id)) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                Err(failed(&self.dir, "remove a file of the log", &error))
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
    if error.kind() == std::io::ErrorKind::StorageFull {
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
        remedy: "check the disk and the folder's permissions, then restart the node",
    }
}
