//! A file by which a data folder shows that it is a copy of itself.
//!
//! The file says when it was made, as its file system has it, or else which inode it is. No program
//! that copies files can keep either. It is made anew at each start and each stop in order, so that a
//! copy shows also if it is written over the files that are there. A snapshot of a volume or of a machine keeps both.

use futures::FutureExt as _;
use std::fs::{self, File, Metadata};
use std::io::{ErrorKind, Result, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::UNIX_EPOCH;
use warren_node::Node;

const FILE: &str = "seal";
/// Its name until it is whole.
const PART: &str = "seal.part";

/// Whether the data was copied to where it is. Not so without a seal, which earlier releases lack.
pub(crate) fn is_broken(data: &Path) -> bool {
    let path = data.join(FILE);
    match fs::read(&path) {
        Ok(said) => !fs::metadata(&path).is_ok_and(|file| said == birth(&file).as_bytes()),
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

/// Seals the data as soon as it has all that the node may have promised. A node that starts again
/// before that is on a copy again.
pub(crate) async fn renew_when_whole(node: Arc<Node>, data: PathBuf) {
    node.metadata().data_is_whole().await;
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || renew(&data)).await {
        tracing::warn!(%error, "the data folder cannot be sealed: a copy of it may not be known for one");
    }
}

/// Seals the data of a node that has stopped, unless it is still a copy that may lack something.
pub(crate) async fn renew_if_whole(node: Arc<Node>, data: PathBuf) {
    if node.metadata().data_is_whole().now_or_never().is_some() {
        renew_when_whole(node, data).await;
    }
}

fn renew(data: &Path) -> Result<()> {
    let part = data.join(PART);
    let mut file = File::create(&part)?;
    let birth = birth(&file.metadata()?);
    file.write_all(birth.as_bytes())?;
    file.sync_all()?;
    fs::rename(part, data.join(FILE))
}

fn birth(file: &Metadata) -> String {
    // Inodes come second, since those of removed files are used again at once.
    match file.created().map(|made| made.duration_since(UNIX_EPOCH)) {
        Ok(Ok(made)) if !made.is_zero() => format!("made {}\n", made.as_nanos()),
        Ok(_) | Err(_) => format!("inode {}\n", file.ino()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    /// A file system's clock stands still for milliseconds.
    fn until_time_has_passed(data: &Path) {
        let sealed = fs::read(data.join(FILE)).unwrap();
        let now = || birth(&tempfile::tempfile_in(data).unwrap().metadata().unwrap());
        while now().as_bytes() == sealed {}
    }

    #[test]
    fn a_folder_that_is_moved_or_closed_is_no_copy() {
        let within = tempfile::tempdir().unwrap();
        let [data, moved] = ["data", "moved"].map(|name| within.path().join(name));
        fs::create_dir(&data).unwrap();
        assert!(!is_broken(&data), "as an earlier release has left it");
        renew(&data).unwrap();
        until_time_has_passed(&data);
        fs::rename(&data, &moved).unwrap();
        fs::set_permissions(moved.join(FILE), fs::Permissions::from_mode(0o400)).unwrap();
        assert!(!is_broken(&moved));
    }

    #[test]
    fn a_copy_shows_in_another_place_and_over_the_files_of_a_later_start() {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [data, backup] = [0, 1].map(|number| folders[number].path());
        renew(data).unwrap();
        until_time_has_passed(data);
        fs::copy(data.join(FILE), backup.join(FILE)).unwrap();
        assert!(is_broken(backup));
        renew(data).unwrap();
        assert!(!is_broken(data));
        fs::copy(backup.join(FILE), data.join(FILE)).unwrap();
        assert!(is_broken(data));
    }
}
