//! The commands for the data directory of a stopped node: `warren force-new-cluster` and
//! `warren export`.

pub(crate) mod export;
pub(crate) mod force;
mod report;

use crate::config::ConfigFile;
use crate::data_dir::name_file;
use crate::open_files;
use crate::setup::reserve_bytes;
use anyhow::{Context as _, bail};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use warren_node::{StoredCluster, Survivor};
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

/// Reads the configured node's data directory and those of `others`. Each stays locked until the
/// result is dropped.
fn read_cluster(file: &ConfigFile, others: &[PathBuf]) -> anyhow::Result<StoredCluster> {
    open_files::raise_limit();
    let own = Survivor {
        name: file.node.name.clone(),
        storage: open(&file.node.data_dir, reserve_bytes(file))?,
    };
    let others = others.iter().map(|dir| {
        Ok(Survivor {
            name: name_file::read(dir).unwrap_or_else(|| dir.display().to_string()),
            storage: open(dir, 0)?,
        })
    });
    let others = others.collect::<anyhow::Result<_>>()?;
    Ok(StoredCluster::read(own, others)?)
}

fn open(dir: &Path, reserve_bytes: u64) -> anyhow::Result<Arc<RocksStorage>> {
    // Opening would create an empty storage.
    let Ok(storage_file) = dir.join(name_file::STORAGE_FILE).metadata() else {
        bail!(
            "{} is not the data directory of a node, or this user may not read it; check --config and --data-dir",
            dir.display()
        );
    };
    if storage_file.uid() != rustix::process::geteuid().as_raw() {
        bail!(
            "the data in {} belongs to user {}; run this command as that user, because opening the data creates files that the node must be able to use",
            dir.display(),
            storage_file.uid()
        );
    }
    let settings = RocksSettings {
        reserve_bytes,
        ..RocksSettings::default()
    };
    let storage = RocksStorage::open(dir, &settings)
        .with_context(|| format!("failed to open {}; its node must be stopped", dir.display()))?;
    Ok(Arc::new(storage))
}
