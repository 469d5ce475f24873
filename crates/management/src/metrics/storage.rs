//! Metrics of the Raft logs, the state store and the data folder.

use super::Family;
use crate::exposition::Exposition;
use crate::listing::run_blocking;
use std::collections::BTreeMap;
use std::fs::DirEntry;
use std::path::Path;
use warren_node::Node;

/// The storage's counters, and the size of the files in the data folder.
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
            "Syncs that those writes took: one for all that wait at a time",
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
            "Reads of the Raft logs that memory could not answer",
            stats.log_reads_from_disk,
        ),
        (
            "warren_state_writes_total",
            "Writes to the state store: what is declared, and messages that have left the logs",
            stats.state_writes,
        ),
    ] {
        out.counter(name, help, value);
    }
    let Some(directory) = node.config().files.data_dir.clone() else {
        return;
    };
    // Folders that cannot be read now are told at the next scrape.
    let usage =
        run_blocking(move || DiskUsage::by_subdirectory(directory.as_ref()).unwrap_or_default())
            .await;
    let families: [Family<DiskUsage, u64>; 2] = [
        (
            "warren_data_files",
            "Files in the data folder's folders: raft-log has the segments of the Raft logs, and . stands for the state store",
            |usage| usage.files,
        ),
        ("warren_data_bytes", "Bytes of those files", |usage| {
            usage.bytes
        }),
    ];
    for (name, help, value_of) in families {
        out.family(name, "gauge", help);
        for (part, usage) in &usage {
            out.sample(name, &[("folder", part)], value_of(usage));
        }
    }
}

/// The number and size of files.
#[derive(Clone, Copy, Default)]
struct DiskUsage {
    files: u64,
    bytes: u64,
}

impl DiskUsage {
    /// The files in a folder (`.`) and in each folder within.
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

    /// Of a file; nothing if it is gone by now.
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
