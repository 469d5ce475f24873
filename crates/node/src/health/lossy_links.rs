//! Attributes packet loss to a node, which then acts as if it had a broken link.
//!
//! A faulty network interface makes all links of its node lossy, and one link of every other node. The
//! end with more lossy links is therefore taken to be the cause, or both ends if they have equally many.

use std::collections::{BTreeMap, BTreeSet};
use warren_model::NodeId;

/// For each node, the peers to which it keeps losing packets.
pub(super) type LossReports = BTreeMap<NodeId, Vec<NodeId>>;

/// Whether `me` is at the worse end of a lossy link, and one of its `peers` has fewer such links.
pub(super) fn should_yield(me: NodeId, peers: &[NodeId], reports: &LossReports) -> bool {
    let is_known = |node: &NodeId| *node == me || peers.contains(node);
    let mut lossy: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for (from, targets) in reports.iter().filter(|(from, _)| is_known(from)) {
        for to in targets.iter().filter(|to| is_known(to)) {
            lossy.entry(*from).or_default().insert(*to);
            lossy.entry(*to).or_default().insert(*from);
        }
    }
    let count = |node| lossy.get(node).map_or(0, BTreeSet::len);
    lossy.get(&me).is_some_and(|own| {
        own.iter().any(|other_end| count(other_end) <= own.len())
            && peers.iter().any(|peer| count(peer) < own.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn yielding(size: u64, losses: &[(u64, u64)]) -> Vec<u64> {
        let mut reports = LossReports::new();
        for &(from, to) in losses {
            reports.entry(NodeId(from)).or_default().push(NodeId(to));
        }
        let yields = |me: &u64| {
            let peers: Vec<_> = (1..=size).filter(|n| n != me).map(NodeId).collect();
            should_yield(NodeId(*me), &peers, &reports)
        };
        (1..=size).filter(yields).collect()
    }

    #[test]
    fn only_the_worse_end_yields_in_either_direction() {
        assert_eq!(yielding(3, &[(3, 1), (3, 2)]), [3]);
        assert_eq!(yielding(3, &[(1, 3), (2, 3)]), [3]);
        assert_eq!(yielding(5, &[(1, 3), (3, 1), (3, 2)]), [3]);
        assert_eq!(yielding(3, &[(1, 2)]), [1, 2]);
    }

    #[test]
    fn no_node_yields_unless_another_has_better_links() {
        assert_eq!(yielding(3, &[(1, 2), (2, 3), (3, 1)]), [0; 0]);
        assert_eq!(yielding(2, &[(1, 2)]), [0; 0]);
        assert_eq!(yielding(3, &[(1, 9), (9, 2)]), [0; 0]);
    }
}
