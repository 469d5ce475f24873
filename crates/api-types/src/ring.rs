//! The placement of shards on nodes: the current one, and the moves that change it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The shards with their replicas and leaders, from `GET /api/ring`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Ring {
    /// A number that grows with each change of the placement.
    pub epoch: u64,
    /// The number of shards.
    pub shards: usize,
    /// The replicas of a queue that does not request a number.
    pub default_replicas: u8,
    /// The shards that the cluster keeps for each node as it grows.
    pub shards_per_node: u16,
    /// The nodes.
    pub members: Vec<RingMember>,
    /// The leader of each shard, in the order of `placements`.
    pub owners: Vec<Option<String>>,
    /// The shards, in ascending order.
    pub placements: Vec<Placement>,
    /// The moves that are pending.
    pub moves: Vec<Move>,
    /// The moves that a rebalance would make.
    pub given: Vec<Move>,
}

/// A node on the ring.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RingMember {
    /// The node's id.
    pub node: String,
    /// The node's name.
    pub name: String,
    /// The address for peers.
    pub address: String,
    /// Whether the node responded.
    pub up: bool,
    /// A number that changes when the node restarts.
    pub incarnation: u64,
    /// The node's failure zone.
    pub zone: Option<String>,
    /// The node's relative capacity.
    pub weight: u16,
    /// The number of shards that the node leads.
    pub shards_owned: usize,
    /// The number of shards that are assigned a replica on the node.
    pub shards_placed: usize,
}

/// A shard and its replicas.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Placement {
    /// The shard's number.
    pub shard: u16,
    /// Whether the shard serves its queues.
    pub state: ShardState,
    /// Whether the shard has lost a majority of its replicas for good.
    pub lost: bool,
    /// The node that leads the shard.
    pub leader: Option<String>,
    /// The node that should lead the shard, if it is up.
    pub preferred_leader: Option<String>,
    /// The nodes that are assigned a replica. A node that has been forgotten is null.
    pub replicas: Option<Vec<Option<String>>>,
    /// The replicas that exist or should exist.
    pub members: Vec<ShardMember>,
    /// The node to which the leadership is pinned.
    pub pinned_to: Option<String>,
    /// The log entries that the slowest running replica lacks, if the leader reports them.
    pub lag: Option<u64>,
    /// The number of queues, if `queues=true` was requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<u32>,
}

impl Placement {
    /// Returns whether a node is assigned a replica.
    pub fn is_placed_on(&self, node: &str) -> bool {
        let mut placed = self.replicas.iter().flatten().flatten();
        placed.any(|name| name == node)
    }

    /// Returns a node's replica, if it has or should have one.
    pub fn member(&self, node: &str) -> Option<&ShardMember> {
        let mut members = self.members.iter();
        members.find(|member| member.node == node)
    }
}

/// Whether a shard serves its queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ShardState {
    /// The shard has a leader and all its replicas.
    Running,
    /// The shard has a leader, but a replica is missing or does not work.
    Degraded,
    /// The responding node cannot reach the shard's leader.
    Unreachable,
    /// The shard has a quorum, and is electing a leader.
    NoLeader,
    /// Too few replicas are running to elect a leader.
    NoQuorum,
    /// A state that only a newer release has.
    #[default]
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// A replica of a shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShardMember {
    /// The node that has the replica.
    pub node: String,
    /// Whether the replica votes.
    pub voter: bool,
    /// `current`, or another state such as `catching-up` or `down`.
    pub state: String,
}

/// A move of a replica or a leadership.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Move {
    /// The shard's number.
    pub shard: u16,
    /// The kind of move.
    pub what: MoveKind,
    /// The node that gives it up.
    pub from: Option<String>,
    /// The node that receives it.
    pub to: Option<String>,
}

/// The kind of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MoveKind {
    /// A replica is added or removed.
    Replica,
    /// Another replica becomes the leader.
    Leadership,
}

/// The pending moves, from `GET /api/ring/plan`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// A number that grows with each change of the placement.
    pub epoch: u64,
    /// The moves.
    pub moves: Vec<Move>,
}

/// The moves that a drain, a revive or a rebalance would cause.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MovePreview {
    /// The moves.
    pub moves: Vec<Move>,
    /// Each node's share, sorted by name.
    pub nodes: Vec<ShareChange>,
    /// The lowest number of replicas that any shard would have.
    pub fewest_replicas: Option<usize>,
}

/// The effects that a drain would have.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DrainPreview {
    /// The moves.
    #[serde(flatten)]
    pub preview: MovePreview,
    /// Why the drain would fail even if forced.
    pub refusal: Option<String>,
    /// Whether durable queues would be left with one replica.
    pub needs_force: bool,
    /// The number of queues that are lost when the node stops.
    pub queues_in_memory: usize,
}

/// A node's share of the shards before and after some moves.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShareChange {
    /// The node's name.
    pub name: String,
    /// The number of shards that it leads, before and after.
    pub leaders: [usize; 2],
    /// The number of its replicas, before and after.
    pub replicas: [usize; 2],
}

/// The leaders after a running node fails or a stopped node returns.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WhatIf {
    /// The node's name.
    pub node: String,
    /// The assumed event.
    pub event: NodeEvent,
    /// The leader of each shard.
    pub leaders: Vec<Option<String>>,
    /// Whether the metadata group would have a quorum.
    pub cluster_has_majority: bool,
    /// The number of queues in the node's memory.
    pub queues_lost: usize,
    /// The number of the node's client connections.
    pub connections_lost: u64,
}

/// A change of a node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeEvent {
    /// A running node fails.
    Loss,
    /// A stopped node returns.
    Return,
}

/// The plan for recovering a lost shard, with its possible losses.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ShardRecovery {
    /// The shard's number.
    pub shard: u16,
    /// The node whose replica the shard continues from.
    pub survivor: String,
    /// The last entry of that replica's log.
    pub last_index: u64,
    /// Whether that replica has every confirmed message.
    pub complete: bool,
    /// The number of the shard's queues.
    pub queues: u32,
    /// The nodes whose replicas are lost.
    pub lost_voters: Vec<String>,
    /// The nodes whose replicas are discarded.
    pub superseded: Vec<String>,
}

/// A queue's replicas as one node knows them.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuorumStatus {
    /// The queue's virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
    /// The shard that stores the queue.
    pub shard: u16,
    /// The node that responded.
    pub asked: String,
    /// The log entries that each replica lacks, by node.
    pub lags: BTreeMap<String, u64>,
    /// The shard's replicas.
    #[serde(flatten)]
    pub replicas: Replicas,
}

/// The leader and the replicas of a queue's shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Replicas {
    /// The node that leads the shard.
    pub leader: Option<String>,
    /// The node that should lead the shard.
    pub preferred_leader: Option<String>,
    /// The node to which the leadership is pinned.
    pub pinned_to: Option<String>,
    /// The replicas that are assigned to nodes.
    pub replicas: Vec<Replica>,
    /// The Raft term, if the responding node has a replica.
    pub term: Option<u64>,
    /// The last committed log entry, if the responding node has a replica.
    pub commit_index: Option<u64>,
    /// Whether the set of voters is changing, if the responding node has a replica.
    pub changing: Option<bool>,
}

/// A replica of a queue's shard.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Replica {
    /// The node that has the replica.
    pub node: Option<String>,
    /// `leader`, `follower`, `down`, or the state of a replica that does not work.
    pub state: String,
    /// Whether the node is being drained.
    pub draining: bool,
    /// The last entry of the replica's log. Only the leader reports it.
    pub last_index: Option<u64>,
}
