//! [`RecordSum`], a checksum over a set of records in the state store.
//!
//! An engine verifies the bytes that it serves, but cannot always detect that a key is missing or
//! has an older value. The owner of a set of records therefore stores their sum in every write that
//! changes them, and verifies it when it loads them.
//!
//! [`RecordSum::after`] derives the next sum from the store's contents alone, and reads the previous value
//! of each key that changes. An owner that knows those values calls [`RecordSum::remove`] instead.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Scan, Space, StateStore, StorageError, Write};

/// The wrapping sum of the checksums of records. It does not depend on their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecordSum(u64);

impl RecordSum {
    /// Returns the sum of all records of a scan.
    pub fn of(records: Scan) -> Result<Self, StorageError> {
        let mut sum = Self::default();
        for record in records {
            let (key, value) = record?;
            sum.add(&key, &value);
        }
        Ok(sum)
    }

    /// Adds a record.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_add(checksum(key, value));
    }

    /// Removes a record. The result may be a difference, to be added to another sum.
    pub fn remove(&mut self, key: &[u8], value: &[u8]) {
        self.0 = self.0.wrapping_sub(checksum(key, value));
    }

    /// Returns the sum as it will be once `writes` have been applied to `store`. The caller must
    /// prevent other writes to these keys until then.
    pub fn after<'a>(
        mut self,
        store: &dyn StateStore,
        space: Space,
        writes: impl IntoIterator<Item = &'a Write>,
    ) -> Result<Self, StorageError> {
        // Reading in key order lets neighbouring keys share the engine's blocks.
        for (key, new) in final_values(store, space, writes)? {
            if let Some(old) = store.get(space, &key)? {
                self.remove(&key, &old);
            }
            if let Some(new) = new {
                self.add(&key, new);
            }
        }
        Ok(self)
    }

    /// Returns the stored format.
    #[must_use]
    pub fn to_bytes(self) -> [u8; 8] {
        self.0.to_le_bytes()
    }

    /// Decodes the stored format.
    #[must_use]
    pub fn from_bytes(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes))
    }
}

impl std::ops::AddAssign for RecordSum {
    fn add_assign(&mut self, other: Self) {
        self.0 = self.0.wrapping_add(other.0);
    }
}

impl std::ops::SubAssign for RecordSum {
    fn sub_assign(&mut self, other: Self) {
        self.0 = self.0.wrapping_sub(other.0);
    }
}

/// Returns the value that each affected key has after `writes`, or `None` if it is deleted.
fn final_values<'a>(
    store: &dyn StateStore,
    space: Space,
    writes: impl IntoIterator<Item = &'a Write>,
) -> Result<BTreeMap<Bytes, Option<&'a Bytes>>, StorageError> {
    let mut values = BTreeMap::new();
    for write in writes {
        let (from, until): (&[u8], Option<&[u8]>) = match write {
            Write::Put(key, value) => {
                values.insert(key.clone(), Some(value));
                continue;
            }
            Write::Delete(key) => {
                values.insert(key.clone(), None);
                continue;
            }
            Write::DeleteRange(from, until) if from >= until => continue,
            Write::DeleteRange(from, until) => (from, Some(until)),
            Write::DeleteAll => (&[], None),
        };
        values.retain(|key, _| key[..] < *from || until.is_some_and(|until| key[..] >= *until));
        for record in store.scan_range(space, from, until)? {
            values.insert(record?.0, None);
        }
    }
    Ok(values)
}

/// The CRC-32C of the key's length, the key and the value. One is added, so that no record counts
/// as zero.
fn checksum(key: &[u8], value: &[u8]) -> u64 {
    let length = crc32c::crc32c(&(key.len() as u64).to_le_bytes());
    let record = crc32c::crc32c_append(crc32c::crc32c_append(length, key), value);
    u64::from(record) + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Storage;
    use crate::memory::Disk;

    #[test]
    fn sum_after_random_writes_equals_sum_of_scan() {
        let mut rng = warren_test_support::Rng::new(1);
        let storage = Disk::new().open();
        let (store, mut sum) = (storage.state(), RecordSum::default());
        for _ in 0..500 {
            let mut writes = Vec::new();
            for _ in 0..rng.below(8) {
                let [a, b] = [(); 2].map(|()| Bytes::from(vec![rng.below(16) as u8]));
                writes.push(match rng.below(30) {
                    0 => Write::DeleteAll,
                    1..4 => Write::DeleteRange(a, b),
                    4..10 => Write::Delete(a),
                    _ => Write::Put(a, b),
                });
            }
            sum = sum.after(&*store, Space::Table, &writes).unwrap();
            store.write(Space::Table, writes).unwrap();
            assert_eq!(Ok(sum), RecordSum::of(store.scan(Space::Table).unwrap()));
        }
    }

    #[test]
    fn sum_matches_golden_bytes() {
        let mut sum = RecordSum::default();
        sum.add(b"key", b"value");
        assert_eq!(sum.to_bytes(), [216, 193, 160, 53, 0, 0, 0, 0]);
    }
}
