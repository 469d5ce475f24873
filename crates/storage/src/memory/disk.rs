//! The state of a simulated disk: written data, synced data, and the writes that are waiting for a
//! sync.
//!
//! A log write updates `logs`, which reads see, and joins `waiting`. A sync covers all writes that
//! are waiting when it starts. When it ends, their changes are applied to `logs_synced` and their
//! callbacks run in call order. On a disk with limited bandwidth, a sync covers only the oldest
//! writes, and also takes the time to transfer them.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::logs::{Change, Logs};
use super::spaces::{Batch, Spaces};
use super::{ChunkFault, Completion, MemoryStorage};
use crate::{
    ChunkId, DamagedEntries, DiskSpace, StorageError, StorageStats, VolumeState, WriteCallback,
    reserve,
};

/// The interval at which a hung sync checks whether it may complete.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// With limited bandwidth, a sync covers the bytes of this time, but at least one write. A larger
/// write is transferred in steps of this length, so that it notices when the limit ends.
const TRANSFER_STEP_MS: u64 = 50;

/// A simulated disk. Clones share their contents.
#[derive(Clone, Default)]
pub struct Disk {
    pub(super) inner: Arc<Mutex<DiskState>>,
}

#[derive(Default)]
pub(super) struct DiskState {
    /// Incremented when a process ends. Handles from an earlier epoch are dead.
    pub(super) epoch: u64,
    pub(super) closed: bool,
    /// The logs as seen by reads.
    pub(super) logs: Logs,
    /// The logs that would survive a power loss.
    pub(super) logs_synced: Logs,
    /// Log writes that no sync has covered yet, in call order.
    pub(super) waiting: VecDeque<PendingWrite>,
    pub(super) state: Spaces,
    pub(super) state_synced: Spaces,
    pub(super) state_unsynced: VecDeque<Batch>,
    /// Chunks are durable as soon as they are written.
    pub(super) chunks: BTreeMap<ChunkId, Bytes>,
    pub(super) chunk_bytes: u64,
    /// The injected faults that make reads of a chunk fail.
    pub(super) chunk_faults: BTreeMap<ChunkId, Vec<ChunkFault>>,
    /// The notes about lost messages, by name.
    pub(super) evidence: BTreeMap<String, Bytes>,
    pub(super) stats: StorageStats,
    /// Set by the first failed write or sync of this process.
    pub(super) stopped: Option<StorageError>,
    /// The log entries that this process has failed to read.
    pub(super) damaged: DamagedEntries,

    pub(super) completion: Completion,
    pub(super) sync_delay: Duration,
    /// The bandwidth of the log, if it is limited.
    pub(super) bytes_per_ms: Option<NonZeroU64>,
    /// Whether a spawned sync is in flight.
    pub(super) syncing: bool,
    /// The number of upcoming syncs that will fail.
    pub(super) syncs_to_fail: u64,
    /// Whether spawned syncs do not complete for now.
    pub(super) hangs: bool,
    /// Whether reads that miss the cache fail.
    pub(super) fails_reads: bool,
    pub(super) capacity_bytes: Option<u64>,
    /// Whether the disk budget cannot see the capacity.
    pub(super) hides_capacity: bool,
    /// The size of the disk reserve, which is part of the capacity.
    pub(super) reserve_bytes: u64,
    pub(super) is_reserve_released: bool,
    /// The group whose next read returns no entries.
    pub(super) read_to_miss: Option<u64>,
}

/// A log write that is waiting for a sync.
pub(super) struct PendingWrite {
    /// `None` if the write changes nothing or was refused.
    pub(super) change: Option<Change>,
    /// The result to report unless the sync fails.
    pub(super) result: Result<(), StorageError>,
    pub(super) done: WriteCallback,
}

/// Callbacks and their results, to be run after the lock is released.
#[must_use]
pub(super) struct ReadyCallbacks(Vec<(WriteCallback, Result<(), StorageError>)>);

impl ReadyCallbacks {
    pub(super) fn run(self) -> usize {
        let count = self.0.len();
        self.0.into_iter().for_each(|(done, result)| done(result));
        count
    }
}

impl Disk {
    /// Creates an empty disk that syncs inline, has unlimited capacity and never fails.
    #[must_use]
    pub fn new() -> Disk {
        Disk::default()
    }

    /// Opens the disk for a new process, killing any process that still has it open. That process's
    /// writes are kept, as the operating system would keep them, but its callbacks are dropped. All
    /// data that the returned storage serves is durable.
    #[must_use]
    pub fn open(&self) -> MemoryStorage {
        let (epoch, dropped) = {
            let mut inner = self.inner.lock();
            let dropped = inner.kill_process();
            inner.closed = false;
            inner.logs.drop_torn_tails();
            inner.logs_synced = inner.logs.clone();
            inner.state_synced = inner.state.clone();
            (inner.epoch, dropped)
        };
        // Dropping a callback may wake a task, so do it outside the lock.
        drop(dropped);
        MemoryStorage::new(self.clone(), epoch)
    }

