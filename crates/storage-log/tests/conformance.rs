//! Runs the conformance suite on the file-based log. The in-memory engine supplies the state store.

#![allow(clippy::unwrap_used)]

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tempfile::TempDir;
use warren_storage::conformance::{Harness, copy_in_use, corrupt_record_in};
use warren_storage::memory::{Disk, MemoryStorage};
use warren_storage::record::Address;
use warren_storage::{DiskBudget, LogStore, StateStore, Storage, StorageError, StorageStats};
use warren_storage_log::{LogFiles, LogSettings};

struct Files {
    parent: TempDir,
    /// The directory in use. Each simulated kill replaces it with a copy.
    dir: Mutex<PathBuf>,
    copies: AtomicUsize,
    settings: LogSettings,
    state: Disk,
}

struct WithState {
    log: LogFiles,
    state: MemoryStorage,
}

impl Storage for WithState {
    fn log(&self) -> Arc<dyn LogStore> {
        self.log.log()
    }

    fn state(&self) -> Arc<dyn StateStore> {
        self.state.state()
    }

    fn stats(&self) -> StorageStats {
        self.log.stats()
    }

    fn budget(&self) -> &DiskBudget {
        self.state.budget()
    }

    fn close(&self) -> Result<(), StorageError> {
        self.log.close().and(self.state.close())
    }
}

impl Files {
    fn new(settings: LogSettings) -> Files {
        let parent = TempDir::new().unwrap();
        Files {
            dir: Mutex::new(parent.path().join("0")),
            parent,
            copies: AtomicUsize::new(0),
            settings,
            state: Disk::new(),
        }
    }
}

impl Harness for Files {
    fn open(&self) -> Arc<dyn Storage> {
        Arc::new(WithState {
            log: LogFiles::open(&self.dir.lock(), &self.settings).unwrap(),
            state: self.state.open(),
        })
    }

    /// Simulates a killed process by copying the directory while it is in use.
    fn interrupt(&self, storage: Arc<dyn Storage>) -> Arc<dyn Storage> {
        let copies = self.copies.fetch_add(1, Ordering::Relaxed) + 1;
        let copy = self.parent.path().join(copies.to_string());
        copy_in_use(&self.dir.lock(), &copy, rank);
        drop(storage);
        std::fs::remove_dir_all(&*self.dir.lock()).unwrap();
        *self.dir.lock() = copy;
        self.open()
    }

    fn corrupt_entry(&self, group: u64, index: u64, at: usize) {
        corrupt_record_in(&self.dir.lock(), Address::Entry { group, index }, at);
    }

    fn corrupt_record(&self, group: u64, name: &'static str, at: usize) {
        corrupt_record_in(&self.dir.lock(), Address::Record { group, name }, at);
    }
}

/// Copies the sync watermark first, then the segment indexes, so that neither refers to frames that
/// the copied segments lack.
fn rank(name: &str) -> u32 {
    match name {
        "synced-mark" => 0,
        _ if name.ends_with(".index") => 1,
        _ => 2,
    }
}

mod cached {
    warren_storage::conformance_tests!(super::Files::new(super::LogSettings {
        segment_bytes: 1 << 20,
        ..Default::default()
    }));
}

/// Without a tail cache, reads go to the disk as soon as the entries are synced.
mod uncached {
    warren_storage::conformance_tests!(super::Files::new(super::LogSettings {
        tail_cache_bytes: 0,
        segment_bytes: 1 << 20,
        ..Default::default()
    }));
}

/// Many segments, most of them sealed, emptied, reused or removed while the suite runs.
mod tiny_segments {
    warren_storage::conformance_tests!(super::Files::new(super::LogSettings {
        tail_cache_bytes: 0,
        segment_bytes: 4096,
        open_segments: 2,
        ..Default::default()
    }));
}
