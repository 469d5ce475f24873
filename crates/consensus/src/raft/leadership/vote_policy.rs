//! The checks that can refuse a vote or pre-vote before openraft sees the request. Each is a
//! deviation from openraft; [`VoteRefusal`] gives the reasons.
//!
//! Every group owns one [`VotePolicy`], which `serve::vote` consults. The module does no I/O and
//! reads no clock. A request that passes is not granted yet: openraft still applies Raft's rules.

use tokio::time::Instant;
use warren_model::NodeId;

use crate::raft::LogId;
use crate::raft::messages::{Candidacy, Reply};
use crate::raft::position::RaftPosition;

/// Decides which vote requests of one group reach openraft.
#[derive(Debug)]
pub(crate) enum VotePolicy {
    /// The metadata group, which checks only the lower bound, discarded entries and the cooldown.
    Metadata {
        /// The last entry that this node held before it discarded a damaged part of its log.
        last_cleared: Option<LogId>,
    },
    /// A shard group, which applies all checks.
    Shard {
        /// The end of the last leader lease that an earlier process may have acknowledged.
        votes_from: Instant,
        /// The last entry that this replica held before its log was cleared.
        last_cleared: Option<LogId>,
        /// The term and candidate of the last vote request that passed.
        ballot: (u64, NodeId),
    },
}

/// The phase of an election that a request belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VoteKind {
    PreVote,
    Vote,
}

/// The state of the voting replica when a request arrives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voter {
    pub(crate) now: Instant,
    /// The group's lower bound, while this node's data may be an incomplete restored backup.
    pub(crate) lower_bound: Option<RaftPosition>,
    /// openraft's current vote, which covers earlier processes and terms learned from leaders.
    pub(crate) vote: (u64, NodeId),
    /// Whether this replica is itself a candidate in the term of `vote`.
    pub(crate) is_candidate: bool,
    /// Whether this replica voted so recently that the election may still produce a leader.
    pub(crate) is_in_cooldown: bool,
    /// Whether this replica has acknowledged a leader within its lease, or is one with a lease.
    pub(crate) has_live_leader: bool,
}

/// Why a request does not reach openraft. The checks run in this order.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum VoteRefusal {
    /// A restored node may have forgotten votes and entries up to this position.
    BelowLowerBound(RaftPosition),
    /// A leader may still rely on an acknowledgement from before the restart.
    JustRestarted,
    /// openraft does not see node heartbeats, and would let the candidate depose a healthy leader.
    LeaderAlive,
    /// Other nodes may still count the entries that this replica held before it left the shard,
    /// or discarded because of damage.
    LacksClearedEntries,
    /// openraft lets a node with a higher id take over a term that already has a leader. That is
    /// safe for the log, but queues and sessions identify a leader by its term alone.
    AlreadyVoted,
    /// With slow disks, a new election would interrupt the previous one before it can finish.
    Cooldown,
}

impl VotePolicy {
    /// Returns the policy of a shard's replica that has just been opened.
    pub(crate) fn for_shard(votes_from: Instant, last_cleared: Option<LogId>) -> Self {
        Self::Shard {
            votes_from,
            last_cleared,
            ballot: Default::default(),
        }
    }

    /// Checks a request. If a vote request passes, no other candidate passes in its term.
    pub(crate) fn check(
        &mut self,
        kind: VoteKind,
        candidacy: &Candidacy,
        voter: &Voter,
    ) -> Result<(), VoteRefusal> {
        Self::check_lower_bound(candidacy, voter.lower_bound)?;
        if let Self::Metadata { last_cleared } = self
            && candidacy.last.map(LogId::from) < *last_cleared
        {
            return Err(VoteRefusal::LacksClearedEntries);
        }
        if let Self::Shard {
            votes_from,
            last_cleared,
            ballot,
        } = self
        {
            // A leader that transfers leadership no longer relies on its lease.
            if voter.now < *votes_from && !candidacy.transfer {
                return Err(VoteRefusal::JustRestarted);
            }
            if voter.has_live_leader && !candidacy.transfer {
                return Err(VoteRefusal::LeaderAlive);
            }
            if candidacy.last.map(LogId::from) < *last_cleared {
                return Err(VoteRefusal::LacksClearedEntries);
            }
            if kind == VoteKind::Vote {
                claim_ballot(ballot, candidacy, voter)?;
            }
        }
        if kind == VoteKind::PreVote && voter.is_in_cooldown {
            return Err(VoteRefusal::Cooldown);
        }
        Ok(())
    }

