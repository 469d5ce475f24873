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
//! A node that does not respond, or whose release does not support the request, counts as not
//! ready.

use crate::cluster::rpc::{AdminRequest, NodeResponses};
use crate::placement::PlacementView;
use crate::placement::placer::has_caught_up;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::{ReplicaStatus, ShardStatus};
use warren_model::{NodeId, ShardId};
use warren_transport::Transport;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to wait before reporting a shard as leaderless. An election takes less.
const LEADER_WAIT: Duration = Duration::from_millis(700);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One node's report on whether the cluster can do without a given node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QuorumReport {
    /// Shards that the reporting node leads and that keep a quorum without the given node.
    #[serde(rename = "shards")]
    safe_shards: BTreeSet<u16>,
    /// All shards that the reporting node leads.
    #[serde(rename = "led")]
    led_shards: BTreeSet<u16>,
    /// Whether the reporting node can route.
    #[serde(rename = "routes")]
    pub(crate) may_route: bool,
    /// Number of metadata group voters known to the reporting node. Older releases omit it, which
    /// reads as 0.
    pub(crate) voters: usize,
}

/// The shards that would be unavailable without a given node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CriticalShards {
    /// Shards that have a leader but would lack an up-to-date majority.
    pub losing_quorum: BTreeSet<ShardId>,
    /// Shards that have no leader, even with the node.
    pub without_leader: BTreeSet<ShardId>,
}

impl CriticalShards {
    pub(crate) fn is_empty(&self) -> bool {
        self.losing_quorum.is_empty() && self.without_leader.is_empty()
    }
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
        let me = self.cluster.id();
        let reports = self.collect_quorum_reports(me).await;
        let critical = self.critical_shards(&reports);
        let members = self.cluster.metadata().status().members;
        let voters = members.iter().filter(|member| member.voter);
        let routing = voters.clone().filter(|voter| {
            let report = reports.get(voter.node).filter(|_| voter.node != me);
            report.is_some_and(|report| report.may_route)
        });
        critical.is_empty() && routing.count() > voters.count() / 2
    }

    /// Returns the shards that depend on `node`, according to their leaders. Waits briefly for
    /// shards whose leadership is changing.
    pub async fn shards_depending_on(&self, node: NodeId) -> CriticalShards {
        let until = Instant::now() + LEADER_WAIT;
        loop {
            let reports = self.collect_quorum_reports(node).await;
            let found = self.critical_shards(&reports);
            // Do not retry for an unresponsive node, which has already used up its timeout.
            let is_final = found.without_leader.is_empty() || !reports.unresponsive.is_empty();
            if is_final || Instant::now() >= until {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Collects every node's report on whether the cluster can do without `gone`.
    async fn collect_quorum_reports(&self, gone: NodeId) -> NodeResponses<QuorumReport> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let request = &AdminRequest::QuorumWithout { node: gone.0 };
        self.cluster
            .request_all(|node| async move {
                self.cluster
                    .admin_request::<QuorumReport>(node, request, until)
                    .await
            })
            .await
    }

    pub(crate) fn critical_shards(&self, reports: &NodeResponses<QuorumReport>) -> CriticalShards {
        let union_of = |field: fn(&QuorumReport) -> &BTreeSet<u16>| -> BTreeSet<u16> {
            let responses = reports.responses.iter();
            responses.flat_map(|(_, s)| field(s)).copied().collect()
        };
        let (safe, led) = (union_of(|s| &s.safe_shards), union_of(|s| &s.led_shards));
        let table = self.cluster.metadata().table().read();
        let all = table.cluster().map_or(0, |(_, shards)| shards);
        let placed = (0..all).filter(|s| table.placement(ShardId(*s)).is_some());
        let (losing_quorum, without_leader) = placed
            .filter(|shard| !safe.contains(shard))
            .map(ShardId)
            .partition(|shard| led.contains(&shard.0));
        CriticalShards {
            losing_quorum,
            without_leader,
        }
    }

    /// Returns this node's report on whether the cluster can do without `gone`.
    pub(crate) fn local_quorum_report(&self, gone: NodeId) -> QuorumReport {
        let links = self
            .cluster
            .transport()
            .map_or_else(Vec::new, Transport::links);
        // An acknowledgement from before the current link may be that of an earlier process, and
        // the replica may have failed to open since.
        let has_acked_on_link = |replica: &ReplicaStatus| {
            let link = links.iter().find(|link| link.hello.node == replica.node);
            (link.zip(replica.acked_ago)).is_some_and(|(link, ago)| ago <= link.since.elapsed())
        };
        let led = self.cluster.leaders().led_by(self.cluster.id()).into_iter();
        let led = led.map(|(shard, _)| shard);
        let led: Vec<ShardId> = led
            .filter(|shard| self.shards.is_sole_leader(*shard))
            .collect();
        let keeps_quorum = |shard: &&ShardId| {
            let status = self.shards.status(**shard);
            status.is_some_and(|status| {
                let is_reachable = |node: NodeId| {
                    let mut replicas = status.replicas.iter();
                    node == self.cluster.id()
                        || replicas
                            .any(|replica| replica.node == node && has_acked_on_link(replica))
                };
                has_quorum_without(&status, self.cluster.id(), gone, is_reachable)
            })
        };
        let members = self.cluster.metadata().status().members.into_iter();
        QuorumReport {
            safe_shards: led
                .iter()
                .filter(keeps_quorum)
                .map(|shard| shard.0)
                .collect(),
            led_shards: led.iter().map(|shard| shard.0).collect(),
            may_route: self.cluster.metadata().may_route() && !self.cluster.local.is_stopping(),
            voters: members.filter(|member| member.voter).count(),
        }
    }
}

/// Returns whether, according to its leader's status, a shard has a reachable and up-to-date
/// majority without `gone`.
fn has_quorum_without(
    status: &ShardStatus,
    leader: NodeId,
    gone: NodeId,
    is_reachable: impl Fn(NodeId) -> bool,
) -> bool {
    let counts = |node: &&NodeId| {
        **node != gone
            && is_reachable(**node)
            && (**node == leader || has_caught_up(status, **node))
    };
    let mut sets = status.voter_sets.iter();
    sets.all(|set| set.iter().filter(counts).count() > set.len() / 2)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Builds the status of a shard led by node 1, given the match index of each other replica.
    pub(crate) fn status(last_log: u64, matched: &[(u64, Option<u64>)]) -> ShardStatus {
        let replicas = matched.iter().map(|(node, matched)| ReplicaStatus {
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
