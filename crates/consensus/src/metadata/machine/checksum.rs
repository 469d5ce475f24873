//! The checksum over the metadata group's stored records, by which a start detects that the state
//! store has lost some of them.
//!
//! Every write of the records also writes this one. It is part of a snapshot too.
//!
//! ```text
//! 'd'   version (1) [the `RecordSum` of all other records (8)]
//! ```
//!
//! The sum is absent if a read failed while [`write()`] updated it. The next write has it again.

use bytes::Bytes;
use warren_model::{FeatureLevel, mutant};
use warren_storage::{RecordSum, Space, StateStore, StorageError, StorageLocation, Write};

use crate::raft::entry::{Malformed, VERSION, strip_version};
use crate::replay_rules;

pub(crate) const KEY: &[u8] = b"d";

/// Applies `writes` atomically, together with the checksum. This reads the previous values, so it also
/// serves for records that the applied state does not include.
pub(crate) fn write(store: &dyn StateStore, mut writes: Vec<Write>) -> Result<(), StorageError> {
    // The write itself needs no read, so a failed one must not stop the group.
    let sum = sum_after(store, &writes).inspect_err(|error| {
        tracing::warn!(%error, "failed to update the checksum of the stored routing table");
    });
    writes.push(put(sum.ok()));
    store.write(Space::Table, writes)
}

/// Atomically replaces all records, and adds their checksum.
pub(super) fn replace(
    store: &dyn StateStore,
    records: impl Iterator<Item = (Vec<u8>, Vec<u8>)>,
) -> Result<(), StorageError> {
    let (mut writes, mut sum) = (vec![Write::DeleteAll], RecordSum::default());
    for (key, value) in records {
        sum.add(&key, &value);
        writes.push(Write::Put(key.into(), value.into()));
    }
    writes.push(put(Some(sum)));
    store.write(Space::Table, writes)
}

/// Returns the write that stores `sum`.
pub(super) fn put(sum: Option<RecordSum>) -> Write {
    let mut value = vec![VERSION];
    value.extend(sum.into_iter().flat_map(RecordSum::to_bytes));
    Write::Put(Bytes::from_static(KEY), value.into())
}

fn sum_after(store: &dyn StateStore, writes: &[Write]) -> Result<RecordSum, StorageError> {
    let stored = store.get(Space::Table, KEY)?;
    let before = match stored.and_then(|value| decode(&value).ok()?) {
        Some(sum) => sum,
        None => {
            let is_own = |(key, _): &(Bytes, Bytes)| key == KEY;
            let records = store.scan(Space::Table)?;
            RecordSum::of(Box::new(
                records.filter(move |record| !record.as_ref().is_ok_and(is_own)),
            ))?
        }
    };
    before.after(store, Space::Table, writes)
}

fn decode(value: &[u8]) -> Result<Option<RecordSum>, Malformed> {
    match strip_version(value, "checksum")? {
        [] => Ok(None),
        sum => sum
            .try_into()
            .map(RecordSum::from_bytes)
            .map(Some)
            .map_err(|error| Malformed::new("checksum", error)),
    }
}

/// Fails if the records of a received snapshot do not match the checksum among them.
pub(crate) fn verify_received(records: &[(Bytes, Bytes)]) -> Result<(), Malformed> {
    let mut verifier = RecordVerifier::default();
    for (key, value) in records {
        verifier.add(key, value)?;
    }
    verifier
        .check_sum()
        .map_err(|error| Malformed::new("snapshot", error))
}

/// Verifies the records as they are loaded.
#[derive(Default)]
pub(super) struct RecordVerifier {
    loaded: RecordSum,
    has_checksum_record: bool,
    expected: Option<RecordSum>,
}

impl RecordVerifier {
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Malformed> {
        if key == KEY {
            (self.has_checksum_record, self.expected) = (true, decode(value)?);
        } else {
            self.loaded.add(key, value);
        }
        Ok(())
    }

    /// Fails if the records differ from those that were written.
    pub(super) fn check_sum(&self) -> Result<(), StorageError> {
        let differs = self.expected.is_some_and(|sum| sum != self.loaded);
        fail_if(
            differs,
            "records of the routing table are missing or outdated",
        )
    }

    /// Fails if a table at `level` must have a checksum, but has none.
    pub(super) fn check_presence(&self, level: FeatureLevel) -> Result<(), StorageError> {
        let is_missing = replay_rules::requires_checksum(level) && !self.has_checksum_record;
        fail_if(is_missing, "the checksum of the routing table is missing")
    }
}

fn fail_if(is_damaged: bool, detail: &str) -> Result<(), StorageError> {
    if mutant!(StoredStateTrusted) {
        return Ok(());
    }
    if !is_damaged {
        return Ok(());
    }
    Err(StorageError::Corrupt {
        detail: detail.to_owned(),
        location: StorageLocation::State {
            space: Space::Table,
        },
    })
}
