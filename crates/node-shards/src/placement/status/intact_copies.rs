//! Decides whether the other nodes' data is intact enough for this node to give up its own.
//!
//! A quorum is not enough, because a replica that keeps up with its leader may still have damage:
//! - A replica with known damage does not count towards the majority. Its repair may need this node.
//! - A replica on a node with corruption of unknown extent counts, or two such nodes would wait for
//!   each other. But one replica of the majority must be on a node without any.

use super::report::{Condition, NodeReport, ReplicaReport};
use crate::placement::PlacementView;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::quorum::has_majority;
use warren_node_core::cluster::rpc::AdminRequest;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The reports of the linked nodes, evaluated for the node `me`.
pub struct IntactCopies {
    me: NodeId,
    reports: BTreeMap<NodeId, NodeReport>,
}

impl PlacementView {
    /// Asks all linked nodes about their damage. Does not rely on the local routing table.
    pub async fn intact_copies(&self) -> IntactCopies {
        let (me, until) = (self.cluster.id(), Instant::now() + RESPONSE_TIMEOUT);
        let requests = self
            .cluster
            .linked_peers()
            .into_iter()
            .map(|node| async move {
                let request = AdminRequest::Replicas { shard: None };
                Some((
                    node,
                    self.cluster.admin_request(node, &request, until).await?,
                ))
            });
        let responses = join_all(requests).await.into_iter().flatten();
        let reports = responses.chain([(me, self.local_report(None))]).collect();
        IntactCopies { me, reports }
    }
}

impl IntactCopies {
    /// Whether the peers have intact copies of the routing table, and of each of this node's shards.
    pub fn cover_node(&self) -> bool {
        let has_table = self
            .peers()
            .any(|report| report.may_route && !report.is_corrupt);
        let own = self.reports.get(&self.me).into_iter();
        let own = own.flat_map(|report| &report.replicas);
        let mut needed = own.filter(|(_, replica)| replica.condition != Condition::Superseded);
        let is_covered = |shard: u16| {
            let leader = self.leader_of(shard);
            leader.is_some_and(|(_, leader)| self.cover_under(shard, leader))
        };
        has_table && needed.all(|(shard, _)| is_covered(*shard))
    }

    /// Returns the leader of `shard`, if the peers have an intact majority under it. With
    /// `needs_all`, all other voters must belong to it.
    pub fn covering_leader(&self, shard: ShardId, needs_all: bool) -> Option<NodeId> {
        let (node, leader) = self.leader_of(shard.0)?;
        let mut voters = leader.voter_sets().into_iter().flatten();
        let has_all = voters.all(|voter| voter == self.me || self.counts(shard.0, leader, voter));
        ((has_all || !needs_all) && self.cover_under(shard.0, leader)).then_some(node)
    }

    /// Whether all `members` have reported, and none but this node may have an entry of `shard`.
    pub(crate) fn is_only_copy(&self, shard: ShardId, members: &[NodeId]) -> bool {
        let is_empty = |replica: &ReplicaReport| {
            replica.condition == Condition::Running && replica.log_end.is_none()
        };
        members.iter().all(|node| {
            self.reports.get(node).is_some_and(|report| {
                let has_none = report.replicas.get(&shard.0).is_none_or(is_empty);
                !report.is_starting && !report.is_rolled_back && (*node == self.me || has_none)
            })
        })
    }

    /// Whether corrupt data keeps a peer's replica from running.
    pub fn has_corrupt_peer_replica(&self) -> bool {
        let mut replicas = self.peers().flat_map(|report| report.replicas.values());
        replicas.any(|replica| replica.condition == Condition::Corrupt)
    }

    fn peers(&self) -> impl Iterator<Item = &NodeReport> {
        let others = self.reports.iter().filter(|(node, _)| **node != self.me);
        others.map(|(_, report)| report)
    }

    fn leader_of(&self, shard: u16) -> Option<(NodeId, &ReplicaReport)> {
        let leaders = self.reports.iter().filter_map(|(node, report)| {
            let replica = report.replicas.get(&shard)?;
            let has_lease = replica.leading.as_ref()?.has_lease;
            has_lease.then_some((*node, replica))
        });
        leaders.max_by_key(|(_, replica)| replica.term)
    }