    /// Syncs all pending writes, runs their callbacks in order, and returns their number. For use
    /// with [`Completion::Queued`].
    pub fn pump(&self) -> usize {
        let completions = {
            let mut inner = self.inner.lock();
            let waiting = inner.waiting.len();
            inner.sync_log(waiting)
        };
        completions.run()
    }

    /// Returns the number of log writes that are waiting for a sync.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.inner.lock().waiting.len()
    }

    /// Schedules a sync on the simulator's clock, unless one is in flight or no write is pending.
    pub(super) fn spawn_sync(&self) {
        let (spawner, delay, job): (_, _, super::Job) = {
            let mut inner = self.inner.lock();
            let Completion::Spawned(spawner) = inner.completion.clone() else {
                return;
            };
            if inner.syncing || inner.waiting.is_empty() {
                return;
            }
            inner.syncing = true;
            let (disk, epoch, (count, bytes)) = (self.clone(), inner.epoch, inner.next_sync());
            (
                spawner,
                inner.sync_delay,
                Box::new(move || disk.transfer(epoch, count, bytes)),
            )
        };
        spawner(delay, job);
    }

    /// Ends a sync once its remaining `bytes` have been transferred.
    fn transfer(&self, epoch: u64, count: usize, bytes: u64) {
        let (rate, completion) = {
            let inner = self.inner.lock();
            (inner.bytes_per_ms, inner.completion.clone())
        };
        let (Some(rate), Completion::Spawned(spawner), 1..) = (rate, completion, bytes) else {
            return self.end_sync(epoch, count);
        };
        let step_ms = (bytes / rate).min(TRANSFER_STEP_MS);
        let left = match step_ms {
            TRANSFER_STEP_MS => bytes - step_ms * rate.get(),
            _ => 0,
        };
        let disk = self.clone();
        spawner(
            Duration::from_millis(step_ms),
            Box::new(move || disk.transfer(epoch, count, left)),
        );
    }

    fn end_sync(&self, epoch: u64, count: usize) {
        let completions = {
            let mut inner = self.inner.lock();
            if inner.epoch != epoch || !inner.syncing {
                return;
            }
            if let (true, Completion::Spawned(spawner)) = (inner.hangs, inner.completion.clone()) {
                drop(inner);
                let disk = self.clone();
                return spawner(
                    HANG_POLL_INTERVAL,
                    Box::new(move || disk.end_sync(epoch, count)),
                );
            }
            inner.syncing = false;
            inner.sync_log(count)
        };
        // Start the next sync first, so that it does not depend on the callbacks.
        self.spawn_sync();
        completions.run();
    }
}

impl DiskState {
    /// Returns the number of writes that the next sync covers, and the bytes that delay it.
    fn next_sync(&self) -> (usize, u64) {
        let Some(rate) = self.bytes_per_ms else {
            return (self.waiting.len(), 0);
        };
        let (mut count, mut total) = (0, 0);
        for write in &self.waiting {
            let bytes = write.change.as_ref().map_or(0, Change::bytes);
            if count > 0 && total + bytes > rate.get() * TRANSFER_STEP_MS {
                break;
            }
            (count, total) = (count + 1, total + bytes);
        }
        (count, total)
    }

    /// Ends the process that has the disk open and returns its writes that will never complete.
    pub(super) fn kill_process(&mut self) -> VecDeque<PendingWrite> {
        self.epoch += 1;
        self.closed = true;
        self.syncing = false;
        self.stopped = None;
        self.damaged = DamagedEntries::default();
        self.stats = StorageStats::default();
        self.state_unsynced.clear();
        std::mem::take(&mut self.waiting)
    }

    /// Checks that a write of `bytes` bytes may proceed. Fails if the engine has stopped, or if the
    /// disk is full, which stops the engine.
    pub(super) fn check_write(&mut self, bytes: u64) -> Result<(), StorageError> {
        match self.check_room(bytes) {
            Err(full @ StorageError::Full { .. }) => Err(self.stop(full)),
            checked => checked,
        }
    }

    /// Like [`Self::check_write`], but a full disk does not stop the engine.
    pub(super) fn check_room(&mut self, bytes: u64) -> Result<(), StorageError> {
        if let Some(cause) = &self.stopped {
            return Err(cause.to_stopped());
        }
        self.adjust_reserve(bytes);
        if self
            .capacity_bytes
            .is_some_and(|capacity| self.allocated_bytes() + bytes > capacity)
        {
            return Err(StorageError::Full { path: path() });
        }
        Ok(())
    }

