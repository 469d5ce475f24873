//! The evidence of messages that were quarantined, in `chunks/set-aside`: for each loss, a note
//! `NAME.json` and the damaged chunk file as `NAME.bin`.
//!
//! The file is a hard link, which needs no free space and no read of the damaged blocks.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use bytes::Bytes;

/// Existing data directories have this name, so it cannot change.
const EVIDENCE_DIR: &str = "set-aside";
const NOTE_EXTENSION: &str = "json";

/// Durably stores a note, and keeps the file `damaged` beside it if that exists.
pub(crate) fn keep(
    chunks: &Path,
    name: &str,
    note: &[u8],
    damaged: Option<&Path>,
) -> io::Result<()> {
    let dir = chunks.join(EVIDENCE_DIR);
    fs::create_dir_all(&dir)?;
    let path = |extension: &str| dir.join(format!("{name}.{extension}"));
    if let Some(damaged) = damaged
        && let Err(error) = link_or_copy(damaged, &path("bin"))
    {
        // The queue must continue even if its damaged file cannot be kept.
        tracing::warn!(file = %damaged.display(), %error, "failed to keep a damaged chunk file");
    }
    let mut file = File::create(path("part"))?;
    file.write_all(note)?;
    file.sync_data()?;
    fs::rename(path("part"), path(NOTE_EXTENSION))?;
    dir.ancestors()
        .take(3)
        .try_for_each(|dir| File::open(dir.join("."))?.sync_all())
}

/// Returns all notes, ordered by name.
pub(crate) fn notes(chunks: &Path) -> io::Result<Vec<Bytes>> {
    let entries = match fs::read_dir(chunks.join(EVIDENCE_DIR)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths = entries.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = paths.collect::<io::Result<Vec<_>>>()?;
    paths.retain(|path| path.extension() == Some(NOTE_EXTENSION.as_ref()));
    paths.sort_unstable();
    paths
        .iter()
        .map(|path| fs::read(path).map(Bytes::from))
        .collect()
}

fn link_or_copy(from: &Path, to: &Path) -> io::Result<()> {
    match fs::hard_link(from, to) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) => {
            // Some file systems have no hard links.
            fs::copy(from, to)?;
            File::open(to)?.sync_data()
        }
        Ok(()) | Err(_) => Ok(()),
    }
}
