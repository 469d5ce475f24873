//! Chooses the two sides of a [`FaultKind::Split`], which depend on the shard's leader when the
//! fault starts. Other faults can be aimed at that leader too.

use super::{Fault, FaultKind};
use crate::oracle::Oracle;
use warren_model::ShardId;

/// Retargets a split, or a fault of [`Fault::SHARD_LEADER`], at the current leader of shard 0. Other
/// faults, and splits without a leader, are returned unchanged.
pub(super) fn target_leader(fault: Fault, nodes: usize, oracle: &Oracle) -> Fault {
    if fault.node == Fault::SHARD_LEADER {
        let node = latest_leader(oracle).unwrap_or(fault.other);
        let other = (node + 1) % nodes;
        return Fault {
            node,
            other,
            ..fault
        };
    }
    match (fault.kind == FaultKind::Split)
        .then(|| latest_leader(oracle))
        .flatten()
    {
        Some(node) => Fault {
            node,
            other: (node + (fault.other + nodes - fault.node)) % nodes,
            ..fault
        },
        None => fault,
    }
}

/// Returns the leader that the majority side of a split has elected, if any.
pub(super) fn majority_leader(split: &Fault, oracle: &Oracle) -> Option<usize> {
    latest_leader(oracle).filter(|node| ![split.node, split.other].contains(node))
}

/// Returns the winner of the latest election in shard 0, even if it has not announced itself yet.
fn latest_leader(oracle: &Oracle) -> Option<usize> {
    let winners = oracle.running().into_iter().filter_map(|(number, node)| {
        let status = node.shard_status(ShardId(0))?;
        (status.leader == Some(node.id())).then_some((status.term, number))
    });
    winners.max().map(|(_, number)| number)
}
