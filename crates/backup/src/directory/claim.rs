//! Reserves a directory for one backup at a time, so that an interrupted command can be repeated.
//!
//! A marker file exists from before the backup's first file until the backup is complete, and its
//! writer locks it. A marker without a lock therefore identifies the files of a killed command.
//!
//! Invariant: a directory without a marker loses no file.

use super::WriteError;
use super::file_name::FileName;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{
    DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

const MARKER: &str = "backup-in-progress";
/// Entries that file systems put in the root of a new volume.
const VOLUME_ENTRIES: [&str; 4] = ["lost+found", ".snapshot", ".snapshots", ".zfs"];
const PRIVATE: u32 = 0o700;

/// The exclusive right to write a backup to a directory.
#[derive(Debug)]
pub struct DirectoryClaim {
    directory: PathBuf,
    _locked_marker: File,
}

impl DirectoryClaim {
    /// Creates `directory` if necessary, and removes the files of an interrupted backup from it.
    pub fn acquire(directory: &Path) -> Result<Self, WriteError> {
        let failed = |error| WriteError::Io(directory.to_owned(), error);
        let is_new = !directory.exists();
        DirBuilder::new()
            .recursive(true)
            .mode(PRIVATE)
            .create(directory)
            .map_err(failed)?;
        let was_marked = directory.join(MARKER).exists();
        // A marker must not appear next to a complete backup, even briefly.
        leftovers(directory, was_marked)?;
        let claim = Self::lock(directory, was_marked)?;
        match leftovers(directory, was_marked) {
            Ok(files) => files.iter().try_for_each(fs::remove_file).map_err(failed)?,
            Err(error) => return claim.release().and(Err(error)),
        }
        // The root of a volume may belong to another user, or have no modes. The files are private
        // in any case.
        let _ = fs::set_permissions(directory, Permissions::from_mode(PRIVATE));
        sync_directory(directory).map_err(failed)?;
        // The directory's own name must survive a power loss too, but its parent may be unreadable.
        if is_new && let Ok(parent) = File::open(directory.join("..")) {
            parent.sync_all().map_err(failed)?;
        }
        Ok(claim)
    }

    fn lock(directory: &Path, was_marked: bool) -> Result<Self, WriteError> {
        let (path, in_use) = (
            directory.join(MARKER),
            WriteError::InUse(directory.to_owned()),
        );
        let marker = match File::options()
            .write(true)
            .create_new(!was_marked)
            .mode(0o600)
            .open(&path)
        {
            Ok(marker) => marker,
            Err(error)
                if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) =>
            {
                return Err(in_use);
            }
            Err(error) => return Err(WriteError::Io(path, error)),
        };
        match marker.try_lock() {
            Err(TryLockError::WouldBlock) => Err(in_use),
            // Without locks, a running command looks the same as a killed one.
            Err(TryLockError::Error(error)) if was_marked => Err(WriteError::Io(path, error)),
            // The previous holder has completed its backup since the marker was opened.
            Ok(()) if marker.metadata().is_ok_and(|file| file.nlink() == 0) => Err(in_use),
            Ok(()) | Err(TryLockError::Error(_)) => Ok(Self {
                directory: directory.to_owned(),
                _locked_marker: marker,
            }),
        }
    }

    /// Ends the claim. No later backup replaces the files that the directory has now.
    pub fn release(self) -> Result<(), WriteError> {
        let path = self.directory.join(MARKER);
        let removed = fs::remove_file(&path).and_then(|()| sync_directory(&self.directory));
        removed.map_err(|error| WriteError::Io(path, error))
    }
}

/// Returns the files of an interrupted backup. Fails if the directory has any other contents.
fn leftovers(directory: &Path, is_marked: bool) -> Result<Vec<PathBuf>, WriteError> {
    let failed = |error| WriteError::Io(directory.to_owned(), error);
    let mut files = Vec::new();
    for entry in directory.read_dir().map_err(failed)? {
        let name = entry
            .map_err(failed)?
            .file_name()
            .to_string_lossy()
            .into_owned();
        if name == MARKER || VOLUME_ENTRIES.contains(&name.as_str()) {
            continue;
        }
        match FileName::parse(&name).filter(|_| is_marked) {
            Some(file) => files.push(file.path(directory)),
            None => return Err(WriteError::NotEmpty(directory.to_owned())),
        }
    }
    Ok(files)
}

fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
