//! Judges peers as successors for a node that must give up its shards.

use crate::cluster::wire::NodeCondition;
use std::collections::BTreeMap;
use warren_model::NodeId;

/// Whether a peer would keep a shard's leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fitness {
    /// The peer routes and accepts leadership.
    Fit,
    /// The peer has sent no report or has a broken link, or no peer routes.
    Doubtful,
    /// The peer refuses leadership, or its routing table may lag behind another peer's.
    Unfit,
}

impl Fitness {
    pub(super) fn of(node: NodeId, peers: &BTreeMap<NodeId, NodeCondition>) -> Self {
        let Some(peer) = peers.get(&node) else {
            return Self::Doubtful;
        };
        let is_behind = !peer.may_route && peers.values().any(|other| other.may_route);
        if !peer.accepts_leadership || is_behind {
            Self::Unfit
        } else if peer.may_route && !peer.has_broken_link {
            Self::Fit
        } else {
            Self::Doubtful
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Fitness::{Doubtful, Fit, Unfit};
    use super::*;

    #[test]
    fn peer_without_a_lease_is_unfit_only_while_another_has_one() {
        let judge = |leases: [bool; 2]| {
            let reports = leases.map(|may_route| NodeCondition {
                accepts_leadership: true,
                may_route,
                ..NodeCondition::default()
            });
            let peers = (1..).map(NodeId).zip(reports).collect();
            [1, 2, 3].map(|node| Fitness::of(NodeId(node), &peers))
        };
        assert_eq!(judge([true, false]), [Fit, Unfit, Doubtful]);
        assert_eq!(judge([false, false]), [Doubtful; 3]);
    }
}