    fn cover_under(&self, shard: u16, leader: &ReplicaReport) -> bool {
        let sets = leader.voter_sets();
        let counts = |node| self.counts(shard, leader, node);
        let is_intact = |node| {
            counts(node)
                && self
                    .reports
                    .get(&node)
                    .is_none_or(|report| !report.is_corrupt)
        };
        let mut voters = sets.iter().flatten().copied();
        voters.clone().all(|voter| voter != self.me)
            || (has_majority(&sets, counts) && voters.any(is_intact))
    }

    fn counts(&self, shard: u16, leader: &ReplicaReport, node: NodeId) -> bool {
        let keeps_up = leader
            .leading
            .as_ref()
            .is_some_and(|led| led.caught_up.contains(&node.0));
        let replica = self
            .reports
            .get(&node)
            .and_then(|report| report.replicas.get(&shard));
        let works = replica.is_some_and(|replica| {
            replica.condition == Condition::Running
                && !replica.is_damaged
                && replica.term <= leader.term
        });
        node != self.me && keeps_up && works
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::LeaderReport;
    use super::*;

    /// Returns node 1's view of a shard that node 2 leads, after `change` to each node's report.
    fn copies(change: impl Fn(u64, &mut NodeReport)) -> IntactCopies {
        let report = |node: u64| {
            let leading = (node == 2).then(|| LeaderReport {
                has_lease: true,
                responding: [1, 2, 3].into(),
                caught_up: [1, 2, 3].into(),
            });
            let replica = ReplicaReport {
                voter_sets: vec![vec![1, 2, 3]],
                leading,
                ..ReplicaReport::default()
            };
            let mut report = NodeReport {
                may_route: true,
                replicas: [(0, replica)].into(),
                ..NodeReport::default()
            };
            change(node, &mut report);
            (NodeId(node), report)
        };
        IntactCopies {
            me: NodeId(1),
            reports: [1, 2, 3].map(report).into(),
        }
    }

    #[test]
    fn one_peer_of_majority_must_be_free_of_corruption() {
        let with_corrupt = |nodes: &[u64]| {
            copies(|node, report| report.is_corrupt = nodes.contains(&node)).cover_node()
        };
        assert!(with_corrupt(&[1]) && with_corrupt(&[1, 2]) && with_corrupt(&[1, 3]));
        assert!(!with_corrupt(&[1, 2, 3]) && !with_corrupt(&[2, 3]));
    }

    #[test]
    fn shard_whose_leader_has_not_reported_is_not_covered() {
        let mut copies = copies(|_, _| ());
        copies.reports.remove(&NodeId(2));
        assert!(!copies.cover_node());
    }

    #[test]
    fn copy_is_the_only_one_once_all_members_report_no_entries() {
        let members = [1, 2, 3].map(NodeId);
        let is_only = |change: fn(&mut NodeReport)| {
            let copies = copies(|node, report| {
                if node == 3 {
                    change(report);
                }
            });
            copies.is_only_copy(ShardId(0), &members)
        };
        fn replica(report: &mut NodeReport) -> &mut ReplicaReport {
            report.replicas.get_mut(&0).unwrap()
        }
        assert!(is_only(|_| ()) && is_only(|report| report.replicas.clear()));
        assert!(!is_only(|report| replica(report).log_end = Some((1, 1))));
        assert!(!is_only(
            |report| replica(report).condition = Condition::Corrupt
        ));
        assert!(!is_only(|report| report.is_starting = true));
        assert!(!copies(|_, _| ()).is_only_copy(ShardId(0), &[NodeId(1), NodeId(4)]));
    }

    #[test]
    fn damaged_replica_does_not_count() {
        for damaged in [1, 2, 3] {
            let copies = copies(|node, report| {
                report.replicas.get_mut(&0).unwrap().is_damaged = node == damaged;
            });
            assert_eq!(copies.cover_node(), damaged == 1);
            let leader = copies.covering_leader(ShardId(0), false);
            assert_eq!(leader, (damaged == 1).then_some(NodeId(2)));
        }
    }
}
