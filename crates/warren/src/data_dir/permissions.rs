//! Restricts the permissions of the data directory at startup, because it contains messages and
//! password hashes.
//!
//! Files that this process creates are never world-accessible, regardless of the inherited umask.
//! Earlier releases relied on that umask, so existing files are restricted at each start too. If
//! the directory is accessible to its group but not to others, an operator is assumed to have
//! chosen that, for example for backups, and the group keeps its permissions.

use rustix::fs::Mode;
use rustix::process::{geteuid, umask};
use std::fs::{self, Metadata, Permissions};
use std::io::{ErrorKind, Result};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;
/// The sticky bit, set on shared directories such as `/tmp`.
const STICKY: u32 = 0o1000;

/// Restricts an existing data directory and its stored files, and sets the umask for new files.
pub(crate) fn restrict(data_dir: &Path) {
    let metadata = fs::metadata(data_dir);
    let mask = bits_to_clear(metadata.as_ref().map_or(0, Metadata::mode));
    let before = umask(Mode::RWXG | Mode::RWXO);
    umask(before | Mode::from_bits_truncate(mask));
    if metadata.is_err() {
        // The directory is created later, and any failure is reported then.
        return;
    }
    let dir = data_dir.display();
    let mut restrictor = Restrictor::new(mask);
    if let Err(error) = restrictor.restrict_data_dir(data_dir) {
        tracing::warn!(%dir, %error, "failed to restrict data directory permissions; other local users may be able to read stored data");
    }
    if let Some(path) = restrictor.first_denied {
        tracing::warn!(path = %path.display(), "file is readable by other users and owned by another user; change the owner of the data directory's contents to the node's user");
    }
    if restrictor.changed > 0 {
        tracing::info!(%dir, changed = restrictor.changed, "restricted data directory permissions");
    }
}

/// Returns the permission bits to clear from the contents of a directory with this mode.
fn bits_to_clear(dir_mode: u32) -> u32 {
    if dir_mode & OTHERS == 0 && dir_mode & GROUP != 0 {
        OTHERS
    } else {
        GROUP | OTHERS
    }
}

/// Clears permission bits from files and directories.
struct Restrictor {
    /// The permission bits to clear.
    mask: u32,
    /// The number of files and directories changed.
    changed: usize,
    /// The first path that could not be changed because another user owns it.
    first_denied: Option<PathBuf>,
}

impl Restrictor {
    fn new(mask: u32) -> Self {
        Self {
            mask,
            changed: 0,
            first_denied: None,
        }
    }

    /// Restricts the storage's files in a data directory, and the directory itself.
    fn restrict_data_dir(&mut self, data: &Path) -> Result<()> {
        for entry in fs::read_dir(data)? {
            let entry = entry?;
            // Leave files alone that Warren did not create.
            if entry.file_name().to_str().is_some_and(is_storage_file) {
                self.restrict_tree(&entry.path())?;
            }
        }
        let dir = fs::metadata(data)?;
        // A shared directory or a container volume may stay accessible, since its contents are
        // restricted.
        if dir.mode() & STICKY == 0 && dir.uid() == geteuid().as_raw() {
            self.restrict_path(data, &dir)?;
        }
        Ok(())
    }

    /// Restricts a file, or a directory recursively. Symbolic links are skipped.
    fn restrict_tree(&mut self, path: &Path) -> Result<()> {
        let metadata = fs::symlink_metadata(path)?;
        if metadata.is_symlink() {
            return Ok(());
        }
        self.restrict_path(path, &metadata)?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                self.restrict_tree(&entry?.path())?;
            }
        }
        Ok(())
    }

    fn restrict_path(&mut self, path: &Path, metadata: &Metadata) -> Result<()> {
        if metadata.mode() & self.mask == 0 {
            return Ok(());
        }
        match fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !self.mask)) {
            Ok(()) => self.changed += 1,
            Err(error) if error.kind() == ErrorKind::PermissionDenied => {
                self.first_denied.get_or_insert_with(|| path.to_owned());
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

/// Whether the storage engine or the quarantine creates files or directories with this name.
pub(super) fn is_storage_file(name: &str) -> bool {
    const NAMES: [&str; 18] = [
        "CURRENT",
        "IDENTITY",
        "LOCK",
        "LOG",
        "raft-log",
        "chunks",
        "pages",
        "reserve",
        "reserve-inodes",
        "reserve-probe",
        "reserve-filler",
        "state-synced-mark",
        "state-damaged",
        "damaged",
        "damaged.part",
        super::name_file::NAME_FILE,
        super::member_file::MEMBER_FILE,
        super::loss_marker::MARKER_FILE,
    ];
    const PREFIXES: [&str; 3] = ["LOG.old.", "MANIFEST-", "OPTIONS-"];
    let is_numbered = name.split_once('.').is_some_and(|(number, kind)| {
        number.parse::<u64>().is_ok() && ["sst", "log", "blob", "dbtmp"].contains(&kind)
    });
    is_numbered || NAMES.contains(&name) || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o7777
    }

    fn set(path: &Path, mode: u32) {
        fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    }

    const STORED: [&str; 4] = [
        "raft-log/more/1",
        "CURRENT",
        "MANIFEST-000004",
        "000007.sst",
    ];

    /// Creates a data directory with this mode and world-readable contents.
    fn data_dir(own: u32) -> tempfile::TempDir {
        let data = tempfile::tempdir().unwrap();
        let path = |name| data.path().join(name);
        fs::create_dir_all(path("raft-log/more")).unwrap();
        for name in STORED.iter().chain(&["notes.txt"]) {
            fs::write(path(name), name).unwrap();
            set(&path(name), 0o644);
        }
        std::os::unix::fs::symlink(path("notes.txt"), path("raft-log/link")).unwrap();
        set(&path("raft-log/more"), 0o755);
        set(&path("raft-log"), 0o755);
        set(data.path(), own);
        data
    }

    #[test]
    fn only_storage_files_are_restricted() {
        for (own, own_after, file, inner) in [
            (0o755, 0o700, 0o600, 0o700),
            (0o700, 0o700, 0o600, 0o700),
            // An operator has granted access to a group.
            (0o2750, 0o2750, 0o640, 0o750),
            (0o1777, 0o1777, 0o600, 0o700),
        ] {
            let data = data_dir(own);
            let changed = || {
                let mut restrictor = Restrictor::new(bits_to_clear(mode(data.path())));
                restrictor.restrict_data_dir(data.path()).unwrap();
                assert_eq!(restrictor.first_denied, None);
                restrictor.changed
            };
            assert_eq!(changed(), 6 + usize::from(own != own_after), "{own:o}");
            for name in STORED {
                assert_eq!(mode(&data.path().join(name)), file, "{own:o} {name}");
            }
            for name in ["raft-log", "raft-log/more"] {
                assert_eq!(mode(&data.path().join(name)), inner, "{own:o} {name}");
            }
            assert_eq!(mode(&data.path().join("notes.txt")), 0o644);
            assert_eq!(mode(data.path()), own_after);
            assert_eq!(changed(), 0, "{own:o}");
        }
    }
}
