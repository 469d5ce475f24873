//! The file that records the node's name. It gives a node without a configured name the same name
//! at every start, whatever its host is called.

use super::quarantine::QUARANTINE_DIR;
use std::fs::{self, File};
use std::io::{Result, Write as _};
use std::path::Path;

pub(super) const NAME_FILE: &str = "node-name";
/// A file that the storage has from its first start on.
pub(crate) const STORAGE_FILE: &str = "CURRENT";

/// Returns the name under which a node last ran on this data directory. A node keeps its name when
/// its data is quarantined.
pub(crate) fn read(data_dir: &Path) -> Option<String> {
    read_in(data_dir).or_else(|| read_in(&data_dir.join(QUARANTINE_DIR)))
}

fn read_in(dir: &Path) -> Option<String> {
    let text = fs::read_to_string(dir.join(NAME_FILE)).ok()?;
    let name = text.strip_suffix('\n').filter(|name| !name.is_empty());
    name.map(str::to_owned)
}

/// Whether a node has run on this data directory before.
pub(crate) fn has_storage(data_dir: &Path) -> bool {
    data_dir.join(STORAGE_FILE).exists() || data_dir.join(QUARANTINE_DIR).exists()
}

/// Records the node's name. The caller must hold the storage's lock on the directory.
pub(crate) fn record(data_dir: &Path, name: &str) {
    if read_in(data_dir).as_deref() != Some(name)
        && let Err(error) = replace_file(data_dir, NAME_FILE, name)
    {
        // A full disk must not prevent the start, because the node frees space by delivering.
        tracing::warn!(%error, name, "failed to record the node name in the data directory; set node.name so that the next start uses the same name");
    }
}

/// Records the name of a node that has no data yet. After a crash, storage without a name would pass for
/// that of an old release, whose default name was different.
pub(crate) fn record_before_storage(data_dir: &Path, name: &str) {
    if !has_storage(data_dir) {
        // Opening the storage reports an unusable directory, and `record` follows it.
        let _ = fs::create_dir_all(data_dir).and_then(|()| replace_file(data_dir, NAME_FILE, name));
    }
}

/// Replaces a text file in the data directory, atomically and durably.
pub(super) fn replace_file(data_dir: &Path, file_name: &str, text: &str) -> Result<()> {
    let partial = data_dir.join(format!("{file_name}.part"));
    let mut file = File::create(&partial)?;
    writeln!(file, "{text}")?;
    file.sync_all()?;
    fs::rename(partial, data_dir.join(file_name))?;
    File::open(data_dir)?.sync_all()
}
