//! Attributes packet loss to a node, which then acts as if it had a broken link.
//!
//! A faulty network interface makes all links of its node lossy, and one link of every other node. The
//! end with more lossy links is therefore taken to be the cause, or both ends if they have equally many.
//!
//! A sender also loses packets when it saturates a slow path. That loss would follow the leadership, and
//! each move would restart the transfer. One lossy direction of one link therefore moves nothing, and
//! loss that only this node reports is also compared with the loss of its predecessors.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::NodeId;

/// Earlier loss is forgotten once no node has reported any for this long.
const QUIET_PERIOD: Duration = Duration::from_secs(30);

/// For each node, the peers to which it keeps losing packets.
pub(in crate::health) type LossReports = BTreeMap<NodeId, Vec<NodeId>>;

/// Pairs of a sender and a receiver.
type Paths = BTreeSet<(NodeId, NodeId)>;

/// The paths that have been lossy since the last [`QUIET_PERIOD`].
#[derive(Default)]
pub(in crate::health) struct LossHistory {
    paths: Paths,
    last_loss: Option<Instant>,
}

impl LossHistory {
    /// Records the current reports, and returns whether `me` should leave leading to its `peers`.
    pub(in crate::health) fn should_yield(
        &mut self,
        me: NodeId,
        peers: &[NodeId],
        reports: &LossReports,
        now: Instant,
    ) -> bool {
        let is_known = |node: NodeId| node == me || peers.contains(&node);
        let mut current = Paths::new();
        for (&from, targets) in reports {
            current.extend(targets.iter().map(|&to| (from, to)));
        }
        current.retain(|&(from, to)| is_known(from) && is_known(to));
        if current.is_empty() {
            return false;
        }
        let previous = self.last_loss.replace(now);
        if previous.is_some_and(|at| now - at >= QUIET_PERIOD) {
            self.paths.clear();
        }
        self.paths.extend(current.iter().copied());
        let outbound = current.iter().filter(|path| path.0 == me).count();
        let inbound = current.iter().filter(|path| path.1 == me).count();
        outbound + inbound >= 2
            && is_worse_end(me, peers, &current)
            && (inbound > 0 || is_worse_end(me, peers, &self.paths))
    }
}

/// Whether `me` is at the worse end of a lossy link, and one of its `peers` has fewer such links.
fn is_worse_end(me: NodeId, peers: &[NodeId], paths: &Paths) -> bool {
    let mut lossy: BTreeMap<NodeId, BTreeSet<NodeId>> = BTreeMap::new();
    for &(from, to) in paths {
        lossy.entry(from).or_default().insert(to);
        lossy.entry(to).or_default().insert(from);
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
            LossHistory::default().should_yield(NodeId(*me), &peers, &reports, Instant::now())
        };
        (1..=size).filter(yields).collect()
    }

    #[test]
    fn only_the_worse_end_yields_in_either_direction() {
        assert_eq!(yielding(3, &[(3, 1), (3, 2)]), [3]);
        assert_eq!(yielding(3, &[(1, 3), (2, 3)]), [3]);
        assert_eq!(yielding(5, &[(1, 3), (3, 1), (3, 2)]), [3]);
        assert_eq!(yielding(3, &[(1, 2), (2, 1)]), [1, 2]);
    }

    #[test]
    fn saturation_does_not_pass_the_leadership_around() {
        assert_eq!(yielding(3, &[(1, 2)]), [0; 0]);
        let [me, former, third] = [1, 2, 3].map(NodeId);
        let (mut history, now, peers) = (LossHistory::default(), Instant::now(), [former, third]);
        let earlier = LossReports::from([(former, vec![me, third])]);
        let own = LossReports::from([(me, vec![former, third])]);
        assert!(!history.should_yield(me, &peers, &earlier, now));
        assert!(!history.should_yield(me, &peers, &own, now));
        assert!(history.should_yield(me, &peers, &own, now + QUIET_PERIOD));
    }

    #[test]
    fn no_node_yields_unless_another_has_better_links() {
        assert_eq!(yielding(3, &[(1, 2), (2, 3), (3, 1)]), [0; 0]);
        assert_eq!(yielding(2, &[(1, 2), (2, 1)]), [0; 0]);
        assert_eq!(yielding(3, &[(1, 9), (9, 1)]), [0; 0]);
    }
}
