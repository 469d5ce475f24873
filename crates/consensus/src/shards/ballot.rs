//! Enforces one vote per term in shard groups, so that a term has at most one leader. This is a
//! deviation from openraft.
//!
//! openraft orders leaders by term and node id, and lets a node with a higher id take over a term
//! that already has a leader. That is safe for the log, but the layers above identify a leader by
//! its term alone: to order leader announcements, to recognise stale deliveries, and to fence
//! terms.

use warren_model::NodeId;

/// The last vote that this replica granted.
#[derive(Debug, Default)]
pub(super) struct Ballot {
    term: u64,
    to: NodeId,
}

impl Ballot {
    /// Whether the candidate `to` may get this replica's vote in `term`. If so, records the vote.
    ///
    /// `known` is openraft's current vote, which covers earlier processes and terms learned from
    /// leaders. If this replica is itself a candidate in that term (`is_candidate`), it may yield
    /// to another, which resolves a split vote immediately.
    pub(super) fn try_grant(
        &mut self,
        (term, to): (u64, NodeId),
        known: (u64, NodeId),
        is_candidate: bool,
    ) -> bool {
        if known.0 == term && known.1 != to && !is_candidate {
            return false;
        }
        if self.term == term {
            return self.to == to;
        }
        if self.term < term {
            // openraft may still refuse this candidate, in which case no candidate gets the vote in
            // this term.
            *self = Self { term, to };
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const C: NodeId = NodeId(3);

    #[test]
    fn only_one_candidate_gets_vote_per_term() {
        let mut ballot = Ballot::default();
        assert!(ballot.try_grant((3, A), (2, B), false));
        assert!(
            !ballot.try_grant((3, B), (2, B), false),
            "already granted to another candidate"
        );
        assert!(ballot.try_grant((3, A), (3, A), false), "repeated request");
        assert!(ballot.try_grant((4, B), (3, A), false), "a later term");
    }

    #[test]
    fn vote_from_before_restart_is_honoured() {
        let mut ballot = Ballot::default();
        assert!(!ballot.try_grant((3, B), (3, A), false));
        assert!(ballot.try_grant((3, A), (3, A), false));
    }

    #[test]
    fn candidate_yields_only_once() {
        let mut ballot = Ballot::default();
        assert!(ballot.try_grant((3, B), (3, A), true));
        assert!(
            !ballot.try_grant((3, C), (3, A), true),
            "already yielded to another candidate"
        );
    }
}
