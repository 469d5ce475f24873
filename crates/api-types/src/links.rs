//! The status of shovels and federation. RabbitMQ's plugins have the same routes with fewer fields,
//! so these types accept rows that lack any of them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A shovel with its status. The fields that describe its ends are absent if its definition is
/// invalid.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Shovel {
    /// The shovel's name.
    pub name: String,
    /// Always `dynamic`.
    #[serde(rename = "type")]
    pub kind: String,
    /// `starting`, `running`, `paused` or `terminated`.
    pub state: String,
    /// The source broker, without its password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_uri: Option<String>,
    /// The virtual host that the shovel opens at the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_vhost: Option<String>,
    /// The protocol of the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_protocol: Option<String>,
    /// The destination broker, without its password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_uri: Option<String>,
    /// The virtual host that the shovel opens at the destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_vhost: Option<String>,
    /// The protocol of the destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_protocol: Option<String>,
    /// The AMQP 1.0 address of the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_address: Option<String>,
    /// The AMQP 1.0 address of the destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_address: Option<String>,
    /// The source queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_queue: Option<String>,
    /// The source exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_exchange: Option<String>,
    /// The binding key for the source exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub src_exchange_key: Option<String>,
    /// The destination queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_queue: Option<String>,
    /// The destination exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_exchange: Option<String>,
    /// The routing key that replaces a message's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dest_exchange_key: Option<String>,
    /// The messages that the destination could not route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unroutable: Option<u64>,
    /// The messages that the shovel has yet to consume before it deletes itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining: Option<Remaining>,
    /// The messages that it has yet to acknowledge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_unacked: Option<Remaining>,
    /// The progress.
    #[serde(flatten)]
    pub status: LinkStatus,
    /// Why the shovel has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The number of messages left for a shovel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Remaining {
    /// The shovel runs until it is deleted.
    Unlimited,
    /// The shovel ends after this many messages.
    #[serde(untagged)]
    Count(u64),
}

/// A federation link with its status.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FederationLink {
    /// The id with which the link is restarted.
    pub id: String,
    /// `exchange` or `queue`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The upstream's name.
    pub upstream: String,
    /// `starting`, `running`, `paused` or `error`.
    #[serde(rename = "status")]
    pub state: String,
    /// The upstream broker, without its password.
    pub uri: String,
    /// The federated exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    /// The exchange in the upstream broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_exchange: Option<String>,
    /// The federated queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The queue in the upstream broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream_queue: Option<String>,
    /// The policy that federates the exchange or queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<String>,
    /// The tag of the link's consumer in the upstream broker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_tag: Option<String>,
    /// The progress.
    #[serde(flatten)]
    pub status: LinkStatus,
    /// Why the link has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The fields that shovels and federation links share.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LinkStatus {
    /// The virtual host.
    pub vhost: String,
    /// The node that runs the link, or the empty string.
    pub node: String,
    /// When the link entered its state, in UTC, or the empty string.
    pub timestamp: String,
    /// The messages that the link has forwarded.
    pub forwarded: u64,
    /// The messages that the link has consumed and not yet acknowledged.
    pub pending: u64,
    /// The messages that the link has discarded.
    pub dropped: u64,
    /// `running`, `flow` while the destination refuses messages, or `blocked` during its alarm.
    pub blocked_status: String,
    /// Why and for how long the link has forwarded nothing, if that has lasted for 10 seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stuck: Option<String>,
    /// The part that has failed, such as `source` or `permissions`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_end: Option<String>,
    /// Whether the failed link has stopped retrying.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub halted: Option<bool>,
}

/// The messages that a link would discard, unless its destination accepts them first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkBacklog {
    /// `shovel` or `federation-upstream`.
    pub component: String,
    /// The name of the shovel or upstream.
    pub name: String,
    /// The id of a federation link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The federated exchange.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exchange: Option<String>,
    /// The federated queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queue: Option<String>,
    /// The messages lost if the link is paused, edited or restarted.
    pub lost_on_stop: u64,
    /// The messages lost if the link is deleted.
    pub lost_on_delete: u64,
    /// Whether the source may have further ones, which the link cannot count.
    pub is_lower_bound: bool,
}

/// A federation upstream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Upstream {
    /// The virtual host.
    pub vhost: String,
    /// The upstream's name.
    pub name: String,
    /// Its brokers, without their passwords.
    pub uris: Vec<String>,
    /// `active`, `paused` or `error`.
    pub state: String,
    /// Why its definition is invalid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A shovel or federation link that should run and has failed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FailedLink {
    /// The virtual host.
    pub vhost: String,
    /// `shovel`, `exchange` or `queue`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The name of the shovel, exchange or queue.
    pub name: String,
    /// The node that runs the link.
    pub node: Option<String>,
    /// The part that has failed, such as `source` or `permissions`.
    pub failed_end: String,
    /// Why it has failed.
    pub reason: String,
    /// Whether the link has stopped retrying.
    pub halted: bool,
    /// The id of a federation link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The upstream of a federation link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upstream: Option<String>,
}