    /// Checks only the lower bound. A candidate counts its own vote, so it applies this check to
    /// the requests that it sends.
    pub(crate) fn check_lower_bound(
        candidacy: &Candidacy,
        lower_bound: Option<RaftPosition>,
    ) -> Result<(), VoteRefusal> {
        let Some(bound) = lower_bound else {
            return Ok(());
        };
        // This node may have forgotten a vote in the bound's term, so require a later one.
        if candidacy.vote.term <= bound.vote.0 || candidacy.last.map(LogId::from) < bound.last() {
            return Err(VoteRefusal::BelowLowerBound(bound));
        }
        Ok(())
    }
}

/// Reserves the vote in the candidate's term, unless another candidate has it.
fn claim_ballot(
    ballot: &mut (u64, NodeId),
    candidacy: &Candidacy,
    voter: &Voter,
) -> Result<(), VoteRefusal> {
    let (term, candidate) = (candidacy.vote.term, candidacy.vote.node);
    let is_for_another = |vote: (u64, NodeId)| vote.0 == term && vote.1 != candidate;
    // A candidate may yield to another one, which resolves a split vote immediately.
    if (is_for_another(voter.vote) && !voter.is_candidate) || is_for_another(*ballot) {
        return Err(VoteRefusal::AlreadyVoted);
    }
    if ballot.0 < term {
        // openraft may still refuse this candidate. No candidate then gets the vote in this term.
        *ballot = (term, candidate);
    }
    Ok(())
}

