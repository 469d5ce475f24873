//! A node's storage that notices when promises are written: entries and votes of whatever group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use warren_storage::{
    Done, LogBounds, LogEntry, LogStore, StateStore, Storage, StorageError, StorageStats,
};

/// Changes since the last look that call for writing editions down.
#[derive(Default)]
pub(super) struct Written {
    /// Promises of this node.
    promises: AtomicBool,
    /// Another node's edition.
    word: AtomicBool,
    notify: Notify,
}

impl Written {
    fn note(&self) {
        // Written all the time, and looked at twice a second.
        if !self.promises.load(Ordering::Relaxed) && !self.promises.swap(true, Ordering::AcqRel) {
            self.notify.notify_one();
        }
    }

    /// Another node has told a later edition.
    pub(super) fn heard(&self) {
        self.word.store(true, Ordering::Release);
        self.notify.notify_one();
    }

    /// Waits until there is something since the last call has returned. Whether it is promises.
    pub(super) async fn wait(&self) -> bool {
        loop {
            let promises = self.promises.swap(false, Ordering::AcqRel);
            if self.word.swap(false, Ordering::AcqRel) || promises {
                return promises;
            }
            self.notify.notified().await;
        }
    }
}

/// The storage, as all groups use it.
pub(super) struct Watched {
    inner: Arc<dyn Storage>,
    log: Arc<WatchedLog>,
}

impl Watched {
    pub(super) fn new(inner: Arc<dyn Storage>, written: Arc<Written>) -> Self {
        let log = Arc::new(WatchedLog {
            inner: inner.log(),
            written,
        });
        Self { inner, log }
    }
}

impl Storage for Watched {
    fn log(&self) -> Arc<dyn LogStore> {
        Arc::clone(&self.log) as Arc<dyn LogStore>
    }

    fn state(&self) -> Arc<dyn StateStore> {
        self.inner.state()
    }

    fn stats(&self) -> StorageStats {
        self.inner.stats()
    }

    fn failure(&self) -> Option<StorageError> {
        self.inner.failure()
    }

    fn damage(&self) -> Option<StorageError> {
        self.inner.damage()
    }

    fn close(&self) -> Result<(), StorageError> {
        self.inner.close()
    }
}

struct WatchedLog {
    inner: Arc<dyn LogStore>,
    written: Arc<Written>,
}

impl LogStore for WatchedLog {
    fn append(&self, group: u64, entries: Vec<LogEntry>, done: Done) {
        self.inner.append(group, entries, done);
        self.written.note();
    }

    fn truncate_after(&self, group: u64, last_kept: u64, done: Done) {
        self.inner.truncate_after(group, last_kept, done);
        self.written.note();
    }

    fn purge(&self, group: u64, through: u64, done: Done) {
        self.inner.purge(group, through, done);
    }

    fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.inner.read(group, from, until, bytes_max)
    }

    fn bounds(&self, group: u64) -> Result<LogBounds, StorageError> {
        self.inner.bounds(group)
    }

    fn put_record(&self, group: u64, name: &'static str, value: Bytes, done: Done) {
        self.inner.put_record(group, name, value, done);
        self.written.note();
    }

    fn get_record(&self, group: u64, name: &'static str) -> Result<Option<Bytes>, StorageError> {
        self.inner.get_record(group, name)
    }
}
