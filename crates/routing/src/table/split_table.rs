//! A hash table that grows in small steps.
//!
//! An ordinary table rehashes all its elements when it grows. With millions of bindings that holds the
//! routing table's lock, and the control thread, for long enough to cause elections. A large
//! [`SplitTable`] therefore consists of many parts, which grow independently. Clones share each part
//! until one of them changes it.

use hashbrown::HashTable;
use hashbrown::hash_table::{Entry, OccupiedEntry};
use std::sync::Arc;

/// A table is split when it has this many elements, which is when it would have to grow.
const UNSPLIT_LEN_MAX: usize = 14_336;
const PARTS: usize = 256;
/// Where a hash selects the part. `HashTable` uses the lowest bits and the highest seven.
const PART_SHIFT: u32 = 40;

/// Has the interface of a [`HashTable`].
#[derive(Clone, Debug)]
pub(crate) enum SplitTable<T> {
    Whole(HashTable<T>),
    Split(Box<[Arc<HashTable<T>>; PARTS]>),
}

impl<T> Default for SplitTable<T> {
    fn default() -> Self {
        Self::Whole(HashTable::new())
    }
}

impl<T: Clone> SplitTable<T> {
    #[inline]
    pub fn find(&self, hash: u64, is_match: impl FnMut(&T) -> bool) -> Option<&T> {
        let part = match self {
            Self::Whole(table) => table,
            Self::Split(parts) => &*parts[part_of(hash)],
        };
        part.find(hash, is_match)
    }

    pub fn find_entry(
        &mut self,
        hash: u64,
        is_match: impl FnMut(&T) -> bool,
    ) -> Option<OccupiedEntry<'_, T>> {
        self.part_mut(hash).find_entry(hash, is_match).ok()
    }

    pub fn entry(
        &mut self,
        hash: u64,
        is_match: impl FnMut(&T) -> bool,
        hasher: impl Fn(&T) -> u64,
    ) -> Entry<'_, T> {
        self.split_if_large(&hasher);
        self.part_mut(hash).entry(hash, is_match, hasher)
    }

    pub fn insert_unique(&mut self, hash: u64, value: T, hasher: impl Fn(&T) -> u64) {
        self.split_if_large(&hasher);
        self.part_mut(hash).insert_unique(hash, value, hasher);
    }

    fn part_mut(&mut self, hash: u64) -> &mut HashTable<T> {
        match self {
            Self::Whole(table) => table,
            Self::Split(parts) => Arc::make_mut(&mut parts[part_of(hash)]),
        }
    }

    fn split_if_large(&mut self, hasher: &impl Fn(&T) -> u64) {
        if let Self::Whole(table) = self
            && table.len() >= UNSPLIT_LEN_MAX
        {
            let mut parts: [HashTable<T>; PARTS] = std::array::from_fn(|_| HashTable::new());
            for value in std::mem::take(table) {
                let hash = hasher(&value);
                parts[part_of(hash)].insert_unique(hash, value, hasher);
            }
            *self = Self::Split(Box::new(parts.map(Arc::new)));
        }
    }
}

impl SplitTable<u32> {
    /// Removes a slot number, which must be in the table.
    pub fn remove_number(&mut self, hash: u64, number: u32) {
        match self.find_entry(hash, |candidate| *candidate == number) {
            Some(found) => drop(found.remove()),
            None => unreachable!("slot {number} is not indexed"),
        }
    }
}

#[inline]
fn part_of(hash: u64) -> usize {
    (hash >> PART_SHIFT) as usize % PARTS
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::hash::mix;
    use std::cell::Cell;

    #[test]
    fn no_insertion_rehashes_more_than_an_unsplit_table() {
        let (mut table, rehashed) = (SplitTable::default(), Cell::new(0));
        let hash = |number: u32| mix(number.into());
        let hasher = |number: &u32| {
            rehashed.set(rehashed.get() + 1);
            hash(*number)
        };
        for number in 0..120_000 {
            if number % 2 == 0 {
                table.insert_unique(hash(number), number, hasher);
            } else {
                table
                    .entry(hash(number), |other| *other == number, hasher)
                    .or_insert(number);
            }
            // The parts also grow while the split fills them.
            assert!(rehashed.take() <= 3 * UNSPLIT_LEN_MAX);
        }
        for number in (0..120_000).step_by(3) {
            table.remove_number(hash(number), number);
        }
        for number in 0..120_000 {
            let found = table.find(hash(number), |other| *other == number);
            assert_eq!(found.is_some(), number % 3 != 0);
        }
    }
}
