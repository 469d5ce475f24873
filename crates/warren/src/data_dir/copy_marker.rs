//! The copy marker: a file by which a node detects at startup that its data directory is a copy,
//! such as a restored backup.
//!
//! The file contains its own creation time, or its inode number if the file system records none. No
//! copying tool can preserve either. The marker is recreated at each start and each graceful stop,
//! so a copy is detected even if it was written over the existing files. Volume and machine
//! snapshots preserve both values and are not detected.

use futures::FutureExt as _;
use std::fs::{self, File, Metadata};
use std::io::{ErrorKind, Result, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use warren_node::Node;

const MARKER_FILE: &str = "seal";
/// The temporary name used while the marker is written.
const PARTIAL_FILE: &str = "seal.part";

/// Whether the data directory is a copy. Returns false if there is no marker, since earlier
/// releases did not write one.
pub(crate) fn is_copy(data_dir: &Path) -> bool {
    let path = data_dir.join(MARKER_FILE);
    match fs::read(&path) {
        Ok(recorded) => {
            !fs::metadata(&path).is_ok_and(|file| recorded == file_identity(&file).as_bytes())
        }
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

/// Renews the marker once the data is known to contain everything that the node may have
/// acknowledged. If the node restarts before that, its data still counts as a copy.
pub(crate) async fn renew_when_complete(node: Arc<Node>, data_dir: PathBuf) {
    node.metadata().wait_data_complete().await;
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || renew(&data_dir)).await {
        tracing::warn!(%error, "failed to write the copy marker; a restored copy of the data directory may go undetected");
    }
}

/// Renews the marker of a stopped node, unless its data is still a possibly incomplete copy.
pub(crate) async fn renew_if_complete(node: Arc<Node>, data_dir: PathBuf) {
    if node
        .metadata()
        .wait_data_complete()
        .now_or_never()
        .is_some()
    {
        renew_when_complete(node, data_dir).await;
    }
}

fn renew(data_dir: &Path) -> Result<()> {
    let part = data_dir.join(PARTIAL_FILE);
    let mut file = File::create(&part)?;
    let identity = file_identity(&file.metadata()?);
    file.write_all(identity.as_bytes())?;
    file.sync_all()?;
    fs::rename(part, data_dir.join(MARKER_FILE))
}

fn file_identity(file: &Metadata) -> String {
    // The inode number is only a fallback, because inodes of deleted files are reused immediately.
    match file
        .created()
        .map(|created| created.duration_since(UNIX_EPOCH))
    {
        Ok(Ok(created)) if !created.is_zero() => format!("made {}\n", created.as_nanos()),
        Ok(_) | Err(_) => format!("inode {}\n", file.ino()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    /// Waits for the file system's clock, which has a resolution of milliseconds, to advance.
    fn wait_for_clock_tick(data_dir: &Path) {
        let marker = fs::read(data_dir.join(MARKER_FILE)).unwrap();
        let now = || file_identity(&tempfile::tempfile_in(data_dir).unwrap().metadata().unwrap());
        while now().as_bytes() == marker {}
    }

    #[test]
    fn moved_or_chmodded_directory_is_not_a_copy() {
        let within = tempfile::tempdir().unwrap();
        let [data_dir, moved] = ["data", "moved"].map(|name| within.path().join(name));
        fs::create_dir(&data_dir).unwrap();
        assert!(
            !is_copy(&data_dir),
            "a directory without a marker is not a copy"
        );
        renew(&data_dir).unwrap();
        wait_for_clock_tick(&data_dir);
        fs::rename(&data_dir, &moved).unwrap();
        fs::set_permissions(moved.join(MARKER_FILE), fs::Permissions::from_mode(0o400)).unwrap();
        assert!(!is_copy(&moved));
    }

    #[test]
    fn copy_is_detected_elsewhere_and_when_restored_in_place() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [data_dir, backup] = [0, 1].map(|number| dirs[number].path());
        renew(data_dir).unwrap();
        wait_for_clock_tick(data_dir);
        fs::copy(data_dir.join(MARKER_FILE), backup.join(MARKER_FILE)).unwrap();
        assert!(is_copy(backup));
        renew(data_dir).unwrap();
        assert!(!is_copy(data_dir));
        fs::copy(backup.join(MARKER_FILE), data_dir.join(MARKER_FILE)).unwrap();
        assert!(is_copy(data_dir));
    }
}
