//! Quarantines corrupt, rolled-back or superseded data by moving it into a subdirectory. The node
//! then restarts empty, rejoins its cluster under a new identity and resyncs from its peers.
//!
//! Nothing is deleted: the data stays in [`QUARANTINE_DIR`] until an operator removes it. While
//! that directory exists, the node does not quarantine again, because a disk that fails twice needs
//! attention. It also does not bootstrap a cluster, because it already belonged to one.

use super::permissions::is_storage_file;
use anyhow::Context;
use std::fmt::Display;
use std::fs;
use std::path::Path;

/// The quarantine directory, within the data directory.
pub(super) const QUARANTINE_DIR: &str = "damaged";
/// The quarantine directory's name until all data has been moved.
const PARTIAL_DIR: &str = "damaged.part";
/// The file in the quarantine directory that says why the data is unusable.
const REASON_FILE: &str = "reason.txt";
/// The directory that `fsck` needs at the root of a volume. It belongs to root.
const LOST_AND_FOUND: &str = "lost+found";

/// Whether the data directory contains quarantined data.
pub(crate) fn has_quarantined_data(data_dir: &Path) -> bool {
    data_dir.join(QUARANTINE_DIR).exists()
}

/// Completes a quarantine that an earlier process did not finish, since a partly moved data
/// directory must not be used.
pub(crate) fn finish_interrupted(data_dir: &Path) -> anyhow::Result<()> {
    if data_dir.join(PARTIAL_DIR).exists() {
        move_all(data_dir).with_context(|| error_context(data_dir))?;
    }
    Ok(())
}

/// Moves the contents of the data directory into quarantine, except for entries that belong to the
/// volume. Fails if it already contains quarantined data.
pub(crate) fn quarantine(data_dir: &Path, reason: &dyn Display) -> anyhow::Result<()> {
    check_unused(data_dir, reason)?;
    let quarantine_dir = data_dir.join(QUARANTINE_DIR);
    tracing::error!(%reason, quarantine_dir = %quarantine_dir.display(), "quarantining unusable data; this node will resync if its peers have a quorum; keep the quarantine directory, and run `warrenctl doctor` for the next steps");
    fs::create_dir(data_dir.join(PARTIAL_DIR))
        .and_then(|()| move_all(data_dir))
        .with_context(|| error_context(data_dir))?;
    // The log may be rotated long before an operator looks at the data. A full disk must not
    // prevent the resync, so this may fail.
    if let Err(error) = fs::write(quarantine_dir.join(REASON_FILE), format!("{reason}\n")) {
        tracing::warn!(%error, "failed to record the reason in the quarantine directory");
    }
    Ok(())
}

/// Fails if the data directory already contains quarantined data.
pub(super) fn check_unused(data_dir: &Path, reason: &dyn Display) -> anyhow::Result<()> {
    anyhow::ensure!(
        !has_quarantined_data(data_dir),
        "{reason}; cannot quarantine the data because {} already exists: check the disk, then move that directory elsewhere so that this node can resync from its peers",
        data_dir.join(QUARANTINE_DIR).display()
    );
    Ok(())
}

fn error_context(data_dir: &Path) -> String {
    format!(
        "failed to move data to quarantine in {}",
        data_dir.join(QUARANTINE_DIR).display()
    )
}

fn move_all(data_dir: &Path) -> std::io::Result<()> {
    let partial = data_dir.join(PARTIAL_DIR);
    sync(data_dir)?;
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        let (path, name) = (entry.path(), entry.file_name());
        if name == PARTIAL_DIR || name == LOST_AND_FOUND {
            continue;
        }
        match fs::rename(&path, partial.join(&name)) {
            // A volume may have other entries that cannot be moved, such as `.snapshot` or a mount
            // point. Storage never reads them.
            Err(error) if !name.to_str().is_some_and(is_storage_file) => {
                tracing::warn!(path = %path.display(), %error, "failed to quarantine a file that is not part of the storage; leaving it in place");
            }
            moved => moved?,
        }
    }
    sync(&partial)?;
    fs::rename(&partial, data_dir.join(QUARANTINE_DIR))?;
    sync(data_dir)
}

fn sync(dir: &Path) -> std::io::Result<()> {
    fs::File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_storage::{StorageError, StorageLocation};

    #[test]
    fn quarantine_moves_all_files_and_refuses_second_time() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path().to_owned();
        let corruption = StorageError::Corrupt {
            detail: "rot".into(),
            location: StorageLocation::Files { path: path.clone() },
        };
        fs::create_dir(path.join("raft-log")).unwrap();
        fs::write(path.join("raft-log/1"), b"one").unwrap();
        fs::write(path.join("CURRENT"), b"two").unwrap();
        assert!(!has_quarantined_data(&path));
        quarantine(&path, &corruption).unwrap();
        assert!(has_quarantined_data(&path));
        assert_eq!(fs::read(path.join("damaged/raft-log/1")).unwrap(), b"one");
        assert_eq!(fs::read(path.join("damaged/CURRENT")).unwrap(), b"two");
        assert_eq!(fs::read_dir(&path).unwrap().count(), 1);
        let reason = fs::read_to_string(path.join("damaged/reason.txt")).unwrap();
        assert_eq!(reason, format!("{corruption}\n"));
        fs::write(path.join("CURRENT"), b"three").unwrap();
        let refused = quarantine(&path, &corruption).unwrap_err().to_string();
        assert!(
            refused.contains("rot") && refused.contains("already exists"),
            "{refused}"
        );
        assert_eq!(fs::read(path.join("CURRENT")).unwrap(), b"three");
    }

    #[test]
    fn quarantine_leaves_entries_of_volume_in_place() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path();
        // A directory cannot be renamed over one that is not empty, even by root.
        let block = |name: &str| {
            fs::create_dir_all(path.join(PARTIAL_DIR).join(name).join("taken")).unwrap();
            fs::create_dir(path.join(name)).unwrap();
        };
        block(".snapshot");
        block("raft-log");
        fs::create_dir(path.join(LOST_AND_FOUND)).unwrap();
        finish_interrupted(path).expect_err("the storage must be moved whole");
        fs::remove_dir_all(path.join(PARTIAL_DIR).join("raft-log")).unwrap();
        finish_interrupted(path).unwrap();
        assert!(path.join("damaged/raft-log").exists());
        assert!(path.join(LOST_AND_FOUND).exists() && path.join(".snapshot").exists());
    }

    #[test]
    fn interrupted_quarantine_is_completed() {
        let data_dir = tempfile::tempdir().unwrap();
        let path = data_dir.path();
        finish_interrupted(path).unwrap();
        assert_eq!(fs::read_dir(path).unwrap().count(), 0);
        fs::create_dir(path.join(PARTIAL_DIR)).unwrap();
        fs::write(path.join(PARTIAL_DIR).join("CURRENT"), b"two").unwrap();
        fs::write(path.join("MANIFEST"), b"one").unwrap();
        finish_interrupted(path).unwrap();
        assert_eq!(fs::read(path.join("damaged/MANIFEST")).unwrap(), b"one");
        assert_eq!(fs::read(path.join("damaged/CURRENT")).unwrap(), b"two");
        assert_eq!(fs::read_dir(path).unwrap().count(), 1);
    }
}
