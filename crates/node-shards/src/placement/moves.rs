//! Reports replicas that are not yet where the ring places them. Operators wait for these moves to
//! finish before stopping the next node.
//!
//! The ring and the placements change immediately, but replicas follow gradually. Only a shard's
//! leader knows which replicas already vote and have caught up.

use crate::placement::PlacementView;
use serde::{Deserialize, Serialize};
use warren_consensus::ShardStatus;
use warren_model::NodeId;

/// A replica that is being added or removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaMove {
    /// The shard number.
    pub shard: u16,
    /// The node that is gaining or losing the replica.
    pub node: u64,
    /// True if the node is gaining the replica, and is not yet a voter or has not caught up. False
    /// if it is losing the replica.
    #[serde(rename = "arrives")]
    pub is_incoming: bool,
}

impl PlacementView {
    /// Returns the pending moves of the shards that this node leads. An incoming replica on a node
    /// that is down is omitted, because it cannot make progress.
    pub fn replica_moves(&self) -> Vec<ReplicaMove> {
        let table = self.cluster.metadata().table().read();
        let plan = self.cluster.assignment(&table).plan(&table);
        let is_up = |node: &NodeId| table.node(*node).is_some_and(|record| record.up);
        let mut all = Vec::new();
        for (shard, _) in self.cluster.leaders().led_by(self.cluster.id()) {
            let wanted = plan.get(usize::from(shard.0));
            let Some((status, wanted)) = self.shards.status(shard).zip(wanted) else {
                continue;
            };
            let pending = moves(&status, self.cluster.id(), wanted);
            let moves = pending.filter(|(node, is_incoming)| !is_incoming || is_up(node));
            all.extend(moves.map(|(node, is_incoming)| ReplicaMove {
                shard: shard.0,
                node: node.0,
                is_incoming,
            }));
        }
        all
    }
}

/// Returns the wanted replicas that do not vote yet or have not caught up (`true`), and the members
/// that are no longer wanted (`false`).
fn moves<'a>(
    status: &'a ShardStatus,
    leader: NodeId,
    wanted: &'a [NodeId],
) -> impl Iterator<Item = (NodeId, bool)> + 'a {
    let counts = move |node: &NodeId| {
        let votes = status.voter_sets.iter().all(|set| set.contains(node));
        votes && (*node == leader || status.has_caught_up(*node))
    };
    let arrive = wanted.iter().filter(move |node| !counts(node));
    let members = status.voters.iter().chain(&status.learners);
    let leave = members.filter(|node| !wanted.contains(node));
    let arrive = arrive.map(|node| (*node, true));
    arrive.chain(leave.map(|node| (*node, false)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::placement::quorum_critical;

    #[test]
    fn move_is_pending_until_replica_votes_and_has_caught_up() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let status = |sets: &[&[u64]], learners: &[u64], behind: u64| {
            let mut voters: Vec<NodeId> = sets.iter().flat_map(|set| nodes(set)).collect();
            voters.sort_unstable();
            voters.dedup();
            let matched = |node| (node, Some(if node == behind { 10 } else { 9_000 }));
            ShardStatus {
                voter_sets: sets.iter().map(|set| nodes(set)).collect(),
                voters,
                learners: nodes(learners),
                ..quorum_critical::tests::status(9_000, &[2, 3, 4].map(matched))
            }
        };
        let found = |status: &ShardStatus, wanted: &[u64]| {
            let wanted = nodes(wanted);
            let found =
                moves(status, NodeId(1), &wanted).map(|(node, is_incoming)| (node.0, is_incoming));
            found.collect::<Vec<_>>()
        };
        let all: &[u64] = &[1, 2, 3];
        assert_eq!(found(&status(&[all], &[], 0), all), []);
        assert_eq!(found(&status(&[all], &[], 3), all), [(3, true)]);
        assert_eq!(found(&status(&[&[1, 3]], &[2], 0), all), [(2, true)]);
        assert_eq!(found(&status(&[&[1, 3], all], &[], 0), all), [(2, true)]);
        let replaced = status(&[all], &[], 0);
        assert_eq!(found(&replaced, &[1, 2, 4]), [(4, true), (3, false)]);
    }
}
