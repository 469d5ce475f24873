//! Opens and closes the engine, and implements `Storage` by combining the RocksDB database with the
//! file-based log.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::RwLock;
use warren_storage::{LogStore, StateStore, Storage, StorageError, StorageStats};
use warren_storage_log::LogFiles;

use crate::RocksSettings;
use crate::database::Database;

/// The subdirectory of the storage directory that holds the Raft logs.
const LOG_DIR: &str = "raft-log";

/// A node's storage in one directory. Dropping this value closes it, so keep it while its logs and
/// state are in use.
pub struct RocksStorage {
    shared: Arc<SharedEngine>,
}

/// The state that callers and scans share.
pub(crate) struct SharedEngine {
    /// None once closed.
    database: RwLock<Option<Arc<Database>>>,
    pub(crate) log: LogFiles,
    pub(crate) state_writes: AtomicU64,
}

impl RocksStorage {
    /// Opens the directory, creating it if necessary. Only one process can have it open.
    pub fn open(path: &Path, settings: &RocksSettings) -> Result<RocksStorage, StorageError> {
        let database = Database::open(path, settings)?;
        let log = LogFiles::open(&path.join(LOG_DIR), &settings.log)?;
        Ok(RocksStorage {
            shared: Arc::new(SharedEngine {
                database: RwLock::new(Some(Arc::new(database))),
                log,
                state_writes: AtomicU64::new(0),
            }),
        })
    }
}

impl SharedEngine {
    pub(crate) fn database(&self) -> Result<Arc<Database>, StorageError> {
        self.database.read().clone().ok_or(StorageError::Closed)
    }

    /// Returns the database, or an error if a write to the log or the state has failed.
    pub(crate) fn writable(&self) -> Result<Arc<Database>, StorageError> {
        let database = self.database()?;
        match self.log.stopped() {
            Some(cause) => Err(cause.to_stopped()),
            None => Ok(database),
        }
    }
}

impl Storage for RocksStorage {
    fn log(&self) -> Arc<dyn LogStore> {
        self.shared.log.log()
    }

    fn state(&self) -> Arc<dyn StateStore> {
        self.shared.clone()
    }

    fn stats(&self) -> StorageStats {
        StorageStats {
            state_writes: self.shared.state_writes.load(Ordering::Relaxed),
            ..self.shared.log.stats()
        }
    }

    fn failure(&self) -> Option<StorageError> {
        self.shared.log.stopped()
    }

    fn corruption(&self) -> Option<StorageError> {
        let state_corruption = || self.shared.database.read().as_ref()?.corruption();
        self.shared.log.corruption().or_else(state_corruption)
    }

    fn close(&self) -> Result<(), StorageError> {
        let log = self.shared.log.close();
        let Some(database) = self.shared.database.write().take() else {
            return Ok(());
        };
        log.and_then(|()| database.sync("sync the state before closing"))
    }
}

impl Drop for RocksStorage {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "failed to close the storage cleanly");
        }
    }
}
