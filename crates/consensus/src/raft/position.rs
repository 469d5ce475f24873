//! [`RaftPosition`]: how far a node has come in one group. A node whose data may be a restored
//! backup uses its peers' positions as lower bounds on the votes and leaders that it accepts.

use rkyv::{Archive, Deserialize, Serialize};
use warren_model::NodeId;
use warren_model::ring::RecoveryEpoch;

use crate::raft::LogId;
use crate::raft::entry::{LogIdRecord, VoteRecord};
use crate::raft::messages::{Reply, Request};

/// The source of this node's lower bounds.
pub(crate) trait LowerBounds: Send + Sync + 'static {
    /// Returns the lower bound that Raft requests in `group` are checked against.
    fn enforced_bound(&self, group: u64) -> Option<RaftPosition>;
}

/// A node's vote and last log id in one group.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
pub(crate) struct RaftPosition {
    /// The term of the vote, and the node voted for.
    pub(crate) vote: (u64, NodeId),
    /// The last entry in the log.
    pub(crate) last: Option<LogIdRecord>,
}

impl RaftPosition {
    pub(crate) fn last(self) -> Option<LogId> {
        self.last.map(LogId::from)
    }

    pub(crate) fn higher(self, other: Self) -> Self {
        Self {
            vote: self.vote.max(other.vote),
            last: self.last().max(other.last()).map(Into::into),
        }
    }

    pub(crate) fn lower(self, other: Self) -> Self {
        Self {
            vote: self.vote.min(other.vote),
            last: self.last().min(other.last()).map(Into::into),
        }
    }

    /// Whether both the vote and the log are at least as advanced as in `other`.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.higher(other) == self
    }

    /// Whether this bound restricts a replica of `epoch`. A superseded replica ignores the bound of
    /// a later epoch, because a refusal would reveal a term of that epoch.
    pub(crate) fn applies_in(self, epoch: RecoveryEpoch) -> bool {
        RecoveryEpoch::of_term(self.vote.0) <= epoch
    }

    pub(crate) fn vote_record(self) -> VoteRecord {
        let (term, node) = self.vote;
        VoteRecord {
            term,
            node,
            committed: false,
        }
    }

    /// Returns a refusal if `request` comes from a leader that a replica at this position would no
    /// longer follow. The refusal carries the vote, from which the leader learns the term.
    /// `VotePolicy` checks candidates.
    pub(crate) fn refuse_deposed_leader(self, request: &Request) -> Option<Reply> {
        let vote = self.vote_record();
        let is_deposed = |leader: &VoteRecord| (leader.term, leader.node) < self.vote;
        match request {
            Request::Append { vote: leader, .. } | Request::SnapshotOffer { vote: leader } => {
                is_deposed(leader).then_some(Reply::HigherVote(vote))
            }
            Request::Snapshot { end, .. } => {
                is_deposed(&end.as_ref()?.vote).then_some(Reply::Snapshot { vote })
            }
            Request::Vote(_)
            | Request::PreVote(_)
            | Request::Transfer { .. }
            | Request::Propose { .. }
            | Request::Renew { .. }
            | Request::Release { .. }
            | Request::ReadIndex
            | Request::TableDigest { .. }
            | Request::Probe
            | Request::BootstrapPromise { .. }
            | Request::Join { .. }
            | Request::NodeUpCheck
            | Request::Positions
            | Request::SnapshotBase => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(term: u64, node: u64) -> VoteRecord {
        VoteRecord {
            term,
            node: NodeId(node),
            committed: false,
        }
    }

    #[test]
    fn append_from_deposed_leader_is_refused() {
        let position = RaftPosition {
            vote: (4, NodeId(5)),
            last: None,
        };
        let refusal = |term, node| {
            position.refuse_deposed_leader(&Request::Append {
                vote: vote(term, node),
                previous: None,
                committed: None,
            })
        };
        assert_eq!(refusal(3, 9), Some(Reply::HigherVote(vote(4, 5))));
        assert_eq!([refusal(4, 5), refusal(5, 1)], [None, None]);
    }
}
