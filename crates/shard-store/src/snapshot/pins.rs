//! Keeps the data that snapshots and backups have yet to read, while the shard reclaims everything else.
//!
//! A reader holds a [`SnapshotPin`] and releases its data piece by piece, on a blocking thread. The
//! shard consults its [`SnapshotPins`] before it deletes a chunk or purges the log.
//!
//! The log can be purged only from its start, so one pinned entry holds back all later ones. A
//! *resumable* snapshot therefore loses its entries if the log grows too much. Its reader fails once
//! it has read all chunks, and the next snapshot builds on those.

use crate::failed_reads::FailedReads;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The ticks for which a shard remembers that it has sent a snapshot. They bridge the time until the
/// next attempt, or until the receiver has acknowledged its first entries.
const RECENT_TICKS: u8 = 2;

/// The data that one reader still needs.
#[derive(Debug, Default)]
pub(crate) struct PinnedData {
    /// The snapshot's applied index.
    pub(crate) index: u64,
    /// By number.
    pub(crate) chunks: BTreeSet<u64>,
    pub(crate) has_keyed_messages: bool,
    pub(crate) oldest_entry: Option<u64>,
    /// Whether a failed transfer of this snapshot can be continued by a later one.
    pub(crate) is_resumable: bool,
    /// Whether the shard has stopped keeping the log for this snapshot.
    pub(crate) has_lost_log: bool,
    /// Whether all records have been read.
    pub(crate) is_complete: bool,
}

/// A reader's share of a [`PinnedData`]. Dropping it releases everything.
pub(crate) type SnapshotPin = Arc<Mutex<PinnedData>>;

/// The pins of one replica.
#[derive(Debug, Default)]
pub struct SnapshotPins {
    pins: Vec<SnapshotPin>,
    /// The pins of backups, which have no receiver that needs the later log.
    backups: Vec<SnapshotPin>,
    /// Tells this replica from its successors.
    pub(crate) identity: Arc<()>,
    /// Shared by all backups of this replica.
    pub(crate) failed_reads: Arc<FailedReads>,
    /// The chunks that have left the catalog while they were pinned.
    deferred_chunks: Vec<u64>,
    /// The applied index of the last snapshot that was read completely, while it is recent.
    completed: Option<u64>,
    recent_ticks: u8,
    /// How many snapshots have lost the log since the shard last sent none.
    overruns: u32,
}

impl SnapshotPins {
    pub(crate) fn add(&mut self, data: PinnedData) -> SnapshotPin {
        self.remove_released();
        let pin = Arc::new(Mutex::new(data));
        self.pins.push(pin.clone());
        self.recent_ticks = RECENT_TICKS;
        pin
    }

    pub(crate) fn add_backup(&mut self, pin: SnapshotPin) {
        self.backups.push(pin);
    }

    /// Counts a tick of the shard, and returns whether another one is needed.
    pub(crate) fn tick(&mut self) -> bool {
        self.remove_released();
        match self.recent_ticks.checked_sub(self.pins.is_empty().into()) {
            Some(ticks) if ticks > 0 => self.recent_ticks = ticks,
            Some(_) | None => (self.recent_ticks, self.completed, self.overruns) = (0, None, 0),
        }
        // One more tick follows the end of a backup, and frees what it has pinned.
        let had_backups = !self.backups.is_empty();
        self.backups.retain(|pin| Arc::strong_count(pin) > 1);
        self.has_recent_snapshot() || had_backups
    }

    /// Whether a snapshot is being sent, or was attempted a few seconds ago.
    pub fn has_recent_snapshot(&self) -> bool {
        self.recent_ticks > 0
    }

    pub(crate) fn holds_chunk(&self, number: u64) -> bool {
        self.active().any(|pin| pin.lock().chunks.contains(&number))
    }

    pub(crate) fn holds_keyed_messages(&self) -> bool {
        self.active().any(|pin| pin.lock().has_keyed_messages)
    }

    /// Returns the oldest log entry that a reader still needs.
    pub(crate) fn oldest_entry(&self) -> Option<u64> {
        self.active()
            .filter_map(|pin| pin.lock().oldest_entry)
            .min()
    }

    /// Whether a checkpoint could now delete a chunk that was pinned at the previous one.
    pub(crate) fn has_released_chunks(&self) -> bool {
        self.deferred_chunks
            .iter()
            .any(|number| !self.holds_chunk(*number))
    }

    /// Returns the chunks that may be deleted, among `obsolete` and those that were deferred.
    pub(crate) fn take_deletable(&mut self, mut obsolete: Vec<u64>) -> Vec<u64> {
        obsolete.append(&mut self.deferred_chunks);
        let (pinned, deletable) = obsolete.into_iter().partition(|n| self.holds_chunk(*n));
        self.deferred_chunks = pinned;
        deletable
    }

    /// Returns the entry after which the receivers of snapshots need the log.
    ///
    /// `may_keep` decides whether the log after an entry is affordable. For a resumable snapshot, it
    /// also gets the number of its predecessors that have lost the log.
    pub fn entry_needed_by_receivers(
        &mut self,
        may_keep: impl Fn(u64, Option<u32>) -> bool,
    ) -> Option<u64> {
        self.remove_released();
        let overruns = self.overruns;
        let mut needed = self
            .completed
            .filter(|index| may_keep(*index, Some(overruns)));
        for pin in &self.pins {
            let mut pin = pin.lock();
            if pin.has_lost_log {
                continue;
            }
            if may_keep(pin.index, pin.is_resumable.then_some(overruns)) {
                needed = Some(needed.map_or(pin.index, |index| index.min(pin.index)));
            } else if pin.is_resumable {
                (pin.has_lost_log, pin.oldest_entry) = (true, None);
                self.overruns = overruns.saturating_add(1);
            }
        }
        needed
    }

    fn active(&self) -> impl Iterator<Item = &SnapshotPin> {
        self.pins
            .iter()
            .chain(&self.backups)
            .filter(|pin| Arc::strong_count(pin) > 1)
    }

    fn remove_released(&mut self) {
        for pin in self.pins.extract_if(.., |pin| Arc::strong_count(pin) == 1) {
            let pin = pin.lock();
            if pin.is_complete && !pin.has_lost_log {
                self.completed = Some(pin.index);
            }
            self.recent_ticks = RECENT_TICKS;
        }
    }
}
