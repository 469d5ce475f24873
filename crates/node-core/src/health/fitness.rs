//! Derives each peer's [`Fitness`] from the peers' reports, for the choice of a successor.

use crate::cluster::wire::NodeCondition;
use std::collections::BTreeMap;
use warren_consensus::Fitness;
use warren_model::NodeId;

/// Returns the fitness of each peer. Those in `fully_linked` reach every running node.
pub(super) fn of_peers(
    peers: &BTreeMap<NodeId, NodeCondition>,
    fully_linked: &[NodeId],
) -> BTreeMap<NodeId, Fitness> {
    let is_any_routing = peers.values().any(|peer| peer.may_route);
    let judge = |node, peer: &NodeCondition| {
        if !peer.accepts_leadership {
            Fitness::Refusing
        } else if !peer.may_route && is_any_routing {
            Fitness::Behind
        } else if peer.has_broken_link {
            Fitness::BrokenLink
        } else if !fully_linked.contains(&node) {
            Fitness::Unconfirmed
        } else if !peer.may_route {
            Fitness::AwaitingLease
        } else {
            Fitness::Fit
        }
    };
    let judged = peers.iter().map(|(node, peer)| (*node, judge(*node, peer)));
    judged.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use Fitness::*;

    /// Judges peers by whether they accept leadership, route and have a broken link. The first two are
    /// fully linked.
    fn judge(reports: &[[bool; 3]]) -> Vec<Fitness> {
        let report =
            |&[accepts_leadership, may_route, has_broken_link]: &[bool; 3]| NodeCondition {
                accepts_leadership,
                may_route,
                has_broken_link,
                ..NodeCondition::default()
            };
        let peers = (1..).map(NodeId).zip(reports.iter().map(report)).collect();
        of_peers(&peers, &[1, 2].map(NodeId))
            .into_values()
            .collect()
    }

    #[test]
    fn peer_without_a_lease_is_behind_only_while_another_has_one() {
        let (routing, waiting) = ([true, true, false], [true, false, false]);
        assert_eq!(judge(&[routing, waiting]), [Fit, Behind]);
        assert_eq!(judge(&[waiting, waiting]), [AwaitingLease; 2]);
    }

    #[test]
    fn worst_fault_decides() {
        let reports = [[false, true, true], [true, true, true], [true, true, false]];
        assert_eq!(judge(&reports), [Refusing, BrokenLink, Unconfirmed]);
    }
}
