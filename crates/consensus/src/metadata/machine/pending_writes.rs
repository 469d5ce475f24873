//! The changes of applied entries that the state store lacks, and the [`checksum`] that it will have with them.
//!
//! The checksum is kept in memory, so that a write reads nothing. The table reports the previous value of
//! each of its records. The other records are few, and the sum of each is remembered.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_routing::RecordChange;
use warren_storage::{RecordSum, Space, StateStore, StorageError, Write};

use super::{BACKLOG_MAX, TABLE, checksum};

/// A change of up to this many bytes counts once in the backlog.
const ORDINARY_CHANGE_BYTES: usize = 1 << 10;
/// Beyond that, it counts once more per this many bytes. A write thus stays near 8 MiB or below, which
/// keeps the store's compactions small.
const BYTES_PER_COUNT: usize = 64;

/// The writes of one entry to the table's records.
#[derive(Default)]
pub(super) struct TableWrites {
    writes: Vec<Write>,
    /// The amount by which they change the checksum.
    difference: RecordSum,
    /// The amount by which they increase the backlog.
    weight: usize,
}

impl TableWrites {
    pub(super) fn new(changes: &[RecordChange]) -> Self {
        let mut difference = RecordSum::default();
        let write = |change: &RecordChange| {
            let key = Bytes::from([&[TABLE][..], &change.key].concat());
            if let Some(previous) = &change.previous {
                difference.remove(&key, previous);
            }
            let Some(value) = &change.value else {
                return Write::Delete(key);
            };
            difference.add(&key, value);
            Write::Put(key, Bytes::copy_from_slice(value))
        };
        let writes = changes.iter().map(write).collect();
        Self {
            writes,
            difference,
            weight: changes.iter().map(weight).sum(),
        }
    }
}

/// Returns the amount by which a change increases the backlog. The previous value counts too,
/// because the history stores it.
fn weight(change: &RecordChange) -> usize {
    let values = change.value.iter().chain(&change.previous);
    let bytes: usize = values.map(|value| value.len()).sum();
    1 + bytes.saturating_sub(ORDINARY_CHANGE_BYTES) / BYTES_PER_COUNT
}

/// The writes since the last [`Self::take`]. No method takes time in proportion to an entry's size.
#[derive(Default)]
pub(super) struct PendingWrites {
    /// One list per entry.
    table: Vec<Vec<Write>>,
    others: Vec<Write>,
    backlog: usize,
    sum: RecordSum,
    /// The sum of each record outside the table, by its key.
    other_sums: BTreeMap<Bytes, RecordSum>,
}

impl PendingWrites {
    /// Counts a record that the store has.
    pub(super) fn add_stored(&mut self, key: &Bytes, value: &[u8]) {
        match key.first() {
            Some(&TABLE) => self.sum.add(key, value),
            // A scanned key may share a large buffer.
            Some(_) | None => self.replace_other(Bytes::copy_from_slice(key), Some(value)),
        }
    }

    pub(super) fn add_table_writes(&mut self, entry: TableWrites) {
        self.sum += entry.difference;
        // Later entries need not wait for the store because of a single large one.
        self.backlog += entry.weight.min(BACKLOG_MAX / 2);
        if !entry.writes.is_empty() {
            self.table.push(entry.writes);
        }
    }

    /// Writes a record outside the table, or deletes it if `value` is `None`.
    pub(super) fn set(&mut self, key: Vec<u8>, value: Option<Bytes>) {
        let key = Bytes::from(key);
        self.replace_other(key.clone(), value.as_deref());
        self.backlog += 1;
        self.others.push(match value {
            Some(value) => Write::Put(key, value),
            None => Write::Delete(key),
        });
    }

    /// Returns about how many changes are pending. A large change counts as several.
    pub(super) fn backlog(&self) -> usize {
        self.backlog
    }

    pub(super) fn take(&mut self) -> WriteBatch {
        let mut lists = std::mem::take(&mut self.table);
        lists.push(std::mem::take(&mut self.others));
        self.backlog = 0;
        WriteBatch {
            lists,
            sum: self.sum,
        }
    }

    fn replace_other(&mut self, key: Bytes, value: Option<&[u8]>) {
        self.sum -= self.other_sums.remove(&key).unwrap_or_default();
        if let Some(value) = value {
            let mut sum = RecordSum::default();
            sum.add(&key, value);
            self.sum += sum;
            self.other_sums.insert(key, sum);
        }
    }
}

/// The writes of whole entries.
pub(super) struct WriteBatch {
    lists: Vec<Vec<Write>>,
    sum: RecordSum,
}

impl WriteBatch {
    /// Applies the writes atomically, together with the checksum.
    pub(super) fn write(self, store: &dyn StateStore) -> Result<(), StorageError> {
        let mut writes = Vec::with_capacity(self.lists.iter().map(Vec::len).sum::<usize>() + 1);
        writes.extend(self.lists.into_iter().flatten());
        writes.push(checksum::put(Some(self.sum)));
        store.write(Space::Table, writes)
    }
}
