//! Interprets the position in a shard's checkpoint, before the shard's group is opened.

use warren_model::ShardId;
use warren_storage::{LogStore, StorageError};

use crate::raft::log::{group_of, verify};
use crate::shards::ShardPosition;

/// Returns the index and term of the last entry that a checkpoint at `position` includes.
#[must_use]
pub fn checkpointed_entry(position: &[u8]) -> Option<(u64, u64)> {
    let applied = ShardPosition::decode(position).ok()?.applied?;
    Some((applied.index, applied.committed_leader_id().term))
}

/// Verifies that a shard's log continues its checkpoint at `position`, or starts at the beginning
/// if there is none. `oldest_needed` is the oldest entry whose contents the checkpoint refers to.
///
/// # Errors
/// Fails if the log cannot be read, and with [`StorageError::Corrupt`] if it lacks needed entries.
pub fn verify_checkpoint(
    log: &dyn LogStore,
    shard: ShardId,
    position: Option<&[u8]>,
    oldest_needed: Option<u64>,
) -> Result<(), StorageError> {
    // Opening the group reports a malformed position.
    let Ok(position) = position.map(ShardPosition::decode).transpose() else {
        return Ok(());
    };
    let applied = position.and_then(|position| position.applied);
    verify::verify_state(log, group_of(shard), applied, oldest_needed)
}
