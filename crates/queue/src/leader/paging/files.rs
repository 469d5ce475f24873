//! [`FileTable`]: a leader's page files, and how much of each is still used.
//!
//! Several queues can have records in one file, so no queue can tell when it is unused or mostly garbage.
//! Each reports what it has released. A record is live once for each of its queues, as a rewrite stores it.
//!
//! Cost: O(log files) for each report.

use crate::queue::{PageFile, ReleasedPages, WrittenFile};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use warren_model::QueueId;

#[derive(Debug, Default)]
pub(super) struct FileTable {
    files: BTreeMap<u64, FileUse>,
    /// The files that are more than half garbage, by their live share.
    sparse: BTreeSet<(u64, u64)>,
    unused: Vec<PageFile>,
    /// The sums over the files.
    written_bytes: u64,
    garbage_bytes: u64,
    /// The sizes of the files by their owners. Has no zero values.
    vhost_bytes: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug)]
pub(super) struct FileUse {
    file: PageFile,
    /// The virtual host of the queue that caused the write.
    pub(super) vhost: Arc<str>,
    /// The queues that have had records in the file, with their positions.
    pub(super) queues: Box<[(QueueId, Range<u64>)]>,
    blocks: usize,
    written_bytes: u64,
    pub(super) live_bytes: u64,
    may_rewrite: bool,
}

impl FileUse {
    /// Returns the bytes that a rewrite would free.
    fn garbage_bytes(&self) -> u64 {
        self.written_bytes.saturating_sub(self.live_bytes) * u64::from(self.may_rewrite)
    }

    fn sparse_key(&self) -> Option<(u64, u64)> {
        let key = || (self.live_bytes * 64 / self.written_bytes, self.file.number);
        (self.garbage_bytes() > self.live_bytes).then(key)
    }
}

impl FileTable {
    /// Adds a file, all of which is live.
    pub(super) fn add(&mut self, written: &WrittenFile, vhost: Arc<str>) {
        if written.parts.is_empty() {
            return self.unused.push(written.file);
        }
        let parts = || written.parts.iter();
        *self.vhost_bytes.entry(vhost.clone()).or_default() += written.file.bytes;
        self.written_bytes += written.used_bytes;
        let usage = FileUse {
            file: written.file,
            vhost,
            queues: parts().map(|part| (part.queue, part.positions())).collect(),
            blocks: parts().map(|part| part.as_released().blocks).sum(),
            written_bytes: written.used_bytes,
            live_bytes: parts().map(|part| part.as_released().bytes).sum(),
            may_rewrite: true,
        };
        debug_assert_eq!(usage.garbage_bytes(), 0);
        self.files.insert(written.file.number, usage);
    }

    /// Records that a queue no longer uses a part of a file.
    pub(super) fn release(&mut self, released: ReleasedPages) {
        self.update(released.file, |usage| {
            usage.live_bytes -= released.bytes;
            usage.blocks -= released.blocks;
        });
    }

    /// Excludes a file from further rewrites.
    pub(super) fn keep(&mut self, number: u64) {
        self.update(number, |usage| usage.may_rewrite = false);
    }

    fn update(&mut self, number: u64, change: impl FnOnce(&mut FileUse)) {
        let Some(usage) = self.files.get_mut(&number) else {
            return;
        };
        self.garbage_bytes -= usage.garbage_bytes();
        if let Some(key) = usage.sparse_key() {
            self.sparse.remove(&key);
        }
        change(usage);
        if usage.blocks > 0 {
            self.garbage_bytes += usage.garbage_bytes();
            return self.sparse.extend(usage.sparse_key());
        }
        debug_assert_eq!(usage.live_bytes, 0);
        self.written_bytes -= usage.written_bytes;
        self.unused.push(usage.file);
        if let Some(bytes) = self.vhost_bytes.get_mut(&usage.vhost) {
            *bytes -= usage.file.bytes;
            if *bytes == 0 {
                self.vhost_bytes.remove(&usage.vhost);
            }
        }
        self.files.remove(&number);
    }

    /// Returns the file with the largest share of garbage, if more than half of all files is garbage,
    /// beyond `tolerated_bytes`.
    pub(super) fn sparsest(&self, tolerated_bytes: u64) -> Option<(u64, &FileUse)> {
        let is_due = 2 * self.garbage_bytes > self.written_bytes + tolerated_bytes;
        let &(_, number) = self.sparse.first().filter(|_| is_due)?;
        Some((number, &self.files[&number]))
    }

    pub(super) fn take_unused(&mut self) -> Vec<PageFile> {
        std::mem::take(&mut self.unused)
    }

    pub(super) fn vhost_bytes(&self) -> impl Iterator<Item = (&Arc<str>, u64)> {
        self.vhost_bytes
            .iter()
            .map(|(vhost, bytes)| (vhost, *bytes))
    }
}
