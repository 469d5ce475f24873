//! Reports local shard replicas that should be running but are not.
//!
//! The placer records each failure to open a replica. Health checks report it at once. If the cause
//! is the replica's stored data, the recovery supervisor also treats it as corruption and resyncs
//! the node. A damaged log entry does not count, because it is repaired in place.

use crate::placement::PlacementView;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use warren_consensus::ShardOpenError;
use warren_model::ShardId;
use warren_storage::StorageError;

/// The number of consecutive attempts that must blame the stored data before it counts as corrupt.
/// A transient read error can look like malformed data.
const CORRUPT_ATTEMPTS_MIN: u32 = 3;

/// The replicas whose last attempt to open failed.
#[derive(Debug, Default)]
pub(super) struct OpenFailures(Mutex<BTreeMap<ShardId, OpenFailure>>);

#[derive(Debug)]
struct OpenFailure {
    error: ShardOpenError,
    /// The number of consecutive attempts that blamed the stored data.
    corrupt_attempts: u32,
}

impl OpenFailures {
    pub(super) fn record(&self, shard: ShardId, error: ShardOpenError) {
        let blames_data = match &error {
            ShardOpenError::Malformed { .. } => true,
            ShardOpenError::Storage { source, .. } => {
                matches!(source, StorageError::Corrupt { .. })
            }
            ShardOpenError::DamagedEntry { .. }
            | ShardOpenError::Raft { .. }
            | ShardOpenError::Stopped => false,
        };
        let mut failures = self.0.lock();
        let earlier = failures.get(&shard).map_or(0, |last| last.corrupt_attempts);
        let corrupt_attempts = if blames_data {
            earlier.saturating_add(1)
        } else {
            0
        };
        failures.insert(
            shard,
            OpenFailure {
                error,
                corrupt_attempts,
            },
        );
    }

    /// Forgets the failure of a replica that has opened or is no longer needed.
    pub(super) fn clear(&self, shard: ShardId) {
        self.0.lock().remove(&shard);
    }

    pub(super) fn shards(&self) -> Vec<ShardId> {
        self.0.lock().keys().copied().collect()
    }

    /// Whether a damaged entry that the replica has yet to apply keeps it from opening.
    pub(super) fn has_damaged_entry(&self, shard: ShardId) -> bool {
        let failures = self.0.lock();
        let error = failures.get(&shard).map(|last| &last.error);
        matches!(error, Some(ShardOpenError::DamagedEntry { .. }))
    }

    fn corrupt_shards(&self) -> Vec<ShardId> {
        let failures = self.0.lock();
        let corrupt = failures
            .iter()
            .filter(|(_, last)| last.corrupt_attempts >= CORRUPT_ATTEMPTS_MIN);
        corrupt.map(|(shard, _)| *shard).collect()
    }

    fn first_with(&self, corrupt_attempts_min: u32) -> Option<String> {
        let failures = self.0.lock();
        let found = failures
            .values()
            .find(|last| last.corrupt_attempts >= corrupt_attempts_min);
        found.map(|last| last.error.to_string())
    }
}

impl PlacementView {
    /// Describes a local replica that failed to open or has stopped, if there is one.
    pub fn replica_failure(&self) -> Option<String> {
        let stopped = |shard: ShardId| {
            let failure = self.shards.status(shard)?.failure?;
            Some(format!(
                "the replica of shard {} has stopped: {failure}",
                shard.0
            ))
        };
        let unopened = self.inbox.open_failures.first_with(0);
        unopened.or_else(|| self.shards.shards().into_iter().find_map(stopped))
    }

    /// Returns the local replicas that corrupt data keeps from running.
    pub fn corrupt_replicas(&self) -> Vec<ShardId> {
        if self.storage.failure().is_some() {
            return Vec::new();
        }
        let mut shards = self.inbox.open_failures.corrupt_shards();
        if self.storage.corruption().is_some() {
            let has_stopped = |shard: &ShardId| {
                self.shards
                    .status(*shard)
                    .is_some_and(|status| status.failure.is_some())
            };
            shards.extend(self.shards.shards().into_iter().filter(has_stopped));
        }
        shards
    }

    /// Describes a local replica whose stored data keeps it from opening, if there is one.
    pub fn replica_corruption(&self) -> Option<String> {
        // Opening a replica also writes, so it fails with intact data once the storage has stopped.
        let corruption = self.inbox.open_failures.first_with(CORRUPT_ATTEMPTS_MIN);
        corruption.filter(|_| self.storage.failure().is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_data_errors_count_as_corruption() {
        let (failures, shard) = (OpenFailures::default(), ShardId(3));
        let (reason, source) = ("truncated".to_owned(), StorageError::Closed);
        let malformed = ShardOpenError::Malformed { shard, reason };
        for _ in 0..CORRUPT_ATTEMPTS_MIN {
            assert_eq!(failures.first_with(CORRUPT_ATTEMPTS_MIN), None);
            failures.record(shard, malformed.clone());
        }
        assert_eq!(
            failures.first_with(CORRUPT_ATTEMPTS_MIN),
            Some(malformed.to_string())
        );
        failures.record(shard, ShardOpenError::Storage { shard, source });
        assert_eq!(failures.first_with(CORRUPT_ATTEMPTS_MIN), None);
        assert!(failures.first_with(0).is_some());
        failures.clear(shard);
        assert_eq!(failures.first_with(0), None);
    }
}
