//! Opens and closes the engine, and implements `Storage` by combining the RocksDB database with the
//! file-based log.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use warren_storage::{
    DiskBudget, LogStore, Purpose, Reservation, StateStore, Storage, StorageError, StorageStats,
    is_out_of_space,
};
use warren_storage_log::LogFiles;

use crate::RocksSettings;
use crate::chunks;
use crate::compaction::CompactionGate;
use crate::database::Database;
use crate::error::io_error;
use crate::garbage::Garbage;
use crate::reclaim::Reclaimer;
use crate::reserve::Reserve;
use crate::throttle::WriteThrottle;

/// The subdirectory of the storage directory that holds the Raft logs.
const LOG_DIR: &str = "raft-log";
/// A file that RocksDB writes only while it opens the database.
const IDENTITY_FILE: &str = "IDENTITY";

/// A node's storage in one directory. Dropping this value closes it, so keep it while its logs and
/// state are in use.
pub struct RocksStorage {
    shared: Arc<SharedEngine>,
    reclaimer: Mutex<Option<Reclaimer>>,
}

/// The state that callers and scans share.
pub(crate) struct SharedEngine {
    /// None once closed.
    database: RwLock<Option<Arc<Database>>>,
    pub(crate) log: LogFiles,
    pub(crate) state_writes: AtomicU64,
    pub(crate) path: PathBuf,
    identity: File,
    pub(crate) reserve: Arc<Reserve>,
    pub(crate) budget: DiskBudget,
    /// The space for flushing the write buffers.
    pub(crate) unflushed: Mutex<Reservation>,
    pub(crate) garbage: Mutex<Garbage>,
    pub(crate) throttle: WriteThrottle,
}

impl RocksStorage {
    /// Opens the directory, creating it if necessary. Only one process can have it open.
    pub fn open(path: &Path, settings: &RocksSettings) -> Result<RocksStorage, StorageError> {
        create_dir(path)?;
        let reserve = Arc::new(Reserve::open(path, settings.reserve_bytes));
        let (measured, released) = (reserve.clone(), reserve.clone());
        let budget = DiskBudget::with_full_handler(
            move || measured.measure(),
            move || released.handle_full(),
        );
        let open_files = || {
            let database = Database::open(path, settings)?;
            let log =
                LogFiles::open_with_budget(&path.join(LOG_DIR), &settings.log, budget.clone())?;
            Ok((database, log))
        };
        let (database, log) = match open_files() {
            Err(StorageError::Full { .. }) => {
                budget.report_full();
                open_files()?
            }
            opened => opened?,
        };
        chunks::remove_page_files(path);
        reserve.restore(&budget);
        let garbage = Garbage::at_start(&database)?;
        let gate = CompactionGate::new(budget.clone(), settings, !database.started_paused);
        let shared = Arc::new(SharedEngine {
            database: RwLock::new(Some(Arc::new(database))),
            log,
            state_writes: AtomicU64::new(0),
            path: path.to_owned(),
            identity: File::open(path.join(IDENTITY_FILE))
                .map_err(|error| io_error(path, "open the database's identity", &error))?,
            reserve,
            unflushed: Mutex::new(budget.empty_reservation(Purpose::Essential)),
            budget,
            garbage: Mutex::new(garbage),
            throttle: WriteThrottle::default(),
        });
        let reclaimer = Reclaimer::start(shared.clone(), gate, settings.reclaim_interval)
            .map_err(|error| io_error(path, "start a thread", &error))?;
        Ok(RocksStorage {
            shared,
            reclaimer: Mutex::new(Some(reclaimer)),
        })
    }

    /// Reads a named record of a log without opening the storage, which a node may be using.
    #[must_use]
    pub fn peek_record(path: &Path, group: u64, name: &str) -> Option<bytes::Bytes> {
        warren_storage_log::peek_record(&path.join(LOG_DIR), group, name)
    }

    /// Fails if the directory has been deleted, emptied, moved or replaced since it was opened.
    pub fn check_in_place(&self) -> Result<(), StorageError> {
        self.shared.check_in_place()
    }
}

fn create_dir(path: &Path) -> Result<(), StorageError> {
    std::fs::create_dir_all(path).map_err(|error| {
        let path = path.to_owned();
        if is_out_of_space(&error) {
            return StorageError::Full { path };
        }
        StorageError::Io {
            path,
            operation: "create the data directory",
            detail: error.to_string(),
            remedy: "check that the parent directory exists and is writable",
        }
    })
}

impl SharedEngine {
    pub(crate) fn check_in_place(&self) -> Result<(), StorageError> {
        warren_storage_log::check_in_place(&self.path.join(IDENTITY_FILE), &self.identity)
    }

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

    fn budget(&self) -> &DiskBudget {
        &self.shared.budget
    }

    fn close(&self) -> Result<(), StorageError> {
        let log = self.shared.log.close();
        let Some(database) = self.shared.database.write().take() else {
            return Ok(());
        };
        chunks::remove_page_files(&self.shared.path);
        let synced = log.and_then(|()| database.sync("sync the state before closing"));
        database.raw().cancel_all_background_work(false);
        if let Some(reclaimer) = self.reclaimer.lock().take() {
            reclaimer.stop();
        }
        if synced.is_ok() {
            database.mark_manifest();
        }
        synced
    }
}

impl Drop for RocksStorage {
    fn drop(&mut self) {
        if let Err(error) = self.close() {
            tracing::error!(%error, "failed to close the storage cleanly");
        }
    }
}
