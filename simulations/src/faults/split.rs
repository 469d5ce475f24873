//! The two sides of a [`FaultKind::Split`], which follow from who leads when it strikes.

use super::{Fault, FaultKind};
use crate::oracle::Oracle;
use warren_model::ShardId;

/// The fault with the first shard's leader as its node, if it is a split and there is a leader.
pub(super) fn target_leader(fault: Fault, nodes: usize, oracle: &Oracle) -> Fault {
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

/// The node that a split's greater side has elected, if it has.
pub(super) fn majority_leader(split: &Fault, oracle: &Oracle) -> Option<usize> {
    latest_leader(oracle).filter(|node| ![split.node, split.other].contains(node))
}

/// The node that has won the first shard's latest election. It need not have told anybody yet.
fn latest_leader(oracle: &Oracle) -> Option<usize> {
    let winners = oracle.running().into_iter().filter_map(|(number, node)| {
        let status = node.shard_status(ShardId(0))?;
        (status.leader == Some(node.id())).then_some((status.term, number))
    });
    winners.max().map(|(_, number)| number)
}
