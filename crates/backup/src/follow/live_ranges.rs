//! [`LiveRanges`], the positions of a queue's messages at an instant.

use std::collections::BTreeMap;
use std::ops::Range;

/// Disjoint ranges of positions, each with a value. Each operation takes O(log ranges) per range that it
/// changes.
#[derive(Clone, Debug)]
pub(super) struct LiveRanges<T> {
    /// The end and the value of each range, by its start. No range is empty.
    ranges: BTreeMap<u64, (u64, T)>,
    count: u64,
}

impl<T> Default for LiveRanges<T> {
    fn default() -> Self {
        Self {
            ranges: BTreeMap::new(),
            count: 0,
        }
    }
}

impl<T: Copy + PartialEq> LiveRanges<T> {
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn values(&self) -> impl Iterator<Item = T> {
        self.ranges.values().map(|(_, value)| *value)
    }

    pub(super) fn get(&self, position: u64) -> Option<T> {
        let (_, (end, value)) = self.ranges.range(..=position).next_back()?;
        (position < *end).then_some(*value)
    }

    pub(super) fn last(&self) -> Option<u64> {
        self.ranges.values().next_back().map(|(end, _)| end - 1)
    }

    /// Replaces everything from the start of `positions` on.
    pub(super) fn replace_tail(&mut self, positions: Range<u64>, value: T) {
        self.remove(positions.start..u64::MAX);
        if positions.is_empty() {
            return;
        }
        self.count += positions.end - positions.start;
        match self.ranges.values_mut().next_back() {
            Some(last) if *last == (positions.start, value) => last.0 = positions.end,
            Some(_) | None => _ = self.ranges.insert(positions.start, (positions.end, value)),
        }
    }

    pub(super) fn remove(&mut self, positions: Range<u64>) {
        if positions.is_empty() {
            return;
        }
        self.split_at(positions.start);
        self.split_at(positions.end);
        let removed = self.ranges.extract_if(positions, |_, _| true);
        self.count -= removed.map(|(start, (end, _))| end - start).sum::<u64>();
    }

    fn split_at(&mut self, position: u64) {
        if let Some((_, (end, value))) = self.ranges.range_mut(..position).next_back()
            && position < *end
        {
            let rest = (std::mem::replace(end, position), *value);
            self.ranges.insert(position, rest);
        }
    }
}

/// Removes the entries at `positions`, which may come from a damaged frame and be reversed.
pub(super) fn remove_entries<V>(entries: &mut BTreeMap<u64, V>, positions: Range<u64>) {
    if !positions.is_empty() {
        entries.extract_if(positions, |_, _| true).for_each(drop);
    }
}
