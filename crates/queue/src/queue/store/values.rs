//! The applied values of a store, sorted by key.
//!
//! Cost: O(log values) per change. A value takes about 200 bytes, its key, and perhaps its record.

use super::seek::{Seek, seek};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::sync::Arc;

/// The deadline of a value that never expires.
const NEVER: u64 = u64::MAX;
/// A record of at most this size stays in memory, so that reading it needs no disk.
const CACHED_RECORD_BYTES_MAX: usize = 256;
/// The memory of a store's values beyond which further records stay on the disk, so that more keys fit.
const CACHING_BYTES_MAX: u64 = 64 << 20;
/// The approximate memory of a value in all maps, including node slack.
const VALUE_BYTES: u64 = 200;

#[derive(Debug)]
pub(super) struct StoredValue {
    pub(super) position: u64,
    pub(super) expires_ms: u64,
    pub(super) record_bytes: u32,
    /// The record, if it and the store are small.
    pub(super) record: Option<Box<[u8]>>,
}

impl StoredValue {
    pub(super) fn new(position: u64, expires_ms: u64, record: &[u8]) -> Self {
        Self {
            position,
            expires_ms,
            record_bytes: record.len() as u32,
            record: (record.len() <= CACHED_RECORD_BYTES_MAX).then(|| record.into()),
        }
    }

    fn memory_bytes(&self, key: &[u8]) -> u64 {
        let record_bytes = self.record.as_ref().map_or(0, |record| record.len());
        VALUE_BYTES + (key.len() + record_bytes) as u64
    }
}

#[derive(Debug, Default)]
pub(super) struct SortedValues {
    by_key: BTreeMap<Arc<[u8]>, StoredValue>,
    keys: BTreeMap<u64, Arc<[u8]>>,
    /// The deadline and position of each value that expires.
    deadlines: BTreeSet<(u64, u64)>,
    memory_bytes: u64,
}

impl SortedValues {
    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Sets the value of a key, unless it has a later one.
    pub(super) fn insert(&mut self, key: &[u8], mut value: StoredValue) {
        if let Some(previous) = self.by_key.get(key).map(|known| known.position) {
            if previous > value.position {
                return;
            }
            self.remove(previous..previous + 1);
        }
        if value.expires_ms != NEVER {
            self.deadlines.insert((value.expires_ms, value.position));
        }
        value
            .record
            .take_if(|_| self.memory_bytes >= CACHING_BYTES_MAX);
        self.memory_bytes += value.memory_bytes(key);
        let key = Arc::<[u8]>::from(key);
        self.keys.insert(value.position, key.clone());
        self.by_key.insert(key, value);
    }

    pub(super) fn remove(&mut self, positions: Range<u64>) {
        for (position, key) in self.keys.extract_if(positions, |_, _| true) {
            if let Some(value) = self.by_key.remove(&key) {
                self.deadlines.remove(&(value.expires_ms, position));
                self.memory_bytes -= value.memory_bytes(&key);
            }
        }
    }

    pub(super) fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first().map(|(deadline_ms, _)| *deadline_ms)
    }

    /// Drops the earliest deadline, and returns the position of its value.
    pub(super) fn pop_deadline(&mut self) -> Option<u64> {
        self.deadlines.pop_first().map(|(_, position)| position)
    }

    /// Returns the values after the key `after`, in order, but [skips](seek) most that do not match a filter.
    pub(super) fn candidates<'a>(
        &'a self,
        filter: &'a [u8],
        after: &'a [u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a StoredValue)> {
        let from = |start: Bound<&[u8]>| self.by_key.range::<[u8], _>((start, Bound::Unbounded));
        let (mut range, mut step) = (from(Bound::Excluded(after)), seek(filter, after));
        std::iter::from_fn(move || {
            if let Seek::To(start) = &step {
                range = from(Bound::Included(start));
            }
            let (key, value) = range.next()?;
            step = seek(filter, key);
            (step != Seek::End).then_some((&**key, value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_store_keeps_further_records_on_the_disk() {
        let mut values = SortedValues::default();
        let mut add = |key: &[u8], position, memory_bytes| {
            values.memory_bytes = memory_bytes;
            values.insert(key, StoredValue::new(position, NEVER, b"record"));
            values.memory_bytes - memory_bytes
        };
        assert_eq!(add(b"a", 0, CACHING_BYTES_MAX - 1), VALUE_BYTES + 7);
        assert_eq!(add(b"b", 1, CACHING_BYTES_MAX), VALUE_BYTES + 1);
    }
}
