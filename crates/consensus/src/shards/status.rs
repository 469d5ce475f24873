//! The status of a shard's group, for operators and for replica placement.

use std::time::Duration;

use warren_model::{NodeId, ShardId};
use warren_transport::Timing;

/// A replica has caught up if it lacks at most this many entries, or only entries that were appended
/// moments ago.
pub(super) const CAUGHT_UP_LAG_MAX: u64 = 64;

/// A shard group's current status, as seen by this node. An index is `None` if there is no such
/// entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ShardStatus {
    /// The shard.
    pub shard: ShardId,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The term in which this node leads and accepts proposals, if it does.
    pub leading: Option<u64>,
    /// The newest term that this node knows of.
    pub term: u64,
    /// The index of the last entry in this node's log.
    pub last_log: Option<u64>,
    /// On the leader, the last log index as of 0.25 to 0.5 s ago. A replica that has reached it is
    /// keeping up, however many entries are in flight.
    pub last_log_before: Option<u64>,
    /// The last index that this node knows to be committed.
    pub committed: Option<u64>,
    /// The last index passed to this node's replica.
    pub applied: Option<u64>,
    /// The last index covered by a durable checkpoint on this node.
    pub checkpointed: Option<u64>,
    /// The last index purged from this node's log.
    pub purged: Option<u64>,
    /// The voters in the newest membership that this node knows.
    pub voters: Vec<NodeId>,
    /// The voter sets, each of which must provide a majority. There is more than one during a
    /// membership change.
    pub voter_sets: Vec<Vec<NodeId>>,
    /// Replicas that do not vote.
    pub learners: Vec<NodeId>,
    /// Whether a membership change is in progress: the configuration is joint, or the newest one is
    /// not committed yet.
    pub changing: bool,
    /// On the leader, the replication progress of each replica.
    pub replicas: Vec<ReplicaStatus>,
    /// The reason the group has stopped on this node, if it has.
    pub failure: Option<String>,
}

impl ShardStatus {
    /// Returns whether a voter could take over soon. One that lacks purged entries needs a snapshot,
    /// however few they are.
    #[must_use]
    pub fn has_caught_up(&self, node: NodeId) -> bool {
        let replica = self.replica(node).filter(|replica| replica.is_responding());
        let near = self.last_log.unwrap_or(0).saturating_sub(CAUGHT_UP_LAG_MAX);
        let enough = self.last_log_before.map_or(near, |before| near.min(before));
        let enough = enough.max(self.purged.unwrap_or(0));
        self.voters.contains(&node) && replica.and_then(|replica| replica.matched) >= Some(enough)
    }

    pub(super) fn replica(&self, node: NodeId) -> Option<&ReplicaStatus> {
        self.replicas.iter().find(|replica| replica.node == node)
    }
}

/// A replica's progress, as seen by the leader.
#[derive(Copy, Clone, PartialEq, Eq, Debug)]
pub struct ReplicaStatus {
    /// The replica's node.
    pub node: NodeId,
    /// The last index known to be durable on that node.
    pub matched: Option<u64>,
    /// The age of the newest heartbeat or append that the replica has acknowledged. `matched` keeps
    /// its value when a replica stops, so only this shows whether it is still running. It is `None`
    /// while the replica's disk hangs, even for the leader itself.
    pub acked_ago: Option<Duration>,
}

impl ReplicaStatus {
    /// Returns whether the replica has recently acknowledged its leader.
    #[must_use]
    pub fn is_responding(&self) -> bool {
        self.acked_ago
            .is_some_and(|ago| ago <= Timing::REPLICA_SILENCE)
    }
}
