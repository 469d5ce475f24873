//! Message rates and queue lengths over time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Rates and lengths of up to 24 hours, from `GET /api/history`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct History {
    /// The time between samples.
    pub step_ms: u64,
    /// The samples, oldest first.
    pub samples: Vec<Sample>,
    /// The busiest queues.
    pub busiest: Vec<BusyQueue>,
    /// The load of each node, for monitoring users.
    pub loads: BTreeMap<String, Load>,
    /// The newest figures: absent before the first sample, and null if they are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latest: Option<Option<Metrics>>,
}

/// Rates and lengths at one time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Sample {
    /// The sample's age, which unlike a timestamp does not depend on the client's clock.
    pub age_ms: u64,
    /// Messages published per second.
    pub publish: f64,
    /// Messages delivered per second.
    pub deliver: f64,
    /// Ready messages.
    pub ready: u64,
    /// Unacknowledged messages.
    pub unacked: u64,
    /// Whether a node or a shard is missing from the sample.
    pub partial: bool,
    /// Further rates per second, named as in `message_stats` and `churn_rates`: `ack` and
    /// `redeliver`; except for a queue, confirms and unroutable messages; and for the cluster or a
    /// node, churn.
    pub rates: BTreeMap<String, f64>,
    /// In the history of a node, its resident memory in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mem_used: Option<u64>,
    /// In the history of a node, its open file descriptors.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fd_used: Option<u64>,
    /// In the history of a node, its free disk space in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_free: Option<u64>,
}

/// The current rates and lengths of one or more queues.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Metrics {
    /// Messages published per second.
    pub publish: f64,
    /// Messages delivered per second.
    pub deliver: f64,
    /// Ready messages.
    pub ready: u64,
    /// Unacknowledged messages.
    pub unacked: u64,
    /// Consumers.
    pub consumers: u32,
}

/// One of the busiest queues.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BusyQueue {
    /// The queue's rates and lengths.
    #[serde(flatten)]
    pub metrics: Metrics,
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub name: String,
}

/// A node's load.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Load {
    /// CPU use, in cores.
    pub processors_used: f64,
    /// The round-trip time to each peer.
    pub round_trips_ms: BTreeMap<String, f64>,
}
