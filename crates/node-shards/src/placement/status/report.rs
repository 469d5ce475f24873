//! [`NodeReport`]: a node's description of its own shard replicas. It travels as JSON, so field and
//! variant names are part of the wire format.

use crate::placement::PlacementView;
use crate::placement::stop_turn::StopIntent;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use warren_consensus::{LogPosition, ReplicaStatus, RollbackStatus, ShardStatus};
use warren_model::{NodeId, ShardId};
use warren_node_core::cluster::quorum::has_majority;

/// One node's replicas, and the facts that apply to all of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeReport {
    pub(crate) may_route: bool,
    /// Whether the node has yet to open its stored replicas, or to pass the rollback check.
    pub(crate) is_starting: bool,
    /// Whether the node's data is an older copy, with which it never votes.
    pub(crate) is_rolled_back: bool,
    /// The cluster's feature level according to the node's routing table. Only 1.1.0 reads it.
    pub(crate) level: u8,
    /// Whether the node has found corruption that only a resync can remedy.
    pub(crate) is_corrupt: bool,
    #[serde(skip_serializing_if = "StopIntent::is_staying")]
    pub(crate) stop_intent: StopIntent,
    /// The peers that the node has a link to.
    pub(crate) linked: BTreeSet<u64>,
    pub(crate) replicas: BTreeMap<u16, ReplicaReport>,
}

/// One replica, as its own node sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicaReport {
    pub(crate) condition: Condition,
    /// Whether the replica's thread has stalled for long. It may still acknowledge heartbeats.
    pub(crate) is_stalled: bool,
    /// Whether the replica has damage that it has yet to repair from its peers.
    pub(crate) is_damaged: bool,
    pub(crate) term: u64,
    /// The term and index of the last log entry.
    pub(crate) log_end: Option<(u64, u64)>,
    /// Whether the log has all entries that the replica once held or knows to be committed.
    pub(crate) is_complete: bool,
    /// The voter sets that decide an election, or a commit if the replica leads.
    pub(crate) voter_sets: Vec<Vec<u64>>,
    pub(crate) learners: Vec<u64>,
    /// The leader whose heartbeats arrive.
    pub(crate) live_leader: Option<u64>,
    pub(crate) leading: Option<LeaderReport>,
}

/// Whether a replica participates in its Raft group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Condition {
    #[default]
    Running,
    /// A recovery has detached the replica, which still has its data.
    Superseded,
    /// Corrupt data keeps the replica from running.
    Corrupt,
    /// The replica has stopped or failed to open, and may work after a restart.
    #[serde(other)]
    Failed,
}

/// The part of a replica's report that only the shard's leader can provide.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LeaderReport {
    pub(crate) has_lease: bool,
    /// The replicas that acknowledge the leader, including its own.
    pub(crate) responding: BTreeSet<u64>,
    /// The voters among them that keep up with its log.
    pub(crate) caught_up: BTreeSet<u64>,
}

impl ReplicaReport {
    pub(crate) fn log_end(&self) -> Option<LogPosition> {
        self.log_end
            .map(|(term, index)| LogPosition { term, index })
    }

    pub(crate) fn voter_sets(&self) -> Vec<Vec<NodeId>> {
        let nodes = |set: &Vec<u64>| set.iter().copied().map(NodeId).collect();
        self.voter_sets.iter().map(nodes).collect()
    }

    /// Whether this replica leads, and has an up-to-date majority without `gone`.
    pub(crate) fn has_quorum_without(&self, gone: NodeId) -> bool {
        self.leading.as_ref().is_some_and(|leader| {
            let counts = |node: NodeId| node != gone && leader.caught_up.contains(&node.0);
            has_majority(&self.voter_sets(), counts)
        })
    }
}

impl LeaderReport {
    /// Evaluates the status of the leader `me`. Only peers for which `is_reachable` holds count.
    pub(crate) fn new(
        status: &ShardStatus,
        me: NodeId,
        has_lease: bool,
        is_reachable: impl Fn(&ReplicaStatus) -> bool,
    ) -> Self {
        let replicas = status.replicas.iter();
        let responding = replicas
            .filter(|replica| replica.is_responding())
            .filter(|replica| replica.node == me || is_reachable(replica))
            .map(|replica| replica.node);
        let keeps_up = |node: &NodeId| *node == me || status.has_caught_up(*node);
        Self {
            has_lease,
            caught_up: responding
                .clone()
                .filter(keeps_up)
                .map(|node| node.0)
                .collect(),
            responding: responding.map(|node| node.0).collect(),
        }
    }
}

