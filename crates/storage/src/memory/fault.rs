//! Fault injection for a simulated disk: power loss, syncs that fail or hang, a full or slow
//! disk, flipped bits, lost records, and reads that fail or return nothing.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::disk::DiskState;
use super::logs::Change;
use super::{Completion, Disk};
use crate::record::{self, Address};
use crate::{ScrubPosition, Space, Write};

/// Offset of the checksum in a stored record, after the version and the length.
const CHECKSUM_AT: usize = 5;

/// A bit flip that was injected into a log entry.
#[derive(Debug, Clone)]
pub struct InjectedCorruption {
    group: u64,
    index: u64,
    at: usize,
    mask: u8,
    /// The stored record after the flip.
    stored: Bytes,
}

impl Disk {
    /// Sets when log writes become durable. Call it before opening the disk, or while no write is
    /// pending.
    pub fn set_completion(&self, completion: Completion) {
        self.inner.lock().completion = completion;
    }

    /// Sets the duration of future syncs, for [`Completion::Spawned`].
    pub fn set_sync_delay(&self, delay: Duration) {
        self.inner.lock().sync_delay = delay;
    }

    /// Limits the bandwidth of the log, for [`Completion::Spawned`]. `None` means unlimited.
    pub fn set_bandwidth(&self, bytes_per_ms: Option<NonZeroU64>) {
        self.inner.lock().bytes_per_ms = bytes_per_ms;
    }

    /// Makes the next `count` syncs fail. The first failure stops the engine until the disk is
    /// reopened.
    pub fn fail_syncs(&self, count: u64) {
        self.inner.lock().syncs_to_fail = count;
    }

    /// Makes syncs of the log wait until this is called with `false`, for [`Completion::Spawned`].
    pub fn hang_syncs(&self, hangs: bool) {
        self.inner.lock().hangs = hangs;
    }

    /// Sets whether reads of chunks and of uncached log entries fail.
    pub fn fail_reads(&self, fails: bool) {
        self.inner.lock().fails_reads = fails;
    }

    /// Returns an intact log entry. Unlike a read, this is invisible to the process and to faults.
    #[must_use]
    pub fn peek_entry(&self, group: u64, index: u64) -> Option<Bytes> {
        let stored = self.inner.lock().logs.entry(group, index)?.clone();
        record::decode(Address::Entry { group, index }, stored).ok()
    }

    /// Returns the group, index and stored size of each durable log entry.
    #[must_use]
    pub fn durable_entries(&self) -> Vec<(u64, u64, usize)> {
        self.inner.lock().logs_synced.entry_sizes()
    }

    /// Returns the group and index of each durable log entry that fails its checksum, whether or
    /// not the process has noticed.
    #[must_use]
    pub fn damaged_entries(&self) -> Vec<(u64, u64)> {
        let inner = self.inner.lock();
        let entries = inner.logs_synced.entries_from(ScrubPosition::default());
        let damaged = entries.filter(|&(group, index, stored)| {
            record::decode(Address::Entry { group, index }, stored.clone()).is_err()
        });
        damaged.map(|(group, index, _)| (group, index)).collect()
    }

    /// Like [`Disk::peek_entry`], for a group's named record.
    #[must_use]
    pub fn peek_record(&self, group: u64, name: &str) -> Option<Bytes> {
        self.inner.lock().logs.record(group, name).ok()?
    }

    /// Makes the next read of this group's log succeed with no entries. `None` cancels the fault.
    pub fn miss_read(&self, group: Option<u64>) {
        self.inner.lock().read_to_miss = group;
    }

