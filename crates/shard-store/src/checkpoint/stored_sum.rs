//! The checksum over the records of a shard's current generation, by which loading detects that the
//! state store has lost some of them.
//!
//! It is part of the record that names the current generation, so it cannot be lost by itself. It is
//! local to each replica, and no snapshot carries it.

use super::state_keys::{self, CurrentGeneration};
use crate::Generation;
use warren_storage::{RecordSum, Space, StorageError, Write};

impl Generation {
    /// Returns the write that makes this generation current, with the checksum of its records after
    /// `writes`. It must follow them in one atomic batch.
    ///
    /// Returns `None` if a read fails, which must not fail the checkpoint; the next one then computes
    /// the checksum again.
    pub(crate) fn put_checksum(&self, writes: &[Write]) -> Option<Write> {
        let sum = self.sum_after(writes).inspect_err(|error| {
            tracing::warn!(target: crate::LOG_TARGET, shard = self.shard.0, %error, "failed to update the checksum of a shard's checkpoint");
        });
        let current = CurrentGeneration {
            number: self.number,
            sum: Some(sum.ok()?),
        };
        Some(current.put(self.shard))
    }

    /// Adds the checksum to a snapshot that has just been installed as this generation.
    pub fn add_checksum(&self) -> Result<(), StorageError> {
        let write = self.put_checksum(&[]);
        write.map_or(Ok(()), |write| self.store.write(Space::Queue, vec![write]))
    }

    fn sum_after(&self, writes: &[Write]) -> Result<RecordSum, StorageError> {
        let store = &*self.store;
        let stored = CurrentGeneration::read(store, self.shard)?;
        let before = match stored.filter(|stored| stored.number == self.number) {
            Some(CurrentGeneration { sum: Some(sum), .. }) => sum,
            Some(_) | None => {
                RecordSum::of(state_keys::scan_generation(store, self.shard, self.number)?)?
            }
        };
        let current_key = CurrentGeneration::key(self.shard);
        let is_current =
            |write: &&Write| matches!(write, Write::Put(key, _) if *key == current_key);
        let records = writes.iter().filter(|write| !is_current(write));
        before.after(store, Space::Queue, records)
    }
}
