//! Measured traffic: the keys and messages of an exchange, and the period that was observed.

use crate::routing::DestinationType;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The period that the counts of bindings and keys cover, from `GET /api/routing/observation`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Observation {
    /// The seconds, up to now, for which all nodes have counted. Null if a node is not observed.
    pub seconds: Option<u64>,
    /// All members.
    pub nodes: Vec<ObservedNode>,
}

/// One node's part of an observation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ObservedNode {
    /// The node's name.
    pub name: String,
    /// The seconds for which it has counted. Null if it is unreachable.
    pub seconds: Option<u64>,
}

/// The recent traffic of an exchange, from `GET /api/exchanges/{vhost}/{exchange}/traffic`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExchangeTraffic {
    /// The period that the figures cover.
    pub observation: Observation,
    /// The rates during the last minute, oldest first.
    pub rates: Vec<ExchangeRates>,
    /// Why the user may not see the keys, which are then empty.
    pub keys_refused: Option<String>,
    /// The most frequent keys of the messages that reached a queue.
    pub routed_keys: Vec<KeyCount>,
    /// The most frequent keys of the other messages.
    pub unroutable_keys: Vec<KeyCount>,
    /// Whether there were further keys, in which case the counts are estimates.
    pub more_keys: bool,
}

/// An exchange's rates at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExchangeRates {
    /// How long ago that was.
    pub age_ms: u64,
    /// Messages per second that reached the exchange.
    pub publish_in: f32,
    /// Messages per second that it passed to queues.
    pub publish_out: f32,
}

/// A routing key that an exchange has seen.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeyCount {
    /// The key.
    pub routing_key: String,
    /// The number of messages.
    pub messages: u64,
    /// The time of the last of them, in RFC 3339 format.
    pub last_seen: String,
}

/// The messages since the previous poll, from `POST /api/exchanges/{vhost}/{exchange}/watch`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedMessages {
    /// The sampled messages, oldest first.
    pub messages: Vec<WatchedMessage>,
    /// The number of further messages.
    pub skipped: u64,
    /// The nodes whose messages are missing.
    pub unobserved_nodes: Vec<String>,
    /// Further reasons why messages are missing.
    pub notes: Vec<String>,
    /// Pass this to the next poll, within ten seconds.
    pub cursor: String,
}

/// A message that has passed a watched exchange.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedMessage {
    /// When it was routed, in RFC 3339 format.
    pub time: String,
    /// The first exchange of its route.
    pub exchange: String,
    /// Its routing key.
    pub routing_key: String,
    /// Its publisher. Only administrators see it.
    pub publisher: Option<WatchedPublisher>,
    /// The queue that has dead-lettered it.
    pub dead_letter_of: Option<String>,
    /// Its route from the watched exchange on. If it has `BCC` keys, only administrators see that.
    pub route: Option<WatchedRoute>,
    /// Its properties, or null if they exceed 4 KiB.
    #[schemars(with = "Option<serde_json::Map<String, Value>>")]
    pub properties: Value,
    /// The size of its body.
    pub payload_bytes: u64,
    /// `string` or `base64`.
    pub payload_encoding: String,
    /// The start of its body.
    pub payload: String,
}

/// The client that has published a watched message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedPublisher {
    /// Its user.
    pub user: String,
    /// Its connection; null for the HTTP API.
    pub connection: Option<String>,
    /// The name that the application has given to that connection.
    pub user_provided_name: Option<String>,
    /// The node that it is connected to.
    pub node: String,
}

/// Where a watched message went.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedRoute {
    /// The first 20 bindings that matched.
    pub bindings: Vec<WatchedBinding>,
    /// The number of all of them.
    pub binding_count: u64,
    /// The first 20 queues that it reached.
    pub queues: Vec<String>,
    /// The number of all of them; 0 if it was unroutable.
    pub queue_count: u64,
}

/// A binding that a watched message has matched.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WatchedBinding {
    /// The source exchange.
    pub source: String,
    /// The kind of destination.
    pub destination_type: DestinationType,
    /// The destination's name.
    pub destination: String,
    /// The binding key.
    pub routing_key: String,
    /// The binding's arguments; empty if they exceed 512 bytes.
    #[schemars(with = "serde_json::Map<String, Value>")]
    pub arguments: Value,
}

/// Recently seen keys as routing tests, from `GET /api/routing/record/{vhost}`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedRouting {
    /// One test for each exchange and key.
    pub routing_tests: Vec<RecordedTest>,
    /// The traffic that the tests do not cover, and why.
    pub not_judged: Vec<String>,
}

/// A key and its present destinations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordedTest {
    /// The exchange to which it was published.
    pub exchange: String,
    /// The key.
    pub routing_key: String,
    /// The queues that it reaches, except for the temporary queues of clients.
    pub queues: Vec<String>,
}

/// The comparison of a plan with recent traffic.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficCheck {
    /// The recently seen keys that would reach other queues. Those that lose queues come first.
    pub rerouted_keys: Vec<ReroutedKey>,
    /// The number of further such keys.
    pub more_rerouted_keys: u64,
    /// The traffic that could not be compared, and why.
    pub not_judged: Vec<String>,
}

/// A key whose destinations a plan changes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReroutedKey {
    /// The exchange to which it was published.
    pub exchange: String,
    /// The key.
    pub routing_key: String,
    /// The number of its recent messages.
    pub messages: u64,
    /// The first 20 queues that it would no longer reach.
    pub lost_queues: Vec<String>,
    /// The first 20 queues that it would newly reach.
    pub new_queues: Vec<String>,
    /// Whether it would reach no queue.
    pub unroutable: bool,
}
