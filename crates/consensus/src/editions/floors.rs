//! What a node whose data may be a copy can have promised at most: how far the others have come in
//! each group. Pure.
//!
//! A promise that has counted is on the disk of another voter, too: the entry that was
//! acknowledged, or the vote of the candidate who was voted for. So a node that has the [`RaftPosition`]
//! of all others, and behaves as if it had come as far itself, breaks none that it has forgotten.
//! That is its **floor** in a group, until it has come so far.
//!
//! # Invariants
//! - Floors only sink: what a node reaches after its first answer, it was not promised before. They
//!   do sink, since one that votes no more, or has lost its data, cannot be elected, and nobody
//!   else could be.

use std::collections::{BTreeMap, BTreeSet};

use rkyv::{Archive, Deserialize, Serialize};
use warren_model::NodeId;

use crate::entry::{LogIdRecord, VoteRecord};
use crate::raft::LogId;
use crate::wire::{Reply, Request};

/// How far a node has come in a group.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub(crate) struct RaftPosition {
    /// The term of its vote, and who has it.
    pub(crate) vote: (u64, NodeId),
    /// The last entry of its log.
    pub(crate) last: Option<LogIdRecord>,
}

impl RaftPosition {
    fn last(self) -> Option<LogId> {
        self.last.map(LogId::from)
    }

    fn higher(self, other: Self) -> Self {
        Self {
            vote: self.vote.max(other.vote),
            last: self.last().max(other.last()).map(Into::into),
        }
    }

    fn lower(self, other: Self) -> Self {
        Self {
            vote: self.vote.min(other.vote),
            last: self.last().min(other.last()).map(Into::into),
        }
    }

    /// Whether it is as far as the other, in vote and in log.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.higher(other) == self
    }

    /// The answer of a replica that has come so far, if that is a refusal. It has the vote, which
    /// is how the sender learns of the term.
    pub(crate) fn refusal(self, request: &Request) -> Option<Reply> {
        let (term, node) = self.vote;
        let vote = VoteRecord {
            term,
            node,
            committed: false,
        };
        let is_deposed = |leader: &VoteRecord| (leader.term, leader.node) < self.vote;
        match request {
            Request::Vote(candidacy) | Request::PreVote(candidacy) => {
                // Whom this term's vote went to, if to anybody, may be forgotten.
                let is_late = candidacy.vote.term <= term;
                let refusal = Reply::Vote {
                    vote,
                    granted: false,
                    last: self.last,
                };
                (is_late || candidacy.last.map(LogId::from) < self.last()).then_some(refusal)
            }
            Request::Append { vote: leader, .. } => {
                is_deposed(leader).then_some(Reply::HigherVote(vote))
            }
            Request::Snapshot { end, .. } => {
                is_deposed(&end.as_ref()?.vote).then_some(Reply::Snapshot { vote })
            }
            Request::Transfer { .. }
            | Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. }
            | Request::NodeUpCheck
            | Request::Positions => None,
        }
    }
}

/// The others' answers.
#[derive(Debug)]
pub(crate) struct VoteLowerBounds {
    /// Names of the other members, by the newest membership that was heard of: nodes may have come
    /// and gone since the copy was made.
    others: BTreeSet<String>,
    others_as_of: Option<LogId>,
    /// By name and group.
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

    /// Somebody's log has these members beside this node, from that entry on.
    pub(crate) fn record_members(&mut self, others: BTreeSet<String>, as_of: Option<LogId>) {
        if as_of > self.others_as_of {
            (self.others, self.others_as_of) = (others, as_of);
        }
    }

    /// A node says how far it has come in the groups that it votes in.
    pub(crate) fn record_positions(&mut self, name: &str, positions: Vec<(u64, RaftPosition)>) {
        let before = self.reported.get(name);
        let lowered = |(group, position): (u64, RaftPosition)| match before {
            Some(before) => Some((group, before.get(&group)?.lower(position))),
            None => Some((group, position)),
        };
        let current = positions.into_iter().filter_map(lowered).collect();
        self.reported.insert(name.to_owned(), current);
    }

    /// Names of those whose answer is missing.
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
    use super::*;
    use crate::wire::Candidacy;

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

    fn vote(term: u64, node: u64) -> VoteRecord {
        VoteRecord {
            term,
            node: NodeId(node),
            committed: false,
        }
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

    #[test]
    fn candidate_needs_later_term_and_up_to_date_log() {
        let bound = position(4, last(3, 9));
        for (term, last, is_refused) in [
            (5, last(3, 9), false),
            (5, last(4, 2), false),
            (5, last(3, 8), true),
            (5, None, true),
            (4, last(3, 9), true),
        ] {
            let candidacy = Candidacy {
                vote: vote(term, 9),
                last,
                transfer: false,
            };
            let refusal = is_refused.then_some(Reply::Vote {
                vote: vote(4, 5),
                granted: false,
                last: bound.last,
            });
            for request in [Request::Vote(candidacy), Request::PreVote(candidacy)] {
                assert_eq!(bound.refusal(&request), refusal, "{request:?}");
            }
        }
    }

    #[test]
    fn append_from_deposed_leader_is_refused() {
        let refusal = |term, node| {
            position(4, None).refusal(&Request::Append {
                vote: vote(term, node),
                previous: None,
                committed: None,
            })
        };
        assert_eq!(refusal(3, 9), Some(Reply::HigherVote(vote(4, 5))));
        assert_eq!([refusal(4, 5), refusal(5, 1)], [None, None]);
    }
}
