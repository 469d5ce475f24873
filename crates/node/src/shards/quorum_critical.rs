//! Whether the cluster can do without a node: asked before the node sets its damaged data aside to be given everything anew, and by operators who want to stop it.
//!
//! Its stored data counts no more from then on. So a majority of each shard's voters must have
//! caught up without it, which the shard's leader knows: the table says where replicas are to be,
//! and they follow at their pace. And a majority of the metadata group's must route without it,
//! which only those may that have applied everything. A node that does not answer, or is of a
//! release that does not know the question, is waited for.

use crate::lanes::LEADER_LEASE;
use crate::node::inquiry::{AdminRequest, NodeResponses};
use crate::shards::PlacementView;
use crate::shards::placer::has_caught_up;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;
use warren_consensus::ShardStatus;
use warren_model::{NodeId, ShardId};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a shard may have no leader without anybody's hearing of it: an election takes less.
const LEADER_WAIT: Duration = Duration::from_millis(700);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node's view of whether the others can do without a certain one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct QuorumReport {
    /// Shards that the answering node leads, and that go on without that one.
    shards: BTreeSet<u16>,
    /// All shards that the answering node leads.
    led: BTreeSet<u16>,
    /// Whether the answering node routes.
    pub(crate) routes: bool,
    /// How many nodes vote in the metadata group, as the answering node knows it. An older release
    /// does not say: none.
    pub(crate) voters: usize,
}

/// Shards that are not well without a certain node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CriticalShards {
    /// They have a leader, and would have no majority that has everything.
    pub losing_quorum: BTreeSet<ShardId>,
    /// Nobody leads them, with that node or without it.
    pub without_leader: BTreeSet<ShardId>,
}

impl CriticalShards {
    pub(crate) fn is_empty(&self) -> bool {
        self.losing_quorum.is_empty() && self.without_leader.is_empty()
    }
}

impl PlacementView<'_> {
    /// Whether all other nodes are up and linked, and every group has a majority without this one that has everything. False where that cannot be known.
    pub async fn has_quorum_without_self(self) -> bool {
        let linked = self.node.linked_peers();
        {
            let table = self.node.metadata().table().read();
            let mut others = table.nodes().filter(|n| n.id != self.node.id());
            if !others.all(|n| n.up && linked.contains(&n.id)) {
                return false;
            }
        }
        let me = self.node.id();
        let reports = self.collect_quorum_reports(me).await;
        let critical = self.critical_shards(&reports);
        let members = self.node.metadata().status().members;
        let voters = members.iter().filter(|member| member.voter);
        let routing = voters.clone().filter(|voter| {
            let report = reports.get(voter.node).filter(|_| voter.node != me);
            report.is_some_and(|report| report.routes)
        });
        critical.is_empty() && routing.count() > voters.count() / 2
    }

    /// Shards that could not do without a node, by their leaders' word. One that changes hands is waited for.
    pub async fn shards_depending_on(self, node: NodeId) -> CriticalShards {
        let until = Instant::now() + LEADER_WAIT;
        loop {
            let reports = self.collect_quorum_reports(node).await;
            let found = self.critical_shards(&reports);
            // A node that does not answer has been waited for already.
            let is_final = found.without_leader.is_empty() || !reports.unresponsive.is_empty();
            if is_final || Instant::now() >= until {
                return found;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// All nodes' views of whether the cluster can do without one.
    async fn collect_quorum_reports(self, gone: NodeId) -> NodeResponses<QuorumReport> {
        let until = Instant::now() + RESPONSE_TIMEOUT;
        let request = &AdminRequest::Without { node: gone.0 };
        self.node
            .request_all(|node| async move {
                self.node
                    .admin_request::<QuorumReport>(node, request, until)
                    .await
            })
            .await
    }

    pub(crate) fn critical_shards(self, reports: &NodeResponses<QuorumReport>) -> CriticalShards {
        let union_of = |field: fn(&QuorumReport) -> &BTreeSet<u16>| -> BTreeSet<u16> {
            let responses = reports.responses.iter();
            responses.flat_map(|(_, s)| field(s)).copied().collect()
        };
        let (safe, led) = (union_of(|s| &s.shards), union_of(|s| &s.led));
        let table = self.node.metadata().table().read();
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

    /// This node's view of whether the cluster can do without `gone`.
    pub(crate) fn local_quorum_report(self, gone: NodeId) -> QuorumReport {
        let linked = self.node.linked_peers();
        let is_reachable = |node: NodeId| node == self.node.id() || linked.contains(&node);
        let led = self.node.leaders().led_by(self.node.id()).into_iter();
        let led = led.map(|(shard, _)| shard);
        let led: Vec<ShardId> = led
            .filter(|shard| self.node.shards().has_leader_lease(*shard, LEADER_LEASE))
            .collect();
        let keeps_quorum = |shard: &&ShardId| {
            let status = self.node.shards().status(**shard);
            status.is_some_and(|status| {
                has_quorum_without(&status, self.node.id(), gone, is_reachable)
            })
        };
        let members = self.node.metadata().status().members.into_iter();
        QuorumReport {
            shards: led
                .iter()
                .filter(keeps_quorum)
                .map(|shard| shard.0)
                .collect(),
            led: led.iter().map(|shard| shard.0).collect(),
            routes: self.node.metadata().may_route() && !self.node.is_stopping(),
            voters: members.filter(|member| member.voter).count(),
        }
    }
}

/// Whether a shard has a majority that is here and has caught up without one of its replicas, by its leader's status.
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
    use warren_consensus::ReplicaStatus;

    /// A shard that node 1 leads, with the last entries that the others have.
    pub(crate) fn status(last_log: u64, matched: &[(u64, Option<u64>)]) -> ShardStatus {
        let replicas = matched.iter().map(|(node, matched)| ReplicaStatus {
            node: NodeId(*node),
            matched: *matched,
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
        // The third one was just started again.
        for behind in [None, Some(100)] {
            let status = status(9_000, &[(2, Some(9_000)), (3, behind)]);
            assert!(
                keeps_quorum(&status, 3) && !keeps_quorum(&status, 2) && !keeps_quorum(&status, 1)
            );
        }
        // The second one is new: as long as that is not committed, the other two are needed.
        let joining = ShardStatus {
            voter_sets: vec![vec![NodeId(1), NodeId(3)], all.voters.clone()],
            ..all
        };
        assert!(
            keeps_quorum(&joining, 2) && !keeps_quorum(&joining, 3) && keeps_quorum(&joining, 7)
        );
        let two = status(10, &[(2, Some(10))]);
        assert!(!keeps_quorum(&two, 2), "one of two is no majority");
        let five = [(2, Some(10)), (3, Some(10)), (4, None), (5, Some(10))];
        let five = status(9_000, &five.map(|(node, at)| (node, at.map(|at| at * 900))));
        assert!(keeps_quorum(&five, 5) && keeps_quorum(&five, 4));
    }
}
