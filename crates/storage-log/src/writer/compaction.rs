//! Returns disk space that purges alone do not free. All groups share the segments, so a few live
//! entries of an idle group can keep a mostly dead segment on disk.
//!
//! A pass starts on request. It copies the live entries of sparse segments to the active segment,
//! one small frame at a time between the regular writes, and removes spares that are not in demand.
//!
//! Cost: a segment is copied only if at least half of it is dead, and only if it has lost no entry
//! since the previous pass. Entries that are about to be purged are therefore rarely copied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_storage::{DiskSpace, Purpose, Reservation, StorageError};

use super::{FREE_SPACE_DIVISOR, ITEM_BYTES, LogWriter};
use crate::disk::FileKind;
use crate::engine::Counters;
use crate::index::LiveData;

/// One frame copies at most the segment size divided by this number, unless one entry is larger.
const STEP_DIVISOR: u64 = 32;

/// The writer's state between and during passes.
#[derive(Default)]
pub(super) struct Compaction {
    /// The live data of each segment at the start of the previous pass.
    previous: BTreeMap<u32, LiveData>,
    /// The active segment at the start of the previous pass.
    previous_active: Option<u32>,
    /// The segments that the current pass has yet to empty.
    remaining: BTreeSet<u32>,
    /// Segments with an entry that cannot be read. They stay until no entry is damaged.
    unreadable: BTreeSet<u32>,
}

impl Compaction {
    pub(super) fn is_running(&self) -> bool {
        !self.remaining.is_empty()
    }
}

impl LogWriter {
    /// Starts a pass.
    pub(super) fn begin_compaction(&mut self) -> Result<(), StorageError> {
        let (segments, has_damage) = {
            let state = self.shared.state.lock();
            (state.index.segments().clone(), !state.damaged.is_empty())
        };
        let active = self.active.as_ref().map(|active| active.header.segment);
        let pass = &mut self.compaction;
        pass.unreadable
            .retain(|id| has_damage && segments.contains_key(id));
        pass.remaining = segments
            .iter()
            .filter(|(id, live)| live.is_sparse() && !pass.unreadable.contains(id))
            .filter(|(id, live)| Some(**id) != active && pass.previous.get(id) == Some(live))
            .map(|(id, _)| *id)
            .collect();
        let active_data = active.and_then(|id| segments.get(&id).copied());
        pass.previous = segments;
        if std::mem::replace(&mut pass.previous_active, active) == active {
            self.remove_spares();
        }
        let budget = self.shared.disk.budget.clone();
        if active_data.is_some_and(|live| self.should_seal_early(live))
            && let Some(_reservation) = budget.try_reserve(DiskSpace::file(0), Purpose::Reclaim)
        {
            self.write_and_commit(0, true, |_| ())?;
        }
        Ok(())
    }

    /// Whether to seal the active segment so that its dead data can be freed. With enough free
    /// space that would gain nothing, because the next segment would be just as large.
    fn should_seal_early(&self, live: LiveData) -> bool {
        let (step, usual) = (self.step_bytes(), self.shared.segment_bytes);
        let is_low = |free: u64| free > step && free / FREE_SPACE_DIVISOR < usual;
        live.is_sparse() && live.end > 2 * step && self.shared.disk.free_bytes().is_some_and(is_low)
    }

    fn step_bytes(&self) -> u64 {
        self.shared.segment_bytes / STEP_DIVISOR
    }

    fn remove_spares(&mut self) {
        for spare in std::mem::take(&mut self.spares) {
            if let Err(error) = self.shared.disk.remove(FileKind::Spare, spare) {
                tracing::warn!(%error, "failed to remove a spare log segment");
            }
        }
    }

    /// Copies one frame's worth of entries out of the oldest remaining segment.
    pub(super) fn continue_compaction(&mut self) -> Result<(), StorageError> {
        let Some(&segment) = self.compaction.remaining.first() else {
            return Ok(());
        };
        let entries = self.read_live_entries(segment).unwrap_or_else(|error| {
            tracing::error!(%error, "failed to copy a log entry; keeping its segment");
            self.compaction.unreadable.insert(segment);
            Vec::new()
        });
        let sizes = entries.iter().map(|(.., stored)| ITEM_BYTES + stored.len());
        let bytes: usize = sizes.sum();
        let reservation = entries.first().and_then(|_| self.reserve_for_copy(bytes));
        if reservation.is_none() {
            self.compaction.remaining.remove(&segment);
            return Ok(());
        }
        self.write_and_commit(bytes, false, |builder| {
            let mut next = None;
            for (group, index, stored) in &entries {
                if next != Some((*group, *index)) {
                    builder.rewritten(*group, *index);
                }
                next = Some((*group, index + 1));
                builder.stored(stored);
            }
        })?;
        Counters::add(&self.shared.counters.entries_moved, entries.len());
        self.reclaim();
        Ok(())
    }

    /// Reserves the space that copying `bytes` bytes takes. The active segment is preallocated, so a
    /// copy that fits into it takes none.
    fn reserve_for_copy(&self, bytes: usize) -> Option<Reservation> {
        let disk = &self.shared.disk;
        let mut reservation = disk.budget.empty_reservation(Purpose::Reclaim);
        // A new segment is larger than its first frame, and must never fill the disk.
        let is_small = || disk.free_bytes().is_none_or(|free| free / 4 > bytes as u64);
        let has_room =
            self.fits(bytes) || (reservation.try_grow(DiskSpace::file(bytes as u64)) && is_small());
        has_room.then_some(reservation)
    }

    /// Returns the group, index and verified record of the segment's first live entries.
    fn read_live_entries(&self, segment: u32) -> Result<Vec<(u64, u64, Bytes)>, StorageError> {
        let locations = self
            .shared
            .state
            .lock()
            .index
            .entries_in(segment, self.step_bytes());
        let mut entries = Vec::with_capacity(locations.len());
        for (group, index, location) in locations {
            let stored = self.shared.read_for_move((group, index), location)?;
            entries.push((group, index, stored));
        }
        Ok(entries)
    }
}
