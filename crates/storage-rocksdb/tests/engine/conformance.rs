//! Runs the conformance suite on the RocksDB engine.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tempfile::TempDir;
use warren_storage::Storage;
use warren_storage::conformance::{Harness, copy_in_use, corrupt_record_in};
use warren_storage::record::Address;
use warren_storage_rocksdb::{RocksSettings, RocksStorage};

struct Rocks {
    parent: TempDir,
    /// The directory in use. Each simulated kill replaces it with a copy.
    dir: Mutex<PathBuf>,
    copies: AtomicUsize,
    settings: RocksSettings,
}

impl Rocks {
    fn new(tail_cache_bytes: usize) -> Rocks {
        let parent = TempDir::new().unwrap();
        let dir = Mutex::new(parent.path().join("0"));
        let log = warren_storage_log::LogSettings {
            tail_cache_bytes,
            segment_bytes: 1 << 20,
            ..Default::default()
        };
        let settings = RocksSettings {
            log,
            ..RocksSettings::default()
        };
        Rocks {
            parent,
            dir,
            copies: AtomicUsize::new(0),
            settings,
        }
    }
}

impl Harness for Rocks {
    fn open(&self) -> Arc<dyn Storage> {
        Arc::new(RocksStorage::open(&self.dir.lock(), &self.settings).unwrap())
    }

    /// Simulates a killed process by copying the directory while it is in use.
    fn interrupt(&self, storage: Arc<dyn Storage>) -> Arc<dyn Storage> {
        let copies = self.copies.fetch_add(1, Ordering::Relaxed) + 1;
        let copy = self.parent.path().join(copies.to_string());
        copy_in_use(&self.dir.lock(), &copy, rank);
        drop(storage);
        *self.dir.lock() = copy;
        self.open()
    }

    fn corrupt_entry(&self, group: u64, index: u64, at: usize) {
        let dir = self.dir.lock().join("raft-log");
        corrupt_record_in(&dir, Address::Entry { group, index }, at);
    }

    fn corrupt_record(&self, group: u64, name: &'static str, at: usize) {
        let dir = self.dir.lock().join("raft-log");
        corrupt_record_in(&dir, Address::Record { group, name }, at);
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
    warren_storage::conformance_tests!(super::Rocks::new(1 << 20));
}

/// Without a tail cache, reads go to the disk as soon as the entries are synced.
mod uncached {
    warren_storage::conformance_tests!(super::Rocks::new(0));
}
