//! The disk reserve: a preallocated file that is removed when the disk fills up, and recreated
//! when there is room again. [`warren_storage::reserve`] has the policy.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::FallocateFlags;
use warren_storage::reserve::should_hold;

const FILE: &str = "reserve";

pub(crate) struct Reserve {
    dir: PathBuf,
    bytes: u64,
    is_held: AtomicBool,
    /// Set if the file system cannot preallocate. The node then runs without a reserve.
    is_unsupported: AtomicBool,
}

impl Reserve {
    /// Adopts the reserve of an earlier process, and releases it unless it can be spared. Opening
    /// RocksDB writes up to its write buffers' size, so this must come first.
    pub(crate) fn open(dir: &Path, bytes: u64) -> Reserve {
        let path = dir.join(FILE);
        let is_complete = fs::metadata(&path).is_ok_and(|file| file.len() == bytes);
        let is_held = is_complete && bytes > 0 && free_bytes(dir).is_none_or(|free| free >= bytes);
        if !is_held {
            remove(&path);
        }
        Reserve {
            dir: dir.to_owned(),
            bytes,
            is_held: is_held.into(),
            is_unsupported: AtomicBool::new(false),
        }
    }

    /// Returns the bytes of the reserve that are released, and so count as free on the disk.
    pub(crate) fn released_bytes(&self) -> u64 {
        let is_released =
            !self.is_held.load(Ordering::Relaxed) && !self.is_unsupported.load(Ordering::Relaxed);
        if is_released { self.bytes } else { 0 }
    }

    /// Releases or recreates the reserve, as the free space requires.
    pub(crate) fn adjust(&self, free_bytes: u64) {
        let is_held = self.is_held.load(Ordering::Relaxed);
        if self.bytes == 0
            || self.is_unsupported.load(Ordering::Relaxed)
            || should_hold(self.bytes, is_held, free_bytes) == is_held
        {
            return;
        }
        let path = self.dir.join(FILE);
        if is_held {
            tracing::warn!(
                free_bytes,
                reserve_bytes = self.bytes,
                "disk is full; releasing the reserve"
            );
            self.is_held.store(false, Ordering::Relaxed);
            return remove(&path);
        }
        match allocate(&path, self.bytes) {
            Ok(()) => self.is_held.store(true, Ordering::Relaxed),
            Err(error) => {
                remove(&path);
                if error.kind() != ErrorKind::StorageFull {
                    tracing::warn!(%error, "failed to allocate the disk reserve; continuing without it");
                    self.is_unsupported.store(true, Ordering::Relaxed);
                }
            }
        }
    }
}

/// Returns the bytes that this process may still write to the file system that contains `dir`.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    let stats = rustix::fs::statvfs(dir).ok()?;
    Some(stats.f_bavail.saturating_mul(stats.f_frsize))
}

fn allocate(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::create(path)?;
    Ok(rustix::fs::fallocate(
        &file,
        FallocateFlags::empty(),
        0,
        bytes,
    )?)
}

fn remove(path: &Path) {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            tracing::error!(%error, "failed to release the disk reserve");
        }
        Ok(()) | Err(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn reserve_is_released_on_full_disk_and_recreated_with_room() {
        const BYTES: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let allocated =
            || fs::metadata(dir.path().join(FILE)).map_or(0, |file| file.blocks() * 512);
        let reserve = Reserve::open(dir.path(), BYTES);
        for (free, is_held) in [(9, true), (1, true), (0, false), (1, false), (2, true)] {
            reserve.adjust(free * BYTES);
            assert_eq!(allocated() >= BYTES, is_held, "{free}");
            assert_eq!(reserve.released_bytes() == 0, is_held, "{free}");
        }
        assert_eq!(Reserve::open(dir.path(), BYTES).released_bytes(), 0);
        assert_eq!(Reserve::open(dir.path(), 0).released_bytes(), 0);
        assert_eq!(allocated(), 0, "a disabled reserve leaves no file");
    }
}
