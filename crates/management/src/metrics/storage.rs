//! Metrics of the Raft logs, the state store and the data directory.

use super::Family;
use crate::exposition::Exposition;
use crate::server::listing::run_blocking;
use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::path::Path;
use warren_node::Node;

/// Writes the storage counters and the disk usage of the data directory.
pub(super) async fn write(out: &mut Exposition, node: &Node) {
    let stats = node.storage_stats();
    for (name, help, value) in [
        (
            "warren_log_writes_total",
            "Writes to the Raft logs of this node's groups",
            stats.log_calls,
        ),
        (
            "warren_log_syncs_total",
            "Syncs of the Raft logs; one sync covers all pending writes",
            stats.log_syncs,
        ),
        (
            "warren_log_entries_total",
            "Entries appended to the Raft logs",
            stats.log_entries,
        ),
        (
            "warren_log_bytes_total",
            "Bytes of the entries appended to the Raft logs",
            stats.log_bytes,
        ),
        (
            "warren_log_disk_reads_total",
            "Raft log reads that were served from disk rather than memory",
            stats.log_reads_from_disk,
        ),
        (
            "warren_state_writes_total",
            "Writes to the state store, which holds definitions and messages moved out of the Raft logs",
            stats.state_writes,
        ),
    ] {
        out.counter(name, help, value);
    }
    let Some(directory) = node.config().files.data_dir.clone() else {
        return;
    };
    // If a directory cannot be read, omit the usage until the next scrape.
    let usage =
        run_blocking(move || DiskUsage::by_subdirectory(directory.as_ref()).unwrap_or_default())
            .await;
    let families: [Family<DiskUsage, u64>; 2] = [
        (
            "warren_data_files",
            "Files per subdirectory of the data directory: raft-log holds the Raft log segments, and . is the state store",
            |usage| usage.files,
        ),
        (
            "warren_data_bytes",
            "Size of the files per subdirectory of the data directory",
            |usage| usage.bytes,
        ),
    ];
    for (name, help, value_of) in families {
        out.family(name, "gauge", help);
        for (part, usage) in &usage {
            out.sample(name, &[("folder", part)], value_of(usage));
        }
    }
}

/// The number and total size of a set of files.
#[derive(Clone, Copy, Default)]
struct DiskUsage {
    files: u64,
    bytes: u64,
}

impl DiskUsage {
    /// Returns the usage of each subdirectory, and of the directory's own files under the key `.`.
    fn by_subdirectory(directory: &Path) -> std::io::Result<BTreeMap<String, Self>> {
        let mut parts = BTreeMap::new();
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let (part, usage) = if entry.file_type()?.is_dir() {
                let name = entry.file_name().to_string_lossy().into_owned();
                (name, Self::of_directory(&entry.path())?)
            } else {
                (".".to_owned(), Self::of_file(&entry))
            };
            let sum: &mut Self = parts.entry(part).or_default();
            sum.add(usage);
        }
        Ok(parts)
    }

    fn of_directory(directory: &Path) -> std::io::Result<Self> {
        let parts = Self::by_subdirectory(directory)?.into_values();
        Ok(parts.fold(Self::default(), |mut sum, part| {
            sum.add(part);
            sum
        }))
    }

    /// Returns the usage of one file, or zero if it has been deleted.
    fn of_file(file: &DirEntry) -> Self {
        file.metadata().map_or(Self::default(), |metadata| Self {
            files: 1,
            bytes: metadata.len(),
        })
    }

    fn add(&mut self, other: Self) {
        self.files += other.files;
        self.bytes += other.bytes;
    }
}
