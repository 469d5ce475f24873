//! Verifies at startup that a group's stored state and its log belong together.
//!
//! The two live in different files. A log is purged only up to a synced state, and a checkpoint
//! follows the entries that it refers to, so no crash can separate them. A gap proves that one of
//! them has lost data or is an older copy.

use warren_model::mutant;
use warren_storage::{LogStore, StorageError, StorageLocation};

use super::METADATA;
use super::records::{BASE, CLEARED, VOTE};
use crate::raft::LogId;

/// Fails unless the group's log continues a state that includes the entries up to `applied`.
/// `oldest_needed` is the oldest entry whose contents the state still refers to.
pub(crate) fn verify_state(
    store: &dyn LogStore,
    group: u64,
    applied: Option<LogId>,
    oldest_needed: Option<u64>,
) -> Result<(), StorageError> {
    let number = |name| -> Result<Option<u64>, StorageError> {
        let stored = store.get_record(group, name)?;
        Ok(stored.and_then(|stored| Some(u64::from_le_bytes(stored[..].try_into().ok()?))))
    };
    // The state of a replica whose removal was interrupted is about to be deleted.
    if number(CLEARED)?.is_some() {
        return Ok(());
    }
    if mutant!(StoredStateTrusted) {
        return Ok(());
    }
    let (base, bounds) = (number(BASE)?.unwrap_or(0), store.bounds(group)?);
    let first = bounds.purged_through.saturating_sub(base);
    let end = bounds.last.saturating_sub(base);
    let next = applied.map_or(0, |id| id.index + 1);
    let needed = oldest_needed.unwrap_or(next).min(next);
    let (missing, detail) = if needed < first {
        let detail = "the entry has been purged, but the stored state still needs it: the state store is older than the log";
        (needed, detail)
    } else if oldest_needed.is_some() && end < next {
        let detail = "the entry is missing, but the stored state refers to it: the log is older than the state store";
        (end, detail)
    } else if group == METADATA
        && applied.is_some()
        && bounds.last == 0
        && store.get_record(group, VOTE)?.is_none()
    {
        // Even a node that received its table as a snapshot has persisted its leader's vote first.
        let detail = "the state store has a routing table, but the Raft logs are missing";
        (0, detail)
    } else {
        return Ok(());
    };
    Err(StorageError::Corrupt {
        detail: detail.to_owned(),
        location: StorageLocation::LogEntry {
            group,
            index: base + missing + 1,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LeaderId;
    use bytes::Bytes;
    use warren_model::NodeId;
    use warren_storage::memory::Disk;
    use warren_storage::{LogEntry, Storage};

    const SHARD: u64 = 1;

    fn id(index: u64) -> Option<LogId> {
        let (term, node_id) = (1, NodeId(1));
        Some(LogId::new(LeaderId { term, node_id }, index))
    }

    #[test]
    fn state_must_reach_log_and_log_must_hold_its_messages() {
        for base in [0u64, 100] {
            let storage = Disk::new().open();
            let log = storage.log();
            let record = Bytes::copy_from_slice(&base.to_le_bytes());
            log.put_record(SHARD, BASE, record, Box::new(drop));
            let is_intact = |applied, oldest| verify_state(&*log, SHARD, applied, oldest).is_ok();
            log.purge(SHARD, base, Box::new(drop));
            assert!(is_intact(None, None));

            // The log now holds the Raft indexes 5 to 9.
            log.purge(SHARD, base + 5, Box::new(drop));
            let entry = |index| LogEntry {
                index: base + index + 1,
                bytes: Bytes::new(),
            };
            log.append(SHARD, (5..=9).map(entry).collect(), Box::new(drop));
            assert!(is_intact(id(4), None) && is_intact(id(9), Some(5)));
            assert!(is_intact(id(20), None), "a snapshot precedes its purge");
            assert!(!is_intact(None, None) && !is_intact(id(3), None));
            assert!(!is_intact(id(7), Some(4)) && !is_intact(id(10), Some(5)));

            let through = Bytes::copy_from_slice(&(base + 10).to_le_bytes());
            log.put_record(SHARD, CLEARED, through, Box::new(drop));
            assert!(is_intact(None, None), "the replica is being removed");
        }
    }

    #[test]
    fn table_without_metadata_log_is_corruption() {
        let storage = Disk::new().open();
        let log = storage.log();
        assert!(verify_state(&*log, METADATA, None, None).is_ok());
        assert!(verify_state(&*log, METADATA, id(7), None).is_err());
        log.put_record(METADATA, VOTE, Bytes::from_static(b"v"), Box::new(drop));
        assert!(verify_state(&*log, METADATA, id(7), None).is_ok());
    }
}
