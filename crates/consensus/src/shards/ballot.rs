//! One vote a term, so that a term has one leader at most.
//!
//! openraft orders leaders by term and node, and lets a greater node lead in a term that has a leader already. The log is safe with that, but all that is built on
//! shards knows a leader by its term: who announced itself last, which deliveries are old, what was fenced.

use warren_model::NodeId;

/// To whom this replica's last vote went.
#[derive(Debug, Default)]
pub(super) struct Ballot {
    term: u64,
    to: NodeId,
}

impl Ballot {
    /// Whether a candidate may be given the vote in its term. `known` is the vote that openraft has: what came before this process is there, and what was learnt from
    /// leaders. A candidate of the same term (`stands`) may give itself up for another, which ends a tie at once.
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
            // openraft may still refuse it; then nobody gets it.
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
        assert!(!ballot.try_grant((3, B), (2, B), false), "given to another");
        assert!(ballot.try_grant((3, A), (3, A), false), "asked again");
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
            "it has yielded to another"
        );
    }
}
