//! Determines whether the cluster can do without a node. A node checks this before it quarantines
//! corrupt data and resyncs, and operators check it before stopping a node.
//!
//! The node's data must no longer be needed, which requires two conditions:
//!
//! - In each shard, a majority of voters has caught up without the node. Only the shard leader
//!   knows this, because replicas follow their placement gradually.
//! - A majority of the metadata group's voters can route without the node. Routing implies that
//!   they have applied all entries.
//!
//! A node that does not respond counts as not ready. The answers come from the
//! [status model](super::status). [`QuorumReport`] is the part of it that a node with rolled-back
//! data asks for, because its own routing table is stale.

use crate::placement::PlacementView;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use warren_model::NodeId;

/// One node's report on whether the cluster can do without a given node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct QuorumReport {
    /// Shards that the reporting node leads and that keep a quorum without the given node.
    #[serde(rename = "shards")]
    safe_shards: BTreeSet<u16>,
    /// Whether the reporting node can route.
    #[serde(rename = "routes")]
    pub may_route: bool,
    /// Number of metadata group voters known to the reporting node.
    pub voters: usize,
    /// The ids of those voters.
    voter_ids: BTreeSet<u64>,
    /// The shards that the reporting node's table has placed.
    placed_shards: Vec<u16>,
}

/// Returns whether the reporting peers have a quorum in every Raft group that they know.
pub fn peers_have_quorums(reports: &[(NodeId, QuorumReport)]) -> bool {
    let routing = || reports.iter().filter(|(_, report)| report.may_route);
    let is_safe = |shard: &u16| {
        reports
            .iter()
            .any(|(_, report)| report.safe_shards.contains(shard))
    };
    // One lease proves no quorum, because this node may have helped to grant it before its restart.
    let has_quorums = |view: &QuorumReport| {
        let voters = routing().filter(|(node, _)| view.voter_ids.contains(&node.0));
        voters.count() * 2 > view.voters && view.placed_shards.iter().all(is_safe)
    };
    routing().next().is_some() && routing().all(|(_, view)| has_quorums(view))
}

impl PlacementView {
    /// Returns whether all other nodes are up and linked, and every Raft group has an up-to-date
    /// majority without this node. Returns false if that cannot be determined.
    pub async fn has_quorum_without_self(&self) -> bool {
        let linked = self.cluster.linked_peers();
        {
            let table = self.cluster.metadata().table().read();
            let mut others = table.nodes().filter(|n| n.id != self.cluster.id());
            if !others.all(|n| n.up && linked.contains(&n.id)) {
                return false;
            }
        }
        let (me, survey) = (self.cluster.id(), self.survey().await);
        let members = self.cluster.metadata().status().members;
        let voters = members.iter().filter(|member| member.voter);
        let routing = voters
            .clone()
            .filter(|voter| voter.node != me && survey.routing.contains(&voter.node));
        let mut placed = survey
            .shards
            .iter()
            .filter(|shard| !shard.placed.is_empty());
        placed.all(|shard| shard.has_quorum_without(me)) && routing.count() > voters.count() / 2
    }

    fn placed_shards(&self) -> Vec<u16> {
        let table = self.cluster.metadata().table().read();
        let placed = table
            .active_shards()
            .filter(|shard| table.placement(*shard).is_some());
        placed.map(|shard| shard.0).collect()
    }