    /// Sets the disk's capacity in bytes; `None` means unlimited. A write that exceeds it stops the
    /// engine until the disk is reopened.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.inner.lock().capacity_bytes = bytes;
    }

    /// Sets whether the capacity is hidden from the disk budget, like a quota that the file system
    /// does not report. A full disk then goes unnoticed until a write fails.
    pub fn hide_capacity(&self, is_hidden: bool) {
        self.inner.lock().hides_capacity = is_hidden;
    }

    /// Keeps `bytes` of the capacity as the [disk reserve](crate::reserve).
    pub fn set_reserve(&self, bytes: u64) {
        let mut inner = self.inner.lock();
        (inner.reserve_bytes, inner.is_reserve_released) = (bytes, false);
    }

    /// Returns the capacity that is neither used nor held in reserve.
    #[must_use]
    pub fn free_bytes(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.adjust_reserve(0);
        inner.free_bytes()
    }

    /// Returns the total size of all records, keys, values and chunks in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.inner.lock().used_bytes()
    }

    /// Returns the total size of the [page files](crate::ChunkId::page_file) in bytes.
    #[must_use]
    pub fn page_file_bytes(&self) -> u64 {
        let inner = self.inner.lock();
        let files = inner.chunks.iter().filter(|(id, _)| id.is_page_file());
        files.map(|(_, contents)| contents.len() as u64).sum()
    }

    /// Simulates a power loss, which kills the process.
    ///
    /// A random prefix of the unsynced writes survives, and its last write may be torn. No unsynced
    /// write survives if a write or sync has failed earlier. `draw(n)` must return a number below
    /// `n`. The result depends only on those numbers.
    pub fn crash(&self, draw: &mut impl FnMut(u64) -> u64) {
        self.lose_power(|inner| {
            if inner.stopped.is_some() {
                // Keep nothing after a failed write: the data that the failed sync dropped would
                // leave a gap in the log.
                return;
            }
            let log_kept = draw_up_to(draw, inner.waiting.len());
            let changes = inner
                .waiting
                .iter()
                .filter_map(|waiting| waiting.change.as_ref());
            let changes: Vec<Change> = changes.cloned().collect();
            let log_kept = log_kept.min(changes.len());
            changes[..log_kept]
                .iter()
                .for_each(|change| inner.logs_synced.apply(change));
            if let Some(torn) = changes.get(log_kept).and_then(|change| tear(change, draw)) {
                inner.logs_synced.apply(&torn);
            }
            let state_kept = draw_up_to(draw, inner.state_unsynced.len());
            for batch in inner.state_unsynced.iter().take(state_kept) {
                inner.state_synced.apply(batch);
            }
        });
    }

    /// Simulates a power loss that discards all unsynced writes.
    pub fn power_off(&self) {
        self.lose_power(|_| {});
    }

    /// Returns a new disk that contains only this disk's synced data, like a snapshot of its
    /// volume.
    #[must_use]
    pub fn copy(&self) -> Disk {
        let inner = self.inner.lock();
        let copy = DiskState {
            logs: inner.logs_synced.clone(),
            logs_synced: inner.logs_synced.clone(),
            state: inner.state_synced.clone(),
            state_synced: inner.state_synced.clone(),
            chunks: inner.chunks.clone(),
            chunk_bytes: inner.chunk_bytes,
            chunk_faults: inner.chunk_faults.clone(),
            evidence: inner.evidence.clone(),
            completion: inner.completion.clone(),
            sync_delay: inner.sync_delay,
            ..DiskState::default()
        };
        Disk {
            inner: Arc::new(Mutex::new(copy)),
        }
    }

    /// XORs `mask` into byte `at` of a log entry's stored record, counting from the start of the
    /// header. Returns false if that byte does not exist or is not yet durable.
    pub fn flip_entry(&self, group: u64, index: u64, at: usize, mask: u8) -> bool {
        let inner = &mut *self.inner.lock();
        let flipped = inner
            .logs_synced
            .entry_mut(group, index)
            .is_some_and(|stored| flip(stored, at, mask));
        flipped
            && inner
                .logs
                .entry_mut(group, index)
                .is_some_and(|stored| flip(stored, at, mask))
    }

    /// Like [`Disk::flip_entry`], for a group's named record.
    pub fn flip_record(&self, group: u64, name: &str, at: usize, mask: u8) -> bool {
        let inner = &mut *self.inner.lock();
        let flipped = inner
            .logs_synced
            .record_mut(group, name)
            .is_some_and(|stored| flip(stored, at, mask));
        flipped
            && inner
                .logs
                .record_mut(group, name)
                .is_some_and(|stored| flip(stored, at, mask))
    }

    /// Flips one bit in the checksum or the contents of each of `entries` randomly chosen durable
    /// log entries. Pass the result to [`Disk::undo_corruption`] to revert the flips.
    ///
    /// Length fields are never changed: the last entry of a log would then look like a torn,
    /// unacknowledged write and be dropped without an error.
    pub fn corrupt_entries(
        &self,
        entries: usize,
        draw: &mut impl FnMut(u64) -> u64,
    ) -> Vec<InjectedCorruption> {
        let mut all = self.inner.lock().logs_synced.entry_sizes();
        let mut corruptions = Vec::new();
        while corruptions.len() < entries && !all.is_empty() {
            let choice = usize::try_from(draw(all.len() as u64)).unwrap_or(0);
            let (group, index, bytes) = all.swap_remove(choice.min(all.len() - 1));
            let at = CHECKSUM_AT + usize::try_from(draw((bytes - CHECKSUM_AT) as u64)).unwrap_or(0);
            let mask = 1 << draw(8).min(7);
            if self.flip_entry(group, index, at, mask) {
                let stored = self.inner.lock().logs.entry(group, index).cloned();
                corruptions.extend(stored.map(|stored| InjectedCorruption {
                    group,
                    index,
                    at,
                    mask,
                    stored,
                }));
            }
        }
        corruptions
    }

    /// Removes records from the state store of a stopped process: all of them, or one or a run of
    /// them from the routing table or the queues. `draw(n)` must return a number below `n`.
    pub fn lose_state(&self, draw: &mut impl FnMut(u64) -> u64) {
        let inner = &mut *self.inner.lock();
        let lost = match [Space::Table, Space::Queue].get(draw_up_to(draw, 2)) {
            None => Space::ALL
                .map(|space| (space, vec![Write::DeleteAll]))
                .into(),
            Some(&space) => {
                let records = inner.state.scan(space, &[], None).flatten();
                let keys: Vec<Bytes> = records.map(|(key, _)| key).collect();
                let first = draw_up_to(draw, keys.len().saturating_sub(1));
                let count = if draw(2) == 0 { 1 } else { keys.len() };
                let keys = keys.into_iter().skip(first).take(count);
                vec![(space, keys.map(Write::Delete).collect())]
            }
        };
        inner.state.apply(&lost);
        inner.state_synced = inner.state.clone();
        inner.state_unsynced.clear();
    }

    /// Reverts the bit flips in all entries that have not been removed or overwritten since.
    pub fn undo_corruption(&self, corruptions: &[InjectedCorruption]) {
        for corruption in corruptions {
            let is_unchanged = self
                .inner
                .lock()
                .logs
                .entry(corruption.group, corruption.index)
                == Some(&corruption.stored);
            if is_unchanged {
                self.flip_entry(
                    corruption.group,
                    corruption.index,
                    corruption.at,
                    corruption.mask,
                );
            }
        }
    }

    fn lose_power(&self, survive: impl FnOnce(&mut DiskState)) {
        let dropped = {
            let mut inner = self.inner.lock();
            survive(&mut inner);
            let dropped = inner.kill_process();
            inner.logs = inner.logs_synced.clone();
            inner.state = inner.state_synced.clone();
            dropped
        };
        drop(dropped);
    }
}

