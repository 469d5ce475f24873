//! Opens the backup that a command names: a directory, an archive, or an archive in a pipe.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Seek as _, Write as _};
use std::os::fd::AsFd as _;
use std::path::Path;

use warren_backup::{ARCHIVE_MAGIC, Backup, ReadError};

use super::STANDARD_STREAM;
use crate::failure::Failure;

pub(super) fn open(path: &Path) -> Result<Backup, Failure> {
    let (name, opened) = if path.as_os_str() == STANDARD_STREAM {
        let input = io::stdin().as_fd().try_clone_to_owned();
        (Path::new("standard input"), input.map(File::from))
    } else if path.metadata().is_ok_and(|found| !found.is_dir()) {
        (path, File::open(path))
    } else {
        return Ok(Backup::open(path)?);
    };
    let unreadable = |error| ReadError::Io(name.to_owned(), error);
    let mut file = opened.map_err(unreadable)?;
    if file.is_terminal() {
        return Err(Failure::Usage(
            "an archive must come from a file or a pipe".to_owned(),
        ));
    }
    if !file.metadata().map_err(unreadable)?.is_file() {
        file = spool(file).map_err(|error| {
            Failure::Input(format!(
                "failed to copy {} to a temporary file in {}: {error}; set TMPDIR to a directory with room for the archive",
                name.display(),
                std::env::temp_dir().display()
            ))
        })?;
    }
    Ok(Backup::open_archive(file, name)?)
}

/// Copies a pipe to a file without a name, because a backup is read more than once.
fn spool(mut pipe: File) -> io::Result<File> {
    let (mut copy, mut start) = (tempfile::tempfile()?, Vec::new());
    (&pipe)
        .take(ARCHIVE_MAGIC.len() as u64)
        .read_to_end(&mut start)?;
    copy.write_all(&start)?;
    // Anything else is refused by its start, and may be endless.
    if start == ARCHIVE_MAGIC {
        io::copy(&mut pipe, &mut copy)?;
    }
    copy.rewind().map(|()| copy)
}
