//! The state of a migration from RabbitMQ, which `warrenctl migrate` reads from both brokers and
//! prints.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The output of `warrenctl migrate status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationStatus {
    /// The source's queues and streams, apart from the exclusive ones.
    pub queues: Vec<MigratedQueue>,
    /// The source's exclusive queues, which end with their connections.
    pub exclusive_queues: Vec<ExclusiveQueue>,
    /// The unused copies of queues that the source no longer has.
    pub orphans: Vec<OrphanedCopy>,
    /// The source's clients.
    pub clients: Vec<SourceClient>,
    /// Whether the migration can be finished.
    pub complete: bool,
    /// The operator's next step.
    pub next_step: Option<String>,
}

/// A queue of the source, and its copy in this cluster.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MigratedQueue {
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub queue: String,
    /// `queue`, `temporary` or `stream`.
    pub kind: String,
    /// The messages in the source, unless its queue is new or unavailable.
    pub remaining: Option<u64>,
    /// The consumers of the source's queue.
    pub old_consumers: usize,
    /// The messages in the copy.
    pub messages: Option<u64>,
    /// The consumers of the copy.
    pub consumers: Option<u64>,
    /// `federation` or `shovel`.
    pub link: Option<String>,
    /// The link's state.
    pub state: Option<String>,
    /// Why the link has failed.
    pub error: Option<String>,
}

/// An exclusive queue of the source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExclusiveQueue {
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub queue: String,
    /// Its messages.
    pub remaining: Option<u64>,
}

/// A queue that the migration has created, that no client uses, and whose original is gone.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct OrphanedCopy {
    /// The virtual host.
    pub vhost: String,
    /// The queue's name.
    pub queue: String,
    /// Its messages.
    pub messages: Option<u64>,
}

/// The connections of one user from one host to the source.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SourceClient {
    /// The user.
    pub user: String,
    /// The client's address.
    pub host: String,
    /// The number of connections.
    pub connections: usize,
}

/// The output of `warrenctl migrate start`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationPreview {
    /// The source's product, version and address.
    pub source: String,
    /// The address through which links reach the source, without its password.
    pub amqp: String,
    /// The number of queues to link.
    pub queues: usize,
    /// The messages in those queues.
    pub messages: u64,
    /// The cluster's report on a dry run of the import, as it was received.
    pub definitions: Value,
    /// The points that need the operator's attention.
    pub notes: Vec<String>,
}
