//! The temporary directory of a development node, and the removal of those that killed nodes left.
//!
//! A directory holds the data and a lock file. The lock file gets its name only once it is locked,
//! and the kernel releases the lock when the process ends. A directory whose lock file can be locked
//! is therefore abandoned, even if its node ran in another container.

use super::error::DevError;
use rustix::process::geteuid;
use std::fs::{self, DirEntry, File, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

const PREFIX: &str = "warren-dev-";
const RANDOM_CHARACTERS: usize = 12;
const LOCK_FILE: &str = "owner.lock";
const DATA_DIR: &str = "data";

/// A locked directory. Dropping it removes the directory.
pub(super) struct TemporaryDir {
    path: PathBuf,
    _lock: File,
}

impl TemporaryDir {
    /// Creates a new directory in `TMPDIR`, after removing the abandoned ones there.
    pub(super) fn create() -> Result<Self, DevError> {
        let parent = Some(std::env::temp_dir()).filter(|dir| !dir.as_os_str().is_empty());
        let parent = parent.unwrap_or_else(|| "/tmp".into());
        // If the parent cannot be listed, creating a directory in it reports any real problem.
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            drop(Self::claim_abandoned(&entry));
        }
        Self::create_in(&parent).map_err(|source| DevError::TemporaryDir { parent, source })
    }

    /// Returns the node's data directory, which does not exist at first.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.path.join(DATA_DIR)
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix(PREFIX)
            .rand_bytes(RANDOM_CHARACTERS)
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let unlocked = dir.path().join(format!("{LOCK_FILE}.part"));
        let lock = File::create_new(&unlocked)?;
        lock.lock()?;
        fs::rename(unlocked, dir.path().join(LOCK_FILE))?;
        Ok(Self {
            path: dir.keep(),
            _lock: lock,
        })
    }

    /// Locks `entry` if it is the directory of a node of this user that no longer runs.
    fn claim_abandoned(entry: &DirEntry) -> Option<Self> {
        if entry.file_name().to_str()?.strip_prefix(PREFIX)?.len() != RANDOM_CHARACTERS {
            return None;
        }
        // This does not follow a symbolic link.
        let metadata = entry.metadata().ok()?;
        if !metadata.is_dir() || metadata.uid() != geteuid().as_raw() {
            return None;
        }
        let path = entry.path();
        let lock = File::options()
            .write(true)
            .open(path.join(LOCK_FILE))
            .ok()?;
        lock.try_lock().ok()?;
        Some(Self { path, _lock: lock })
    }
}

impl Drop for TemporaryDir {
    fn drop(&mut self) {
        // The lock file goes last, so that a later node completes an interrupted removal.
        for dir in [&self.data_dir(), &self.path] {
            if let Err(error) = fs::remove_dir_all(dir)
                && error.kind() != ErrorKind::NotFound
            {
                tracing::warn!(dir = %dir.display(), %error, "failed to remove temporary data");
                return;
            }
        }
    }
}
