//! The [`LogStore`] trait, through which the consensus layer stores the Raft logs of all groups on
//! a node.

use bytes::Bytes;

use crate::{LogDamage, StorageError};

/// The completion callback of a log write. It is called once, from any thread, when the write is
/// durable or has failed.
///
/// It must not block, because other callbacks run after it. It is dropped without being called only
/// if the (simulated) process dies.
pub type WriteCallback = Box<dyn FnOnce(Result<(), StorageError>) + Send>;

/// One entry of a Raft log. Indexes start at 1, so that 0 can mean "nothing yet" in [`LogBounds`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    /// The entry's index, 1 or more.
    pub index: u64,
    /// The entry's contents. The engine may keep them in its tail cache, so they should not pin a
    /// larger buffer.
    pub bytes: Bytes,
}

/// The range of indexes in a group's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogBounds {
    /// The last index that was purged, 0 if none was.
    pub purged_through: u64,
    /// The last stored index, or `purged_through` if the log is empty.
    pub last: u64,
}

impl LogBounds {
    /// Returns the first stored index, or the index that the first entry would have.
    #[must_use]
    pub fn first(self) -> u64 {
        self.purged_through + 1
    }

    /// The index that the next append must start with.
    #[must_use]
    pub fn next(self) -> u64 {
        self.last + 1
    }

    /// Returns whether the log has no entries.
    #[must_use]
    pub fn is_empty(self) -> bool {
        self.last == self.purged_through
    }
}

/// The entry at which a scrub of the logs continues. The default is the start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ScrubPosition {
    /// The Raft group.
    pub group: u64,
    /// The entry's index.
    pub index: u64,
}

/// The result of one step of a scrub.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Scrubbed {
    /// Where the next step starts, or `None` if no entry was left.
    pub next: Option<ScrubPosition>,
    /// The size of the entries that were verified.
    pub bytes: u64,
}

/// The Raft logs of all groups on one node. Group 0 is the metadata group, and the shards follow.
///
/// Writes return immediately and are immediately visible to reads. Their `done` callback runs once
/// they are durable. Within a group, writes take effect and complete in call order. Concurrent
/// writes share one sync, even across groups.
///
/// The write queue is unbounded, so callers must limit the writes that they have in flight.
pub trait LogStore: Send + Sync + 'static {
    /// Appends entries, whose indexes must be consecutive and continue the group's log. Otherwise
    /// nothing is written and `done` receives [`StorageError::OutOfOrder`].
    ///
    /// An empty append acts as a barrier: `done` runs after the callbacks of the group's earlier
    /// writes.
    fn append(&self, group: u64, entries: Vec<LogEntry>, done: WriteCallback);

    /// Removes all entries with an index above `last_kept`. If `last_kept` is in the purged range,
    /// all remaining entries are removed.
    fn truncate_after(&self, group: u64, last_kept: u64, done: WriteCallback);

    /// Removes all entries up to and including index `through`, and persists that index.
    ///
    /// `through` may be beyond the last entry, as after installing a snapshot; the log then
    /// continues from there. Purging up to an already purged index has no effect.
    fn purge(&self, group: u64, through: u64, done: WriteCallback);

    /// Reads the entries with `from <= index < until`, in order and without gaps.
    ///
    /// Returns as many as fit into `bytes_max`, but at least one if any exists. The range is
    /// clipped to the entries that are stored. An append is visible as soon as `append` has
    /// returned, before it is durable.
    ///
    /// The call fails if one of those entries is unreadable, and [`Self::damage`] then lists it.
    fn read(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>, StorageError>;

    /// Like [`Self::read`], but never blocks: returns `None` if the entries are not in memory.
    fn read_cached(
        &self,
        group: u64,
        from: u64,
        until: u64,
        bytes_max: usize,
    ) -> Option<Result<Vec<LogEntry>, StorageError>>;

    /// Returns the entries that have failed a read, a copy or a scrub since the engine was opened,
    /// and that are still in the log unrepaired. Never blocks on the disk.
    fn damage(&self) -> Vec<LogDamage>;

    /// Atomically writes `entries` in place of the damaged ones with their indexes. The caller
    /// ensures that they are the right entries, as of the time at which `damage` was listed.
    ///
    /// An entry that is no longer damaged is skipped. All are skipped if the log has been truncated
    /// since that time. The entries are readable once `done` has received `Ok`.
    fn repair(&self, damage: &LogDamage, entries: Vec<LogEntry>, done: WriteCallback);

    /// Verifies about `bytes_max` bytes of one group's entries on the disk, even if they are cached.
    /// Damaged entries do not fail the call, but appear in [`Self::damage`].
    fn scrub(&self, from: ScrubPosition, bytes_max: usize) -> Result<Scrubbed, StorageError>;

    /// Returns the bounds of the group's log, including the effect of all writes that have
    /// returned. An unknown group has an empty log.
    fn bounds(&self, group: u64) -> Result<LogBounds, StorageError>;

    /// Returns the total size of the group's stored entries. Recent writes may not be counted yet.
    fn entry_bytes(&self, group: u64) -> u64;

    /// Replaces a small named record of the group (vote, membership, last purged log id). The write
    /// is durable and ordered with the group's other writes.
    fn put_record(&self, group: u64, name: &'static str, value: Bytes, done: WriteCallback);

    /// Returns a named record's latest value, which is visible as soon as `put_record` has
    /// returned.
    fn get_record(&self, group: u64, name: &'static str) -> Result<Option<Bytes>, StorageError>;
}
