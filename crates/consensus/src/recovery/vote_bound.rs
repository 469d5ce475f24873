//! Vote lower bounds for a node whose data may be a restored backup. The module does no I/O.
//!
//! Such a node may have forgotten votes and acknowledged entries. Any of them that counted towards
//! a quorum is also on another voter's disk: the acknowledged entry, or the candidate's own vote.
//! So if the node collects the [`RaftPosition`] of every peer and acts as if it had reached the
//! highest one itself, it cannot contradict anything it has forgotten. That position is its **lower
//! bound** in the group until it really reaches it.
//!
//! # Invariants
//! - A peer's contribution to a bound never rises: progress after its first report cannot depend on
//!   anything that this node has forgotten.
//! - The contribution can fall. A peer that no longer votes or has lost its data cannot be elected,
//!   and keeping its position would prevent every other candidate from winning.

use std::collections::{BTreeMap, BTreeSet};

use crate::raft::LogId;
use crate::raft::position::RaftPosition;

/// The peers' reported positions, from which each group's lower bound is derived.
#[derive(Clone, PartialEq, Debug)]
pub(crate) struct VoteLowerBounds {
    /// Names of the other members, from the newest membership reported. Nodes may have joined or
    /// left since the backup was taken.
    others: BTreeSet<String>,
    others_as_of: Option<LogId>,
    /// Reported positions by node name and group.
    reported: BTreeMap<String, BTreeMap<u64, RaftPosition>>,
}

impl VoteLowerBounds {
    pub(crate) fn new(others: BTreeSet<String>, as_of: Option<LogId>) -> Self {
        Self {
            others,
            others_as_of: as_of,
            reported: BTreeMap::new(),
        }
    }

    /// Records the other members according to some node's log, if its membership entry `as_of` is
    /// the newest seen.
    pub(crate) fn record_members(&mut self, others: BTreeSet<String>, as_of: Option<LogId>) {
        if as_of > self.others_as_of {
            (self.others, self.others_as_of) = (others, as_of);
        }
    }

    /// Records a node's positions in the groups in which it votes.
    pub(crate) fn record_positions(&mut self, name: &str, positions: Vec<(u64, RaftPosition)>) {
        let before = self.reported.get(name);
        let lowered = |(group, position): (u64, RaftPosition)| match before {
            Some(before) => Some((group, before.get(&group)?.lower(position))),
            None => Some((group, position)),
        };
        let current: BTreeMap<_, _> = positions.into_iter().filter_map(lowered).collect();
        debug_assert!(
            before.is_none_or(|before| {
                current
                    .iter()
                    .all(|(group, position)| before[group].covers(*position))
            }),
            "a peer's contribution to a bound must not rise"
        );
        self.reported.insert(name.to_owned(), current);
    }

    /// Returns the names of the members that have not reported.
    pub(crate) fn awaited_peers(&self) -> Vec<String> {
        let is_missing = |name: &&String| !self.reported.contains_key(*name);
        self.others.iter().filter(is_missing).cloned().collect()
    }

    pub(crate) fn for_group(&self, group: u64) -> Option<RaftPosition> {
        let all = self
            .reported
            .values()
            .filter_map(|reported| reported.get(&group));
        all.copied().reduce(RaftPosition::higher)
    }
}

#[cfg(test)]
mod tests {
    use warren_model::NodeId;

    use super::*;
    use crate::raft::entry::LogIdRecord;

    fn last(term: u64, index: u64) -> Option<LogIdRecord> {
        Some(LogIdRecord {
            term,
            leader: NodeId(5),
            index,
        })
    }

    fn position(term: u64, last: Option<LogIdRecord>) -> RaftPosition {
        let vote = (term, NodeId(5));
        RaftPosition { vote, last }
    }

    fn names(names: &[&str]) -> BTreeSet<String> {
        names.iter().copied().map(String::from).collect()
    }

    #[test]
    fn newest_membership_determines_awaited_peers() {
        let at = |index| last(1, index).map(LogId::from);
        let mut bounds = VoteLowerBounds::new(names(&["b", "c"]), at(5));
        bounds.record_positions("b", Vec::new());
        bounds.record_members(names(&["b"]), at(4));
        assert_eq!(bounds.awaited_peers(), ["c"]);
        bounds.record_members(names(&["b", "d"]), at(6));
        assert_eq!(bounds.awaited_peers(), ["d"]);
    }

    #[test]
    fn lower_bound_is_max_of_peers_and_never_rises() {
        let mut bounds = VoteLowerBounds::new(names(&["b", "c"]), None);
        bounds.record_positions("b", vec![(1, position(3, last(3, 9)))]);
        assert_eq!(bounds.awaited_peers(), ["c"]);
        bounds.record_positions("c", vec![(1, position(4, last(2, 20)))]);
        assert!(bounds.awaited_peers().is_empty());
        assert_eq!(bounds.for_group(1), Some(position(4, last(3, 9))));
        let later = position(7, last(7, 30));
        bounds.record_positions("b", vec![(1, later), (2, later)]);
        assert_eq!(bounds.for_group(1), Some(position(4, last(3, 9))));
        assert_eq!(bounds.for_group(2), None);
        bounds.record_positions("b", Vec::new());
        assert_eq!(bounds.for_group(1), Some(position(4, last(2, 20))));
    }
}
