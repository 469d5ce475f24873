//! Data that is damaged, or older than it was: set aside, so that the node starts without any,
//! joins its cluster again under a new identity, and is given everything by the others.
//!
//! Nothing is deleted: what was there lies in [`QUARANTINE_DIR`] until somebody has looked at it. While it
//! does, data is not set aside again by itself, since a disk that rots or forgets twice should be
//! looked at, and the node founds no cluster, since it has belonged to one.

use anyhow::Context;
use std::fmt::Display;
use std::fs;
use std::path::Path;

/// Where such data goes, within the data folder.
const QUARANTINE_DIR: &str = "damaged";
/// That folder's name until all of the data is there.
const PARTIAL_DIR: &str = "damaged.part";

/// Whether data was set aside in this data folder, and is still there.
pub(crate) fn has_quarantined_data(data_dir: &Path) -> bool {
    data_dir.join(QUARANTINE_DIR).exists()
}

/// Goes on with what an earlier process had begun and not brought to its end. Half of a data folder must not be used.
pub(crate) fn finish_interrupted(data_dir: &Path) -> anyhow::Result<()> {
    if data_dir.join(PARTIAL_DIR).exists() {
        move_all(data_dir).with_context(|| error_context(data_dir))?;
    }
    Ok(())
}

/// Moves all that is in the data folder into a folder of its own.
pub(crate) fn quarantine(data_dir: &Path, reason: &dyn Display) -> anyhow::Result<()> {
    let quarantine_dir = data_dir.join(QUARANTINE_DIR);
    if quarantine_dir.exists() {
        anyhow::bail!(
            "{reason}. Data was set aside before, in {}: look at the disk, then remove that folder, and this node restores itself from the others",
            quarantine_dir.display()
        );
    }
    tracing::error!(%reason, aside = %quarantine_dir.display(), "stored data cannot be used: it is set aside, and this node is restored from the others; remove the folder when you have looked at the disk");
    fs::create_dir(data_dir.join(PARTIAL_DIR))
        .and_then(|()| move_all(data_dir))
        .with_context(|| error_context(data_dir))
}

fn error_context(data_dir: &Path) -> String {
    format!(
        "cannot set data aside in {}",
        data_dir.join(QUARANTINE_DIR).display()
    )
}

fn move_all(data_dir: &Path) -> std::io::Result<()> {
    let partial = data_dir.join(PARTIAL_DIR);
    sync(data_dir)?;
    for entry in fs::read_dir(data_dir)? {
        let entry = entry?;
        if entry.path() != partial {
            fs::rename(entry.path(), partial.join(entry.file_name()))?;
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
        fs::write(path.join("CURRENT"), b"three").unwrap();
        let refused = quarantine(&path, &corruption).unwrap_err().to_string();
        assert!(
            refused.contains("rot") && refused.contains("set aside before"),
            "{refused}"
        );
        assert_eq!(fs::read(path.join("CURRENT")).unwrap(), b"three");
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
