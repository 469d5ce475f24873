//! Measures the volume that holds a directory, for the disk budget.

use std::path::Path;

use warren_storage::VolumeState;

/// Returns the space that this process may still use on the file system that contains `dir`, or
/// `None` if the query fails.
#[must_use]
pub fn measure_volume(dir: &Path) -> Option<VolumeState> {
    let stats = rustix::fs::statvfs(dir).ok()?;
    let mut volume = VolumeState::with_free_bytes(stats.f_bavail.saturating_mul(stats.f_frsize));
    // A file system that allocates inodes on demand, such as Btrfs, reports that it has none.
    if stats.f_files > 0 {
        (volume.free.files, volume.files_total) = (stats.f_favail, stats.f_files);
    }
    Some(volume)
}