    /// Fails if read errors are being injected.
    pub(super) fn check_read(&self) -> Result<(), StorageError> {
        if !self.fails_reads {
            return Ok(());
        }
        Err(StorageError::Io {
            path: path(),
            operation: "read",
            detail: "simulated read error".to_owned(),
            remedy: "check the disk, then restart the node",
        })
    }

    /// Records that a log entry could not be read.
    pub(super) fn mark_damaged(&mut self, group: u64, index: u64) {
        self.damaged.insert(group, index, self.logs.bounds(group));
    }

    /// Makes a log write visible to reads.
    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Repair { group, stored } => {
                for (index, _) in stored {
                    self.damaged.remove(*group, *index..index + 1);
                }
            }
            Change::Truncate { group, last_kept } => {
                let bounds = self.logs.bounds(*group);
                if bounds.last > bounds.purged_through.max(*last_kept) {
                    self.damaged.truncate(*group, *last_kept);
                }
            }
            Change::Purge { group, through } => {
                self.damaged.remove(*group, 0..through.saturating_add(1));
            }
            Change::Append { .. } | Change::Record { .. } => {}
        }
        self.logs.apply(change);
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.logs.bytes + self.state.bytes + self.chunk_bytes
    }

    /// Returns the used bytes plus the reserve, if it is held.
    fn allocated_bytes(&self) -> u64 {
        self.used_bytes() + self.reserve_bytes * u64::from(!self.is_reserve_released)
    }

    pub(super) fn free_bytes(&self) -> u64 {
        let capacity = self.capacity_bytes.unwrap_or(u64::MAX);
        capacity.saturating_sub(self.allocated_bytes())
    }

    /// Measures the disk for its budget. Returns `None` if it appears unlimited.
    pub(super) fn measure(&mut self) -> Option<VolumeState> {
        if self.capacity_bytes.is_none() || self.hides_capacity {
            return None;
        }
        self.adjust_reserve(0);
        let released = self.reserve_bytes * u64::from(self.is_reserve_released);
        Some(VolumeState {
            released_reserve: DiskSpace::bytes(released),
            held_reserve: DiskSpace::bytes(self.reserve_bytes - released),
            ..VolumeState::with_free_bytes(self.free_bytes())
        })
    }

    /// Releases or retakes the reserve, for a disk that is about to receive `incoming` bytes.
    pub(super) fn adjust_reserve(&mut self, incoming: u64) {
        let (free, is_held) = (
            self.free_bytes().saturating_sub(incoming),
            !self.is_reserve_released,
        );
        self.is_reserve_released = !reserve::should_hold(self.reserve_bytes, is_held, free);
    }

    /// Performs one sync that covers the first `count` pending log writes.
    pub(super) fn sync_log(&mut self, count: usize) -> ReadyCallbacks {
        let changes = self
            .waiting
            .iter()
            .take(count)
            .any(|waiting| waiting.change.is_some());
        let synced = if changes {
            self.sync("sync the log")
        } else {
            Ok(())
        };
        let count = count.min(self.waiting.len());
        let completions = self.waiting.drain(..count).map(|waiting| {
            self.stats.log_calls += 1;
            let Some(change) = waiting.change else {
                return (waiting.done, waiting.result);
            };
            if synced.is_ok() {
                self.logs_synced.apply(&change);
            }
            (waiting.done, synced.clone().and(waiting.result))
        });
        ReadyCallbacks(completions.collect())
    }

    pub(super) fn sync_state(&mut self) -> Result<(), StorageError> {
        self.sync("sync the state")?;
        for batch in std::mem::take(&mut self.state_unsynced) {
            self.state_synced.apply(&batch);
        }
        Ok(())
    }

    pub(super) fn sync(&mut self, operation: &'static str) -> Result<(), StorageError> {
        if let Some(cause) = &self.stopped {
            return Err(cause.to_stopped());
        }
        self.stats.log_syncs += u64::from(operation == "sync the log");
        if self.syncs_to_fail > 0 {
            self.syncs_to_fail -= 1;
            let detail = "simulated sync failure".to_owned();
            let remedy = "check the disk, then restart the node";
            return Err(self.stop(StorageError::Io {
                path: path(),
                operation,
                detail,
                remedy,
            }));
        }
        Ok(())
    }

    fn stop(&mut self, cause: StorageError) -> StorageError {
        self.stopped = Some(cause.clone());
        cause
    }
}

pub(super) fn path() -> std::path::PathBuf {
    "memory".into()
}