/// Returns the part of a write that survives being interrupted by a power loss. For an append, that
/// is a prefix of its entries plus a truncated record. Other writes leave nothing.
fn tear(change: &Change, draw: &mut impl FnMut(u64) -> u64) -> Option<Change> {
    match change {
        Change::Append {
            group,
            first,
            stored,
        } => {
            let whole = draw_up_to(draw, stored.len());
            let mut left: Vec<Bytes> = stored[..whole].to_vec();
            if let Some(cut) = stored.get(whole) {
                let length = draw_up_to(draw, cut.len() - 1);
                left.extend((length > 0).then(|| cut.slice(..length)));
            }
            Some(Change::Append {
                group: *group,
                first: *first,
                stored: left,
            })
        }
        Change::Repair { .. }
        | Change::Truncate { .. }
        | Change::Purge { .. }
        | Change::Record { .. } => None,
    }
}

fn draw_up_to(draw: &mut impl FnMut(u64) -> u64, most: usize) -> usize {
    let most = most as u64;
    usize::try_from(draw(most + 1).min(most)).unwrap_or(usize::MAX)
}

fn flip(stored: &mut Bytes, at: usize, mask: u8) -> bool {
    let mut bytes = stored.to_vec();
    let Some(byte) = bytes.get_mut(at).filter(|_| mask != 0) else {
        return false;
    };
    *byte ^= mask;
    *stored = Bytes::from(bytes);
    true
}
