//! Extends a closed replica's log with the later entries of a peer whose log is damaged.
//!
//! That peer cannot run, and may not discard its damaged tail while no intact replica is as
//! up-to-date. If the others have no quorum without it, no leader will ever make one so.
//!
//! # Invariants
//! The extended log is a prefix of the log of the leader that wrote its last entry, so log matching
//! holds. No entry is removed, and no leader is sent an acknowledgement, so nothing becomes committed.

use std::io;

use warren_model::NodeId;
use warren_model::ring::RecoveryEpoch;

use super::LogRepair;
use super::identity::leader_of;
use super::protocol::{self, Query};
use crate::raft::log::RaftLog;
use crate::raft::{Entry, LogId};

impl LogRepair<'_> {
    /// Returns the next entries that continue this log in the damaged log of `peer`, if any.
    pub(crate) async fn fetch_continuation(&self, peer: NodeId) -> io::Result<Vec<Entry>> {
        let position = self.log.run_blocking(RaftLog::position).await??;
        let Some(last) = position.last() else {
            return Ok(Vec::new());
        };
        let query = Query {
            group: self.log.group(),
            from: last.index + 1,
            until: u64::MAX,
            anchor: None,
            verifies: false,
        };
        let response = protocol::ask(self.wire, peer, query).await;
        let Some((offer, entries)) = response.filter(|(offer, _)| offer.has_damage) else {
            return Ok(Vec::new());
        };
        let (previous, epoch) = (offer.previous.map(LogId::from), self.log.epoch()?);
        let continues = entries
            .first()
            .is_some_and(|first| follows(first.log_id, last, previous));
        // A superseded replica is left to the recovery of its shard.
        let is_in_epoch =
            |entry: &Entry| RecoveryEpoch::of_term(leader_of(entry.log_id).term) == epoch;
        let is_usable = continues && entries.iter().all(is_in_epoch);
        Ok(if is_usable { entries } else { Vec::new() })
    }
}

/// Whether a peer's entry `first` directly follows the local entry `last`. `previous` is the peer's
/// entry at the index of `last`, unless that one is damaged or purged.
fn follows(first: LogId, last: LogId, previous: Option<LogId>) -> bool {
    first.index == last.index + 1 && (previous == Some(last) || leader_of(first) == leader_of(last))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LeaderId;

    fn id(term: u64, index: u64) -> LogId {
        let node_id = NodeId(1);
        LogId::new(LeaderId { term, node_id }, index)
    }

    #[test]
    fn entry_follows_only_its_own_predecessor() {
        let last = id(2, 7);
        assert!(follows(id(3, 8), last, Some(last)));
        assert!(follows(id(2, 8), last, None));
        assert!(!follows(id(3, 8), last, None));
        assert!(!follows(id(3, 8), last, Some(id(3, 7))));
        assert!(!follows(id(2, 9), last, Some(last)));
    }
}
