//! The responses of the routes that restore a backup.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The queues that a restore loads.
#[derive(Serialize, Deserialize, JsonSchema, Clone, PartialEq, Eq, Debug, Default)]
pub struct RestoreTargets {
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The cluster's feature level.
    pub feature_level: u32,
    /// The total size of the uploads that the node should get at a time.
    pub upload_bytes: u64,
    /// One row for each queue of the request, in the same order.
    pub queues: Vec<RestoreTarget>,
}

/// A queue, a stream or an exchange's history that a restore loads.
#[derive(Serialize, Deserialize, JsonSchema, Clone, PartialEq, Eq, Debug, Default)]
pub struct RestoreTarget {
    /// How far this restore has come with it.
    pub state: RestoreState,
    /// The backup's messages before this position have been loaded.
    pub next_position: u64,
    /// The number of those messages.
    pub messages: u64,
    /// Why it cannot be loaded, such as "has 3 messages".
    pub conflict: Option<String>,
    /// The message TTL of a queue, or the maximum age of a stream, in milliseconds.
    pub ttl_ms: Option<u64>,
    /// The number of ready messages beyond which the queue drops its head or refuses publishes.
    pub length_max: Option<u64>,
    /// The same limit in body bytes, or the size of the closed segments that a stream keeps.
    pub bytes_max: Option<u64>,
    /// Whether the queue has a dead-letter exchange.
    pub has_dead_letter_exchange: bool,
    /// Whether a declaration without a type may create something other than a classic queue.
    pub needs_explicit_type: bool,
    /// Whether the conflict is the claim of another restore.
    pub is_claimed_by_other: bool,
    /// Whether a restore has created it under another name.
    pub is_copy: bool,
    /// The usage of its virtual host, if that has a `max-bytes`.
    pub vhost_bytes: Option<VhostBytes>,
}

/// The usage of a virtual host that has a `max-bytes`.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, PartialEq, Eq, Debug)]
pub struct VhostBytes {
    /// The bytes that count towards the limit.
    pub bytes: u64,
    /// The limit.
    pub limit: u64,
}

/// The progress of one restore with one queue.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, PartialEq, Eq, Debug, Default)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    /// The queue does not exist.
    #[default]
    Missing,
    /// The queue has no record of this restore.
    Untouched,
    /// The queue accepts messages from this restore.
    Loading,
    /// The queue is in service, but the restore has not ended.
    Loaded,
}