impl From<VoteRefusal> for Reply {
    fn from(refusal: VoteRefusal) -> Self {
        let message = match refusal {
            // The reply carries the bound's vote, from which the candidate learns the term.
            VoteRefusal::BelowLowerBound(bound) => {
                return Self::Vote {
                    vote: bound.vote_record(),
                    granted: false,
                    last: bound.last,
                };
            }
            VoteRefusal::JustRestarted => "vote refused: this node has just restarted",
            VoteRefusal::LeaderAlive => "vote refused: the leader is responsive",
            VoteRefusal::LacksClearedEntries => {
                "vote refused: the candidate lacks entries that this replica once held"
            }
            VoteRefusal::AlreadyVoted => {
                "vote refused: already voted for another candidate in this term"
            }
            VoteRefusal::Cooldown => "pre-vote refused: this node voted a moment ago",
        };
        Self::Failed(message.into())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::VoteKind::{PreVote, Vote};
    use super::VoteRefusal::{AlreadyVoted, Cooldown, JustRestarted, LacksClearedEntries};
    use super::*;
    use crate::raft::entry::{LogIdRecord, VoteRecord};

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    fn last(term: u64, index: u64) -> Option<LogIdRecord> {
        Some(LogIdRecord {
            term,
            leader: A,
            index,
        })
    }

    fn candidacy(term: u64, node: NodeId) -> Candidacy {
        let vote = VoteRecord {
            term,
            node,
            committed: false,
        };
        Candidacy {
            vote,
            last: last(1, 1),
            transfer: false,
        }
    }

    fn voter(term: u64, node: NodeId) -> Voter {
        Voter {
            now: Instant::now(),
            lower_bound: None,
            vote: (term, node),
            is_candidate: false,
            is_in_cooldown: false,
            has_live_leader: false,
        }
    }

    fn metadata() -> VotePolicy {
        VotePolicy::Metadata { last_cleared: None }
    }

    fn shard() -> VotePolicy {
        VotePolicy::for_shard(Instant::now(), None)
    }

    #[test]
    fn lower_bound_requires_later_term_and_up_to_date_log() {
        let bound = RaftPosition {
            vote: (4, A),
            last: last(3, 9),
        };
        let refusal = || Reply::Vote {
            vote: candidacy(4, A).vote,
            granted: false,
            last: bound.last,
        };
        for (term, last, is_refused) in [
            (5, last(3, 9), false),
            (5, last(4, 2), false),
            (5, last(3, 8), true),
            (5, None, true),
            (4, last(3, 9), true),
        ] {
            let request = Candidacy {
                last,
                ..candidacy(term, B)
            };
            for kind in [PreVote, Vote] {
                for mut policy in [metadata(), shard()] {
                    let voter = Voter {
                        lower_bound: Some(bound),
                        ..voter(1, A)
                    };
                    let reply = policy.check(kind, &request, &voter).err().map(Reply::from);
                    assert_eq!(reply, is_refused.then(refusal), "{request:?}");
                }
            }
        }
    }

    #[test]
    fn restarted_replica_waits_out_the_lease_except_for_a_transfer() {
        let early = voter(1, A);
        let now = early.now + Duration::from_secs(1);
        let request = candidacy(2, B);
        let transfer = Candidacy {
            transfer: true,
            ..request
        };
        for kind in [PreVote, Vote] {
            let mut policy = VotePolicy::for_shard(now, None);
            assert_eq!(policy.check(kind, &request, &early), Err(JustRestarted));
            assert_eq!(policy.check(kind, &transfer, &early), Ok(()));
            assert_eq!(
                policy.check(kind, &request, &Voter { now, ..early }),
                Ok(())
            );
        }
    }

    #[test]
    fn candidate_without_cleared_entries_is_refused_and_claims_no_ballot() {
        for kind in [PreVote, Vote] {
            let mut policy = VotePolicy::for_shard(Instant::now(), last(1, 2).map(LogId::from));
            let voter = voter(1, A);
            assert_eq!(
                policy.check(kind, &candidacy(2, B), &voter),
                Err(LacksClearedEntries)
            );
            let complete = Candidacy {
                last: last(1, 2),
                ..candidacy(2, C)
            };
            assert_eq!(policy.check(kind, &complete, &voter), Ok(()));
        }
    }

    #[test]
    fn only_one_candidate_gets_vote_per_term() {
        let mut policy = shard();
        let mut check = |kind, request, voter| policy.check(kind, &request, &voter);
        assert_eq!(check(PreVote, candidacy(3, C), voter(2, B)), Ok(()));
        assert_eq!(check(Vote, candidacy(3, A), voter(2, B)), Ok(()));
        assert_eq!(check(Vote, candidacy(3, B), voter(2, B)), Err(AlreadyVoted));
        assert_eq!(check(Vote, candidacy(3, A), voter(3, A)), Ok(()));
        assert_eq!(check(Vote, candidacy(4, B), voter(3, A)), Ok(()));
    }

    #[test]
    fn vote_from_before_restart_is_honoured_only_in_shards() {
        let (mut policy, voter) = (shard(), voter(3, A));
        assert_eq!(
            policy.check(Vote, &candidacy(3, B), &voter),
            Err(AlreadyVoted)
        );
        assert_eq!(policy.check(Vote, &candidacy(3, A), &voter), Ok(()));
        assert_eq!(metadata().check(Vote, &candidacy(3, B), &voter), Ok(()));
    }

    #[test]
    fn candidate_yields_only_once() {
        let mut policy = shard();
        let voter = Voter {
            is_candidate: true,
            ..voter(3, A)
        };
        assert_eq!(policy.check(Vote, &candidacy(3, B), &voter), Ok(()));
        assert_eq!(
            policy.check(Vote, &candidacy(3, C), &voter),
            Err(AlreadyVoted)
        );
    }

    #[test]
    fn cooldown_refuses_only_pre_votes() {
        for mut policy in [metadata(), shard()] {
            let voter = Voter {
                is_in_cooldown: true,
                ..voter(1, A)
            };
            assert_eq!(
                policy.check(PreVote, &candidacy(2, B), &voter),
                Err(Cooldown)
            );
            assert_eq!(policy.check(Vote, &candidacy(2, B), &voter), Ok(()));
        }
    }
}