    /// Returns this node's report on whether the cluster can do without `gone`.
    pub fn local_quorum_report(&self, gone: NodeId) -> QuorumReport {
        let report = self.local_report(None);
        let replicas = report.replicas.iter();
        let led = replicas.filter(|(_, replica)| {
            replica
                .leading
                .as_ref()
                .is_some_and(|leader| leader.has_lease)
        });
        let safe = led.filter(|(_, replica)| replica.has_quorum_without(gone));
        let members = self.cluster.metadata().status().members.into_iter();
        let voters = members.filter(|member| member.voter);
        let voter_ids: BTreeSet<u64> = voters.map(|voter| voter.node.0).collect();
        QuorumReport {
            safe_shards: safe.map(|(shard, _)| *shard).collect(),
            may_route: report.may_route,
            voters: voter_ids.len(),
            voter_ids,
            placed_shards: self.placed_shards(),
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::placement::status::report::{LeaderReport, ReplicaReport};
    use std::time::Duration;
    use warren_consensus::{ReplicaStatus, ShardStatus};
    use warren_model::ShardId;

    fn has_quorum_without(
        status: &ShardStatus,
        leader: NodeId,
        gone: NodeId,
        is_reachable: impl Fn(NodeId) -> bool,
    ) -> bool {
        let numbers = |set: &Vec<NodeId>| set.iter().map(|node| node.0).collect();
        let leading = LeaderReport::new(status, leader, true, |replica| is_reachable(replica.node));
        let report = ReplicaReport {
            voter_sets: status.voter_sets.iter().map(numbers).collect(),
            leading: Some(leading),
            ..ReplicaReport::default()
        };
        report.has_quorum_without(gone)
    }

    /// Builds the status of a shard led by node 1, given the match index of each other replica.
    pub(crate) fn status(last_log: u64, matched: &[(u64, Option<u64>)]) -> ShardStatus {
        let own = [(1, Some(last_log))];
        let replicas = matched
            .iter()
            .chain(&own)
            .map(|(node, matched)| ReplicaStatus {
                node: NodeId(*node),
                matched: *matched,
                acked_ago: Some(Duration::ZERO),
            });
        let voters: Vec<NodeId> = (1..=matched.len() as u64 + 1).map(NodeId).collect();
        ShardStatus {
            shard: ShardId(0),
            leader: Some(NodeId(1)),
            leading: Some(4),
            term: 4,
            last_log: Some(last_log),
            last_log_before: None,
            committed: Some(last_log),
            applied: Some(last_log),
            checkpointed: None,
            purged: None,
            voter_sets: vec![voters.clone()],
            voters,
            learners: Vec::new(),
            changing: false,
            replicas: replicas.collect(),
            failure: None,
        }
    }

    #[test]
    fn quorums_are_judged_by_the_voters_and_shards_that_the_peers_know() {
        let have_quorums = |peers: &[u64], placed: &[u16]| {
            let known = format!(r#""voter_ids": [1, 2, 3], "placed_shards": {placed:?}"#);
            let json = format!(r#"{{"routes": true, "voters": 3, "shards": [0], {known}}}"#);
            let report = |peer: &u64| (NodeId(*peer), serde_json::from_str(&json).unwrap());
            peers_have_quorums(&Vec::from_iter(peers.iter().map(report)))
        };
        assert!(have_quorums(&[2, 3], &[0]));
        assert!(!have_quorums(&[2, 4], &[0]), "a learner");
        assert!(!have_quorums(&[2, 3], &[0, 1]));
        assert!(!have_quorums(&[2], &[]) && !have_quorums(&[], &[]));
    }

    #[test]
    fn old_progress_of_unresponsive_replica_does_not_count() {
        for acked_ago in [None, Some(Duration::from_secs(10))] {
            let mut status = status(10, &[(2, Some(10)), (3, Some(10))]);
            status.replicas[1].acked_ago = acked_ago;
            assert!(!has_quorum_without(&status, NodeId(1), NodeId(2), |_| true));
            assert!(has_quorum_without(&status, NodeId(1), NodeId(3), |_| true));
        }
    }

    #[test]
    fn quorum_requires_caught_up_majority_without_node() {
        let keeps_quorum = |status: &ShardStatus, gone| {
            has_quorum_without(status, NodeId(1), NodeId(gone), |_| true)
        };
        let all = status(9_000, &[(2, Some(9_000)), (3, Some(8_990))]);
        assert!(
            [1, 2, 3, 7]
                .into_iter()
                .all(|gone| keeps_quorum(&all, gone))
        );
        assert!(!has_quorum_without(&all, NodeId(1), NodeId(2), |node| node != NodeId(3)));
        // Node 3 has just restarted.
        for behind in [None, Some(100)] {
            let status = status(9_000, &[(2, Some(9_000)), (3, behind)]);
            assert!(
                keeps_quorum(&status, 3) && !keeps_quorum(&status, 2) && !keeps_quorum(&status, 1)
            );
        }
        // Node 2 is joining. Until the joint configuration commits, both other nodes are needed.
        let joining = ShardStatus {
            voter_sets: vec![vec![NodeId(1), NodeId(3)], all.voters.clone()],
            ..all
        };
        assert!(
            keeps_quorum(&joining, 2) && !keeps_quorum(&joining, 3) && keeps_quorum(&joining, 7)
        );
        let two = status(10, &[(2, Some(10))]);
        assert!(!keeps_quorum(&two, 2), "one of two is not a majority");
        let five = [(2, Some(10)), (3, Some(10)), (4, None), (5, Some(10))];
        let five = status(9_000, &five.map(|(node, at)| (node, at.map(|at| at * 900))));
        assert!(keeps_quorum(&five, 5) && keeps_quorum(&five, 4));
    }
}
