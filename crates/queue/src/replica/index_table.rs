//! The queue indexes of one shard, and summaries of them that visit no idle queue.
//!
//! An index is either *idle* and included in running totals, or *active* and visited by each summary.
//! Any mutable access first takes it out of the totals, so applying an entry maintains no sum, and no
//! new operation can make one drift. [`IndexTable::take_changed`] puts it back.
//!
//! Invariant: a changed index is active.
//!
//! Cost: O(extents × log queues) to move an index into or out of the totals.

use super::checksum::queue_checksum;
use super::index::{IndexUsage, QueueIndex};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::QueueId;

/// An index with more extents stays active. A busy queue would otherwise be added and subtracted at
/// each checkpoint, and the memory of extents limits the number of such indexes.
const IDLE_EXTENTS_MAX: usize = 32;
/// Debug builds compare the totals of a table with up to this many indexes with a recomputation.
const VERIFIED_INDEXES_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub(super) struct IndexTable {
    /// Boxed, because ids mostly arrive in order, which leaves the map's nodes half empty.
    slots: BTreeMap<QueueId, Box<Slot>>,
    activity: Activity,
    /// Includes the dirty indexes that are not in [`Activity::changed`].
    dirty: BTreeSet<QueueId>,
}

#[derive(Clone, Debug, Default)]
struct Slot {
    index: QueueIndex,
    /// Whether the queue is in [`Activity::changed`].
    is_changed: bool,
}

#[derive(Clone, Debug, Default)]
struct Activity {
    /// The queues whose index may have changed or been removed since [`IndexTable::take_changed`].
    changed: Vec<QueueId>,
    active: BTreeSet<QueueId>,
    idle: IdleTotals,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct IdleTotals {
    usage: IndexUsage,
    bytes: u64,
    checksum: u64,
    /// The queues that have messages in the log, by the oldest entry that holds one.
    by_oldest_entry: BTreeSet<(u64, QueueId)>,
    entries: BTreeMap<u64, EntryShare>,
}

/// A part of the live messages of one log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryShare {
    /// The number of extents.
    pub extents: u64,
    /// The record bytes of their live messages.
    pub bytes: u64,
}

