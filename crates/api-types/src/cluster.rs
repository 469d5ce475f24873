//! The cluster's members and their state, and the results of membership changes.

use crate::doctor::Verdict;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// One node's view of the metadata group, from `GET /api/cluster`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Cluster {
    /// The cluster's id, unless the node has not joined one yet.
    pub cluster: Option<String>,
    /// The node that responded.
    pub node: String,
    /// The cluster's availability.
    pub verdict: Verdict,
    /// The metadata leader, if it is up and has a quorum.
    pub leader: Option<String>,
    /// The Raft term of the metadata group.
    pub term: u64,
    /// The last metadata log entry that the node has applied.
    pub applied_index: u64,
    /// The last metadata log entry that the node knows to be committed.
    pub committed_index: Option<u64>,
    /// The cluster's feature level.
    pub level: u8,
    /// Whether the node may route.
    pub lease_held: bool,
    /// SHA-256 fingerprints of the CAs that the node trusts for peers.
    pub authorities: Vec<String>,
    /// The node's values of the configuration keys that all members should share, unless they are the
    /// defaults. `cluster.name` is always present.
    pub shared_settings: BTreeMap<String, serde_json::Value>,
    /// The members, in no particular order.
    pub members: Vec<ClusterMember>,
}

/// A member of the metadata group.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterMember {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub node: String,
    /// The address for peers.
    pub address: Option<String>,
    /// The address of the AMQP listener.
    pub amqp: Option<String>,
    /// The address of the HTTP listener.
    pub http: Option<String>,
    /// Whether the node responded, or is known to run and is not marked down.
    pub up: bool,
    /// Whether the node accepts clients.
    pub serves_clients: bool,
    /// Whether the node has been down for so long that its replicas move to other nodes.
    pub absent: bool,
    /// Whether the responding node has a peer connection to it.
    pub linked: bool,
    /// Whether the node votes in the metadata group.
    pub voter: bool,
    /// The highest feature level that the node supports.
    pub level: Option<u8>,
    /// The node's version, if it responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// A number that changes when the node restarts.
    pub incarnation: Option<u64>,
    /// The time since the responding node last heard from it.
    pub last_seen_ms: Option<u64>,
    /// The node's own report, if `health=true` was requested and it responded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<MemberHealth>,
    /// The shards and queues on the node.
    #[serde(flatten)]
    pub share: NodeShare,
}

/// A member's report on itself.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MemberHealth {
    /// Whether the node serves clients and runs all its replicas.
    pub serves: bool,
    /// Why it does not.
    pub problem: Option<String>,
    /// The resources that have an alarm: `memory` or `disk`.
    pub alarms: Vec<String>,
    /// The nodes to which it has a peer connection.
    pub linked: Vec<String>,
    /// Whether stopping the node would cost the cluster or a shard its quorum.
    pub quorum_critical: bool,
}

/// The shards and queues on a node, which show the progress of a drain.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeShare {
    /// Whether the node is being drained, or has been.
    pub draining: bool,
    /// Whether the drain is complete.
    pub drained: bool,
    /// The number of shards that are assigned a replica on the node.
    pub shards_placed: usize,
    /// The number of shards that the node leads.
    pub shards_led: usize,
    /// The number of replicas on the node's disk, if it has reported them.
    pub shards_held: Option<u64>,
    /// The number of non-durable queues in the node's memory.
    pub queues_in_memory: usize,
    /// The number of exclusive queues in the node's memory.
    pub exclusive_queues: usize,
}

/// A node that has been drained or revived.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Membership {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub node: String,
    /// The shards and queues on the node.
    #[serde(flatten)]
    pub share: NodeShare,
}

/// The result of `POST /api/cluster/drain/{node}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StartedDrain {
    /// The node that is being drained.
    #[serde(flatten)]
    pub member: Membership,
    /// The nodes that receive its replicas.
    pub takes_over: Vec<String>,
    /// The number of replicas of a durable queue after the drain.
    pub copies: usize,
    /// The number of replicas before the drain.
    pub copies_before: usize,
    /// The number of replicas that the cluster's size allows.
    pub copies_at_most: usize,
    /// A description of the queues that survive when the node stops.
    pub kept: String,
    /// A description of the queues that are lost then.
    pub lost_when_it_stops: String,
}

/// The result of `POST /api/cluster/forget/{node}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ForgottenNode {
    /// The node's name.
    pub name: String,
    /// The node's id.
    pub node: String,
    /// Always true.
    pub forgotten: bool,
    /// The number of shards that have no quorum without the node.
    pub shards_without_majority: usize,
}

/// The result of `POST /api/cluster/stop-turn`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StopTurn {
    /// Whether the node may be stopped within the next 30 s.
    pub granted: bool,
    /// Why the node must keep running, if it must.
    pub reason: Option<String>,
}

/// The gaps in cluster-wide totals during an outage.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Coverage {
    /// The nodes that did not respond.
    pub silent_nodes: Vec<String>,
    /// Whether any node or shard is missing from the totals.
    pub partial: bool,
    /// The shards without a working leader.
    pub unavailable: UnavailableShards,
}

/// The shards whose queues are missing from the totals.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UnavailableShards {
    /// The number of shards without a working leader.
    pub shards: usize,
    /// The messages that their reachable replicas store.
    pub messages: u64,
    /// The number of those shards for which no replica responded.
    pub uncounted_shards: usize,
}

/// Lines of a node's log, from `GET /api/log`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Log {
    /// The node that responded.
    pub node: String,
    /// The lines, oldest first.
    pub lines: Vec<LogLine>,
    /// The value of `since` for the following request.
    pub next: u64,
    /// The number of requested lines that the node no longer has.
    pub lost: u64,
}

/// A line of a node's log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LogLine {
    /// The line's number, counted from 1 since the node started.
    pub number: u64,
    /// The line.
    pub text: String,
}
