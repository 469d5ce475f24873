//! The marker that a node leaves when its data directory disappears while it runs.
//!
//! A container runtime restarts the node regardless of its exit status. The marker keeps that start from
//! founding an empty cluster: the node rejoins its peers, or refuses to start if it has none.

use super::name_file::has_storage;
use crate::config::{ConfigError, ConfigFile};
use std::fs;
use std::path::{Path, PathBuf};

pub(super) const MARKER_FILE: &str = "data-lost";
pub(crate) const WARNING: &str = "the data directory disappeared while the node last ran; the node waits for peers that have data, and founds no cluster unless it is restarted without the marker";

/// Returns the marker's path inside the directory, and the one beside it. A missing directory is not
/// created again, because the operator may want to move the original back.
fn paths(data_dir: &Path) -> [PathBuf; 2] {
    let name = data_dir.file_name().unwrap_or_default().to_string_lossy();
    [
        data_dir.join(MARKER_FILE),
        data_dir.with_file_name(format!("{name}.{MARKER_FILE}")),
    ]
}

pub(crate) fn write(data_dir: &Path) -> std::io::Result<()> {
    let [inside, beside] = paths(data_dir);
    fs::write(inside, "").or_else(|_| fs::write(beside, ""))
}

pub(crate) fn find(data_dir: &Path) -> Option<PathBuf> {
    paths(data_dir).into_iter().find(|path| path.exists())
}

/// Removes the marker. Call it once the directory has the data of a cluster again.
pub(super) fn remove(data_dir: &Path) {
    if let Some(Err(error)) = find(data_dir).map(fs::remove_file) {
        tracing::warn!(%error, "failed to remove the file `{MARKER_FILE}`");
    }
}

/// Fails if the data is still missing, and the node has no peer to resync from. If it has peers,
/// returns the marker for a warning.
pub(crate) fn check(file: &ConfigFile) -> Result<Option<PathBuf>, ConfigError> {
    let data_dir = &file.node.data_dir;
    let Some(marker) = find(data_dir).filter(|_| !has_storage(data_dir)) else {
        // A node that has waited for its peers has a storage, but no cluster.
        return Ok(find(data_dir).filter(|_| super::member_file::read(data_dir).is_none()));
    };
    if file.cluster.peers.len().max(file.cluster.size()) > 1 {
        return Ok(Some(marker));
    }
    let problem = format!(
        "the data directory was deleted or moved while the node ran; put it back, or remove {} to start without its data",
        marker.display()
    );
    Err(file.sources.key_error("node.data_dir", problem))
}
