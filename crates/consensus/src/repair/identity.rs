//! Decides whether a peer's entries are the same as this node's damaged ones.
//!
//! An entry's term is stored inside it, and is lost with it. Raft's log matching stands in: a leader
//! never changes its own log, so two logs that each have an entry of one leader are identical up to
//! the lower of those two indexes.

use std::io;
use std::ops::Range;

use super::GroupState;
use super::protocol::Offer;
use crate::raft::log::RaftLog;
use crate::raft::{Entry, LeaderId, LogId};

/// The evidence about a run of damaged entries in the readable part of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Identity {
    /// The log has this entry at or after the end of the run.
    Anchored(LogId),
    /// The run ends the log of a group that is not open, and its leaders are unknown. The entries of
    /// the leader that this node voted for may take its place, as they would in an append.
    Tail {
        /// The entry before the run.
        previous: Option<LogId>,
        /// That leader, and the last index of the log.
        last: LogId,
    },
    Unknown,
}

impl Identity {
    /// Examines the entries around `run`. Blocks on the disk.
    pub(super) fn of(log: &RaftLog, run: Range<u64>, group_state: GroupState) -> io::Result<Self> {
        if let Some(later) = log.first_intact(run.end..u64::MAX) {
            return Ok(Self::Anchored(later));
        }
        if let GroupState::Open(last) = group_state {
            let last = last.filter(|last| last.index + 1 >= run.end);
            return Ok(last.map_or(Self::Unknown, Self::Anchored));
        }
        let (leader, end) = (log.voted_for()?, log.indexes()?.end);
        let previous = run.start.checked_sub(1).map(|index| log.id_at(index));
        if end < run.end || previous == Some(None) {
            return Ok(Self::Unknown);
        }
        let (previous, last) = (previous.flatten(), LogId::new(leader, end - 1));
        // Leaders ascend within a log, and none is later than the vote.
        let is_by_one_leader = previous.is_some_and(|previous| leader_of(previous) == leader);
        Ok(match is_by_one_leader {
            true => Self::Anchored(last),
            false => Self::Tail { previous, last },
        })
    }

    /// Returns the index up to which entries are fetched for a run that was known to end at `end`.
    pub(super) fn end_of_run(self, end: u64) -> u64 {
        match self {
            Self::Tail { last, .. } => last.index + 1,
            Self::Anchored(_) | Self::Unknown => end,
        }
    }

    /// Returns the index at which the peer should report the id of its entry.
    pub(super) fn anchor(self) -> Option<u64> {
        match self {
            Self::Anchored(id) | Self::Tail { last: id, .. } => Some(id.index),
            Self::Unknown => None,
        }
    }

    /// Whether proven entries may differ from the damaged ones.
    pub(super) fn may_change_entries(self) -> bool {
        matches!(self, Self::Tail { .. })
    }

    /// Returns how many of a peer's consecutive `entries` may replace the damaged ones.
    pub(super) fn count_proven(self, offer: &Offer, entries: &[Entry]) -> usize {
        let count_before = |anchor: LogId| {
            let is_witness = |id: LogId| leader_of(id) == leader_of(anchor);
            let ids = entries.iter().map(|entry| entry.log_id);
            let witness = ids
                .chain(offer.later.map(LogId::from))
                .rfind(|id| is_witness(*id));
            witness.map_or(0, |witness| {
                let through = witness.index.min(anchor.index);
                entries.partition_point(|entry| entry.log_id.index <= through)
            })
        };
        match self {
            Self::Anchored(anchor) => count_before(anchor),
            Self::Tail { previous, last } => {
                // A part of the run is not enough: its rest may become readable, and be of another
                // history.
                let first = previous.map_or(0, |previous| previous.index + 1);
                let is_whole = offer.previous.map(LogId::from) == previous
                    && entries.first().is_some_and(|e| e.log_id.index == first)
                    && count_before(last) as u64 == last.index + 1 - first;
                if is_whole { count_before(last) } else { 0 }
            }
            Self::Unknown => 0,
        }
    }
}

pub(super) fn leader_of(id: LogId) -> LeaderId {
    *id.committed_leader_id()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::EntryPayload;
    use openraft::entry::RaftEntry;
    use warren_model::NodeId;

    fn id(term: u64, index: u64) -> LogId {
        let node_id = NodeId(1);
        LogId::new(LeaderId { term, node_id }, index)
    }

    /// Counts the proven entries of a peer that has entries of `terms` from index 5 on.
    fn count(identity: Identity, previous: u64, terms: &[u64], later: Option<LogId>) -> usize {
        let entry = |(term, index): (&u64, u64)| Entry::new(id(*term, index), EntryPayload::Blank);
        let entries: Vec<Entry> = terms.iter().zip(5..).map(entry).collect();
        let offer = Offer {
            previous: Some(id(previous, 4).into()),
            later: later.map(Into::into),
            ..Offer::default()
        };
        identity.count_proven(&offer, &entries)
    }

    #[test]
    fn entries_need_witness_by_leader_of_anchor() {
        let anchored = Identity::Anchored(id(3, 8));
        assert_eq!(count(anchored, 1, &[1, 2, 3], None), 3);
        assert_eq!(count(anchored, 1, &[1, 2, 2], Some(id(3, 9))), 3);
        assert_eq!(count(anchored, 1, &[2, 3, 4], Some(id(4, 8))), 2);
        assert_eq!(count(anchored, 1, &[1, 2, 2], Some(id(2, 8))), 0);
        assert_eq!(count(anchored, 1, &[1, 4, 4], Some(id(4, 8))), 0);
    }

    #[test]
    fn tail_is_replaced_only_whole_and_by_leader_of_vote() {
        let (previous, last) = (Some(id(1, 4)), id(3, 6));
        let tail = Identity::Tail { previous, last };
        assert_eq!(count(tail, 1, &[1, 3], None), 2);
        assert_eq!(count(tail, 1, &[1, 2], Some(id(3, 7))), 2);
        assert_eq!(count(tail, 1, &[3], None), 0);
        assert_eq!(count(tail, 2, &[3, 3], None), 0);
        assert_eq!(count(tail, 1, &[1, 4], None), 0);
    }
}