impl PlacementView {
    /// Describes this node's replica of the shard `only`, or all its replicas.
    pub fn local_report(&self, only: Option<ShardId>) -> NodeReport {
        let is_wanted = |shard: &ShardId| only.is_none_or(|only| only == *shard);
        let damaged = self.shards.with_damaged_log();
        // Read in the order in which a replica passes through these states, so that none is missed.
        let is_unscanned = self.inbox.unopened.lock().is_none();
        let adopting = self.inbox.adopting.lock().clone();
        let superseded = self.inbox.superseded.lock().clone();
        let superseded = superseded.into_iter().map(|(shard, log_end)| {
            let report = ReplicaReport {
                condition: Condition::Superseded,
                log_end: log_end.map(|end| (end.term, end.index)),
                ..ReplicaReport::default()
            };
            (shard, report)
        });
        let unopened = self.inbox.open_failures.shards().into_iter().map(|shard| {
            let report = ReplicaReport {
                condition: self.failed_condition(damaged.contains(&shard)),
                ..ReplicaReport::default()
            };
            (shard, report)
        });
        let links = self.cluster.links();
        // An acknowledgement from before the current link may be that of an earlier process, and
        // the replica may have failed to open since.
        let has_acked_on_link = |replica: &ReplicaStatus| {
            let link = links.iter().find(|link| link.hello.node == replica.node);
            link.zip(replica.acked_ago)
                .is_some_and(|(link, ago)| ago <= link.since.elapsed())
        };
        let open = self
            .shards
            .shards()
            .into_iter()
            .filter(is_wanted)
            .filter_map(|shard| {
                let report =
                    self.replica_report(shard, damaged.contains(&shard), has_acked_on_link);
                Some((shard, report?))
            });
        let replicas = adopting
            .into_iter()
            .chain(superseded)
            .chain(unopened)
            .chain(open);
        let rollback = self.cluster.metadata().rollback_status();
        NodeReport {
            may_route: self.cluster.metadata().may_route() && !self.cluster.local.is_stopping(),
            is_starting: is_unscanned || rollback == RollbackStatus::Pending,
            is_rolled_back: matches!(rollback, RollbackStatus::RolledBack { .. }),
            level: self.cluster.level().0,
            is_corrupt: self.is_corrupt(),
            stop_intent: self.stop_intent(),
            linked: links.iter().map(|link| link.hello.node.0).collect(),
            replicas: replicas
                .filter(|(shard, _)| is_wanted(shard))
                .map(|(shard, report)| (shard.0, report))
                .collect(),
        }
    }

    /// Counts this node's open replicas that neither hear from a leader nor lead with a lease. Raft
    /// keeps naming the last leader of a shard that has lost its quorum.
    pub fn leaderless_replicas(&self) -> usize {
        let has_leader = |shard: ShardId| {
            let election = self.shards.election_status(shard);
            self.shards.is_sole_leader(shard) || election.is_none_or(|e| e.live_leader.is_some())
        };
        let open = self.shards.shards().into_iter();
        open.filter(|shard| !has_leader(*shard)).count()
    }

    fn replica_report(
        &self,
        shard: ShardId,
        has_damaged_log: bool,
        is_reachable: impl Fn(&ReplicaStatus) -> bool,
    ) -> Option<ReplicaReport> {
        let (status, election) = (
            self.shards.status(shard)?,
            self.shards.election_status(shard)?,
        );
        let me = self.cluster.id();
        // Sessions use a leader only after its worker has announced it.
        let is_announced = self
            .cluster
            .leaders()
            .get(shard)
            .is_some_and(|leader| leader.node == me && status.leading == Some(leader.term));
        let leading = is_announced.then(|| {
            LeaderReport::new(&status, me, self.shards.is_sole_leader(shard), is_reachable)
        });
        let voter_sets = match leading {
            Some(_) => &status.voter_sets,
            None => &election.voter_sets,
        };
        let numbers = |nodes: &Vec<NodeId>| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
        let has_failed = status.failure.is_some() || self.storage.failure().is_some();
        Some(ReplicaReport {
            condition: match has_failed {
                true => self.failed_condition(has_damaged_log),
                false => Condition::Running,
            },
            is_stalled: self.shards.is_thread_stalled(shard),
            is_damaged: has_damaged_log || self.counters.repairs.is_damaged(shard),
            term: status.term,
            log_end: election.log_end.map(|end| (end.term, end.index)),
            is_complete: election.is_complete,
            voter_sets: voter_sets.iter().map(numbers).collect(),
            learners: numbers(&status.learners),
            live_leader: election.live_leader.map(|node| node.0),
            leading,
        })
    }

    fn is_corrupt(&self) -> bool {
        self.storage.corruption().is_some() || self.replica_corruption().is_some()
    }

    fn failed_condition(&self, has_damaged_log: bool) -> Condition {
        match has_damaged_log || self.is_corrupt() {
            true => Condition::Corrupt,
            false => Condition::Failed,
        }
    }
}
