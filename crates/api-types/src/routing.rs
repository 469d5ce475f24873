//! The routing table: its digest, the differences between nodes, and how it routes a message.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// One node's routing table, from `GET /api/routing/digest`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Digest {
    /// The node that responded.
    pub node: String,
    /// The last metadata log entry that the node has applied.
    pub applied_index: u64,
    /// A hash of the table. Nodes at equal indexes must have equal digests.
    pub digest: String,
    /// A number that grows with each change of the placement.
    pub ring_epoch: u64,
}

/// A comparison of all nodes' routing tables, from `GET /api/routing/diff`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Diff {
    /// Each node's digest.
    pub nodes: Vec<NodeDigest>,
    /// Whether the tables are equal, or null if they cannot be compared.
    pub equal: Option<bool>,
    /// The definitions that some nodes lack.
    pub differences: Vec<Difference>,
    /// Whether there are more differences than are listed.
    pub more: bool,
}

/// A node's part of a comparison.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeDigest {
    /// The node's name.
    pub node: String,
    /// The address of its HTTP listener.
    pub http: Option<String>,
    /// A number that grows with each change of the placement.
    pub ring_epoch: Option<u64>,
    /// The last metadata log entry that the node has applied.
    pub applied_index: Option<u64>,
    /// A hash of the node's table.
    pub digest: Option<String>,
    /// Why the node's digest is missing.
    pub error: Option<String>,
}

/// A definition that is present on some nodes, and missing or different on others.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    /// The kind of definition, such as `queue`.
    pub kind: String,
    /// The definition's fields, or null if the user may not see them.
    pub object: Value,
    /// The nodes that have it.
    pub present_on: Vec<String>,
    /// The nodes that lack it.
    pub absent_on: Vec<String>,
}

/// How a message would be routed, from `GET /api/routing/explain`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The node that responded.
    pub node: String,
    /// The last metadata log entry that the node has applied.
    pub applied_index: u64,
    /// A number that grows with each change of the placement.
    pub ring_epoch: u64,
    /// The user whose permissions were applied.
    pub user: Option<String>,
    /// Whether a publisher needs the write permission for each destination queue.
    pub queue_write_checks: bool,
    /// The virtual host.
    pub vhost: String,
    /// The exchange to which the message is published.
    pub exchange: String,
    /// The message's routing key.
    pub routing_key: String,
    /// The message's headers.
    #[schemars(with = "serde_json::Map<String, Value>")]
    pub headers: Value,
    /// The AMQP error with which the publish would be refused.
    pub error: Option<String>,
    /// Why the message would reach no queue.
    pub unroutable: Option<String>,
    /// The queues to which the message is routed.
    pub queues: Vec<RoutedQueue>,
    /// The exchanges that the message passes, starting with the first.
    pub steps: Vec<Step>,
}

/// A queue to which a message is routed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RoutedQueue {
    /// The queue's name.
    pub name: String,
    /// The queue's leader.
    pub node: Option<String>,
    /// Whether the user may not write to the queue. Present only if a user was given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub left_out: Option<bool>,
    /// The length limit that the queue has reached. Present only if it therefore rejects publishes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub full: Option<String>,
    /// The largest body that the queue accepts now. Present only if it rejects publishes beyond
    /// `max-length-bytes`, and has room. It also counts as full if its last publish was larger.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room_bytes: Option<u64>,
}

/// An exchange that a message passes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Step {
    /// The exchange's name.
    pub exchange: String,
    /// The exchange's type.
    #[serde(rename = "type")]
    pub kind: String,
    /// Whether the message takes one of the matching bindings, chosen at random.
    #[serde(default)]
    pub random: bool,
    /// Whether the exchange keeps the message for later bindings.
    #[serde(default)]
    pub remembers: bool,
    /// How the message reached the exchange.
    pub via: ReachedVia,
    /// The exchange's bindings.
    pub bindings: Vec<BindingMatch>,
    /// The alternate exchange.
    pub alternate: Option<String>,
    /// Whether the alternate exchange is used, and why.
    pub alternate_outcome: Option<String>,
}

/// How a message reaches an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReachedVia {
    /// The message is published to it.
    Publish,
    /// Through a binding from this exchange.
    BindingFrom(String),
    /// As the alternate exchange of this exchange.
    AlternateOf(String),
}

/// A binding, and whether a message matches it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BindingMatch {
    /// Whether the message matches.
    pub matched: bool,
    /// Why it does or does not.
    pub why: String,
    /// The kind of destination.
    pub destination_type: DestinationType,
    /// The destination's name.
    pub destination: String,
    /// The binding key.
    pub routing_key: String,
    /// The binding's arguments.
    #[schemars(with = "serde_json::Map<String, Value>")]
    pub arguments: Value,
}

/// The kind of a binding's destination.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DestinationType {
    /// A queue.
    Queue,
    /// Another exchange.
    Exchange,
}
