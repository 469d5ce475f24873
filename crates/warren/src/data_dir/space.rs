//! Starting on a full disk. A node that cannot open its storage for lack of bytes, inodes or quota
//! waits for space instead of exiting.

use crate::config::ConfigFile;
use crate::setup::reserve_bytes;
use std::time::Duration;
use warren_storage::{DiskSpace, StorageError};
use warren_storage_rocksdb::{RocksSettings, RocksStorage, measure_volume};

/// The free bytes that a restart after a storage failure needs. They are enough to open the storage.
const RESTART_FREE_BYTES: u64 = 32 << 20;
/// The interval between attempts. Only an attempt reveals whether a quota has been raised.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Opens the storage, and keeps trying while the disk is full. Returns `None` if `stop` reports a
/// signal meanwhile.
pub(crate) async fn open_storage(
    file: &ConfigFile,
    settings: &RocksSettings,
    stop: impl Future<Output = &'static str>,
) -> Option<Result<RocksStorage, StorageError>> {
    let open = || RocksStorage::open(&file.node.data_dir, settings);
    let mut opened = open();
    if let Err(failure @ StorageError::Full { .. }) = &opened {
        log_waiting(failure);
    }
    let mut stop = std::pin::pin!(stop);
    while matches!(opened, Err(StorageError::Full { .. })) {
        tokio::select! {
            () = wait_for_space(file) => opened = open(),
            signal = &mut stop => {
                tracing::info!(signal, "stopping");
                return None;
            }
        }
    }
    Some(opened)
}

pub(crate) fn log_waiting(failure: &StorageError) {
    tracing::error!(%failure, "failed to start on a full disk; will start once enough disk space is free");
}

/// Waits for at least one retry interval, and until the storage can probably be opened.
pub(crate) async fn wait_for_space(file: &ConfigFile) {
    loop {
        tokio::time::sleep(RETRY_INTERVAL).await;
        if is_enough_to_start(file) {
            return;
        }
    }
}

/// Returns whether the file system reports enough free space to open the storage.
pub(crate) fn is_enough_to_start(file: &ConfigFile) -> bool {
    // The released reserve must suffice. The disk alarm then keeps publishers from using it up.
    let bytes = match reserve_bytes(file) {
        0 => RESTART_FREE_BYTES,
        reserve => RESTART_FREE_BYTES.min(reserve / 2),
    };
    measure_volume(&file.node.data_dir).is_none_or(|volume| {
        let files = volume.essential_files();
        volume.free.covers(DiskSpace { bytes, files })
    })
}
