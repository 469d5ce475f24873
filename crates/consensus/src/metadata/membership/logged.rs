//! Finds the newest membership in the metadata log of a starting node.
//!
//! The state store lags behind the log, so after a crash its membership may list nodes that have
//! since left. The rollback check would wait for their reports forever.

use std::sync::Arc;

use warren_storage::LogStore;

use crate::raft::log::{METADATA, RaftLog};
use crate::raft::{EntryPayload, LogId, Membership};

/// Returns the last membership that was logged after `applied`, if any. Reads all those entries.
pub(crate) fn logged_membership(
    store: Arc<dyn LogStore>,
    applied: Option<LogId>,
) -> Option<Membership> {
    let mut newest = None;
    let replayed = RaftLog::open_offline(store, METADATA).and_then(|log| {
        log.replay(applied, |entry| {
            if let EntryPayload::Membership(membership) = entry.payload {
                newest = Some(membership);
            }
            Ok(())
        })
    });
    // The group reads the same entries when it starts, and its recovery handles the failure.
    if let Err(error) = replayed {
        tracing::warn!(%error, "failed to read the membership from the metadata log");
    }
    newest
}
