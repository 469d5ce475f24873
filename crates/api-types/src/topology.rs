//! Summaries of a virtual host's exchanges, queues and policies for the management UI.

use crate::traffic::Observation;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The busiest exchanges and their destinations, from `GET /api/topology/{vhost}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Topology {
    /// The number of bindings in the virtual host.
    pub binding_count: usize,
    /// The number of exchanges that match the filter.
    pub exchange_count: usize,
    /// The busiest of them.
    pub exchanges: Vec<TopologyExchange>,
    /// The number of matching queues that have a dead-letter exchange.
    pub dead_letter_count: usize,
    /// The first of them.
    pub dead_letters: Vec<DeadLetterSource>,
    /// The period that the counts of the bindings cover.
    #[serde(default)]
    pub observation: Observation,
}

/// An exchange and its binding destinations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopologyExchange {
    /// The exchange's name.
    pub name: String,
    /// The exchange's type.
    #[serde(rename = "type")]
    pub kind: String,
    /// The alternate exchange.
    pub alternate: Option<String>,
    /// Messages per second that reach the exchange from any source.
    pub rate: f64,
    /// The messages in its destination queues that match the filter.
    #[serde(default)]
    pub messages: u64,
    /// The number of destinations that match the filter.
    #[serde(rename = "end_count")]
    pub destination_count: usize,
    /// The first of them.
    #[serde(rename = "ends")]
    pub destinations: Vec<TopologyDestination>,
}

/// A destination queue or exchange, summarizing all bindings to it from one exchange.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopologyDestination {
    /// The destination's name.
    pub name: String,
    /// Whether it is an exchange.
    pub is_exchange: bool,
    /// The number of bindings.
    pub bindings: usize,
    /// The first binding keys.
    pub keys: Vec<String>,
    /// The messages that these bindings have matched. Null instead of 0 if some use of them is not counted.
    #[serde(default)]
    pub matched: Option<u64>,
    /// The messages per second that they match.
    #[serde(default)]
    pub match_rate: f64,
    /// Messages per second that reach the destination from any source.
    pub rate: f64,
    /// The messages in the queue.
    pub messages: u64,
}

/// A queue that has a dead-letter exchange.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeadLetterSource {
    /// The queue's name.
    pub queue: String,
    /// The dead-letter exchange.
    pub exchange: String,
    /// The key that replaces a dead letter's own.
    pub routing_key: Option<String>,
    /// Whether the exchange is the default one and `routing_key` names an existing queue.
    pub is_direct_to_queue: bool,
    /// Whether the queue is not among the returned binding destinations.
    pub standalone: bool,
    /// Dead letters per second.
    pub rate: f64,
    /// Messages per second that reach the queue.
    pub queue_rate: f64,
    /// The messages in the queue.
    pub messages: u64,
}

/// The objects that a policy would match, from `GET /api/policy-preview/{vhost}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyPreview {
    /// The number of matching queues and exchanges.
    pub matched: usize,
    /// The number of those on which another policy takes precedence.
    pub outranked: usize,
    /// Whether all objects were examined in the time allowed.
    pub complete: bool,
    /// The first matches.
    pub items: Vec<PolicyMatch>,
}

/// A queue or exchange that a policy would match.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyMatch {
    /// The object's name.
    pub name: String,
    /// `exchange`, or the queue's type.
    pub kind: String,
    /// The policy that takes precedence.
    pub outranked_by: Option<String>,
}