impl IndexTable {
    pub(super) fn new(indexes: impl Iterator<Item = (QueueId, QueueIndex)>) -> Self {
        let slot = |index| Slot {
            index,
            is_changed: true,
        };
        let slots = indexes.map(|(id, index)| (id, Box::new(slot(index))));
        let mut table = Self {
            slots: slots.collect(),
            ..Self::default()
        };
        table.activity.changed = table.slots.keys().copied().collect();
        table.activity.active = table.slots.keys().copied().collect();
        table.take_changed();
        table
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    #[inline]
    pub(super) fn get(&self, id: QueueId) -> Option<&QueueIndex> {
        self.slots.get(&id).map(|slot| &slot.index)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (QueueId, &QueueIndex)> {
        self.slots.iter().map(|(id, slot)| (*id, &slot.index))
    }

    pub(super) fn ids_from(&self, first: QueueId) -> impl Iterator<Item = QueueId> {
        self.slots.range(first..).map(|(id, _)| *id)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: QueueId) -> Option<&mut QueueIndex> {
        Some(self.activity.change(id, self.slots.get_mut(&id)?))
    }

    #[inline]
    pub(super) fn get_or_create(&mut self, id: QueueId) -> &mut QueueIndex {
        let slot = self.slots.entry(id).or_insert_with(|| {
            self.activity.active.insert(id);
            Box::default()
        });
        self.activity.change(id, slot)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (QueueId, &mut QueueIndex)> {
        self.slots
            .iter_mut()
            .map(|(id, slot)| (*id, self.activity.change(*id, slot)))
    }

    pub(super) fn remove(&mut self, id: QueueId) -> Option<QueueIndex> {
        let mut slot = self.slots.remove(&id)?;
        self.activity.change(id, &mut slot);
        self.activity.active.remove(&id);
        self.dirty.remove(&id);
        Some(slot.index)
    }

    /// Returns the queues whose index may have changed or been removed since the last call, and makes
    /// them idle.
    pub(super) fn take_changed(&mut self) -> Vec<QueueId> {
        let mut changed = std::mem::take(&mut self.activity.changed);
        changed.sort_unstable();
        changed.dedup();
        for &id in &changed {
            let Some(slot) = self.slots.get_mut(&id) else {
                continue;
            };
            slot.is_changed = false;
            self.dirty.extend(slot.index.is_dirty().then_some(id));
            if slot.index.extent_count() <= IDLE_EXTENTS_MAX {
                self.activity.active.remove(&id);
                self.activity.idle.add(id, &slot.index);
            }
        }
        debug_assert!(self.len() > VERIFIED_INDEXES_MAX || self.is_consistent());
        changed
    }

    fn is_consistent(&self) -> bool {
        let mut idle = IdleTotals::default();
        let is_idle = |(id, _): &(QueueId, _)| !self.activity.active.contains(id);
        self.iter()
            .filter(is_idle)
            .for_each(|(id, index)| idle.add(id, index));
        idle == self.activity.idle
            && self
                .iter()
                .all(|(id, index)| !index.is_dirty() || self.dirty.contains(&id))
    }

    /// Calls `save` with each dirty index in order, and marks it clean. `save` may change only the
    /// index's journal.
    pub(super) fn save_dirty(&mut self, mut save: impl FnMut(QueueId, &mut QueueIndex)) {
        self.dirty.extend(&self.activity.changed);
        for id in std::mem::take(&mut self.dirty) {
            if let Some(slot) = self.slots.get_mut(&id)
                && slot.index.take_dirty()
            {
                save(id, &mut slot.index);
            }
        }
    }

    /// Returns the indexes that a summary must visit.
    fn active(&self) -> impl Iterator<Item = (QueueId, &QueueIndex)> {
        self.activity
            .active
            .iter()
            .filter_map(|id| Some((*id, self.get(*id)?)))
    }

    pub(super) fn usage(&self) -> IndexUsage {
        let active = self.active().map(|(_, index)| IndexUsage::of(index));
        active.fold(self.activity.idle.usage, |sum, usage| sum + usage)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.activity.idle.bytes + self.active().map(|(_, index)| index.bytes()).sum::<u64>()
    }

    /// Returns the wrapping sum of the queues' checksums.
    pub(super) fn checksum(&self) -> u64 {
        let active = self.active().map(|(id, index)| queue_checksum(id, index));
        active.fold(self.activity.idle.checksum, u64::wrapping_add)
    }

    pub(super) fn oldest_entry(&self) -> Option<u64> {
        let idle = self.activity.idle.entries.keys().next().copied();
        let active = self.active().filter_map(|(_, index)| index.oldest_entry());
        active.chain(idle).min()
    }

    pub(super) fn entry_shares(&self, through: u64) -> impl Iterator<Item = (u64, EntryShare)> {
        let idle = self.activity.idle.entries.range(..=through);
        let active = self
            .active()
            .flat_map(move |(_, index)| entry_shares(index, through));
        idle.map(|(entry, share)| (*entry, *share)).chain(active)
    }

    /// Returns, in order, the queues that have messages in the entries up to `through`.
    pub(super) fn ids_in_log(&self, through: u64) -> Vec<QueueId> {
        let idle = self
            .activity
            .idle
            .by_oldest_entry
            .range(..=(through, QueueId(u64::MAX)));
        let active = self
            .active()
            .filter(|(_, index)| index.in_log(through).next().is_some());
        let mut ids: Vec<QueueId> = idle.map(|(_, id)| *id).collect();
        ids.extend(active.map(|(id, _)| id));
        ids.sort_unstable();
        ids
    }
}

/// Tables are equal if their indexes are, whichever of them are idle.
impl PartialEq for IndexTable {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for IndexTable {}

impl Activity {
    /// Returns the slot's index for modification.
    #[inline]
    fn change<'a>(&mut self, id: QueueId, slot: &'a mut Slot) -> &'a mut QueueIndex {
        if !slot.is_changed {
            self.record_first_change(id, slot);
        }
        &mut slot.index
    }

    #[cold]
    fn record_first_change(&mut self, id: QueueId, slot: &mut Slot) {
        slot.is_changed = true;
        self.changed.push(id);
        if self.active.insert(id) {
            self.idle.remove(id, &slot.index);
        }
    }
}

impl IdleTotals {
    fn add(&mut self, id: QueueId, index: &QueueIndex) {
        self.usage = self.usage + IndexUsage::of(index);
        self.bytes += index.bytes();
        self.checksum = self.checksum.wrapping_add(queue_checksum(id, index));
        self.by_oldest_entry
            .extend(index.oldest_entry().map(|entry| (entry, id)));
        for (entry, share) in entry_shares(index, u64::MAX) {
            let total = self.entries.entry(entry).or_default();
            total.extents += share.extents;
            total.bytes += share.bytes;
        }
    }

    fn remove(&mut self, id: QueueId, index: &QueueIndex) {
        self.usage = self.usage - IndexUsage::of(index);
        self.bytes -= index.bytes();
        self.checksum = self.checksum.wrapping_sub(queue_checksum(id, index));
        if let Some(entry) = index.oldest_entry() {
            self.by_oldest_entry.remove(&(entry, id));
        }
        for (entry, share) in entry_shares(index, u64::MAX) {
            if let Entry::Occupied(mut total) = self.entries.entry(entry) {
                total.get_mut().extents -= share.extents;
                total.get_mut().bytes -= share.bytes;
                if total.get().extents == 0 {
                    total.remove();
                }
            }
        }
    }
}

fn entry_shares(index: &QueueIndex, through: u64) -> impl Iterator<Item = (u64, EntryShare)> {
    index.in_log(through).map(|(entry, extent)| {
        let bytes = extent.live_bytes();
        (entry, EntryShare { extents: 1, bytes })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::index::ExtentLocation;
    use warren_test_support::Rng;

    fn append(table: &mut IndexTable, id: QueueId, count: u32, index: u64) {
        let location = ExtentLocation::Entry {
            index,
            items_at: 1,
            block_at: 2,
        };
        table
            .get_or_create(id)
            .append(count, u64::from(count) * 10, location);
    }

    fn saved(table: &mut IndexTable) -> Vec<QueueId> {
        let mut ids = Vec::new();
        table.save_dirty(|id, _| ids.push(id));
        ids
    }

    /// Compares each summary with a scan of all indexes.
    fn assert_summaries(table: &IndexTable, through: u64) {
        let indexes = || table.iter().map(|(_, index)| index);
        let usages = indexes().map(IndexUsage::of);
        assert_eq!(
            table.usage(),
            usages.fold(IndexUsage::default(), |a, b| a + b)
        );
        assert_eq!(table.bytes(), indexes().map(QueueIndex::bytes).sum::<u64>());
        let checksums = table.iter().map(|(id, index)| queue_checksum(id, index));
        assert_eq!(table.checksum(), checksums.fold(0, u64::wrapping_add));
        let oldest = indexes().filter_map(QueueIndex::oldest_entry).min();
        assert_eq!(table.oldest_entry(), oldest);
        let in_log = table
            .iter()
            .filter(|(_, index)| index.in_log(through).count() > 0);
        assert!(in_log.map(|(id, _)| id).eq(table.ids_in_log(through)));
        let by_entry = |shares: &mut dyn Iterator<Item = (u64, EntryShare)>| {
            let mut sums: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
            for (entry, share) in shares {
                let sum = sums.entry(entry).or_default();
                *sum = (sum.0 + share.extents, sum.1 + share.bytes);
            }
            sums
        };
        assert_eq!(
            by_entry(&mut table.entry_shares(through)),
            by_entry(&mut indexes().flat_map(|index| entry_shares(index, through)))
        );
    }

    #[test]
    fn summaries_match_a_scan_under_random_changes() {
        for seed in 0..20 {
            let (mut rng, mut table) = (Rng::new(seed), IndexTable::default());
            for step in 0..400 {
                let (id, entry) = (QueueId(rng.below(6)), 1 + step / 3);
                match rng.below(20) {
                    0..=6 => append(&mut table, id, 1 + rng.below(4) as u32, entry),
                    7 => (0..=IDLE_EXTENTS_MAX).for_each(|_| append(&mut table, id, 1, entry)),
                    8..=11 => drop(table.get_mut(id).map(|index| {
                        index.remove(index.first() + rng.below(4), rng.below(20) as u32)
                    })),
                    12 => drop(table.remove(id)),
                    13 => {
                        let through = rng.below(entry);
                        table
                            .iter_mut()
                            .for_each(|(_, index)| index.moved_to_store(through));
                    }
                    14 => {
                        let dirty = table.iter().filter(|(_, index)| index.is_dirty());
                        let dirty: Vec<QueueId> = dirty.map(|(id, _)| id).collect();
                        assert_eq!(saved(&mut table), dirty);
                    }
                    15 => table = IndexTable::new(table.iter().map(|(id, i)| (id, i.clone()))),
                    _ => drop(table.take_changed()),
                }
                assert_summaries(&table, rng.below(entry + 2));
            }
        }
    }

    #[test]
    fn work_after_a_change_visits_only_the_changed_queues() {
        let mut table = IndexTable::default();
        (0..1000).for_each(|id| append(&mut table, QueueId(id), 1, 1 + id));
        assert_eq!(table.take_changed().len(), 1000);
        assert_eq!(saved(&mut table).len(), 1000);
        append(&mut table, QueueId(7), 1, 2000);
        table.remove(QueueId(9));
        assert_eq!(table.active().count(), 1);
        assert_eq!(table.take_changed(), [QueueId(7), QueueId(9)]);
        assert_eq!((table.active().count(), table.dirty.len()), (0, 1));
        assert_eq!(saved(&mut table), [QueueId(7)]);
    }
}
