//! The preview of a backup's messages. The client summarizes them, so that it need not upload them.

use crate::preview::QueueLoss;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// A part of one virtual host of a backup.
#[derive(Serialize, Deserialize, JsonSchema, Debug)]
pub struct RestorePreviewRequest {
    /// The virtual host.
    pub vhost: String,
    /// Its policies, queues, exchanges and bindings, in the format of an import.
    pub definitions: Map<String, Value>,
    /// The messages of those queues.
    pub queues: Vec<SavedQueue>,
    /// Whether to add dead letters to their target queues.
    pub follows_dead_letters: bool,
}

/// The messages of one queue, stream or history in a backup.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default)]
pub struct SavedQueue {
    /// The name of the queue, or of the history's exchange.
    pub name: String,
    /// Whether it is the history of an exchange.
    pub is_history: bool,
    /// The number of messages that an earlier attempt has loaded.
    pub loaded: u64,
    /// The messages in order, except for the parked and the delayed ones.
    pub runs: Vec<MessageRun>,
    /// Whether runs combine messages that are not adjacent, or differ in size.
    pub is_coarse: bool,
    /// The envelopes that the runs refer to. Only a queue with a dead-letter exchange needs any.
    pub envelopes: Vec<Envelope>,
}

/// Messages that a queue treats alike.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, Debug)]
pub struct MessageRun {
    /// Their number, which is at least 1.
    pub messages: u64,
    /// The total size of their bodies, or of a stream's records.
    pub bytes: u64,
    /// The properties that they share.
    pub class: MessageClass,
}

/// The properties that decide whether a restored message stays in its queue.
#[derive(
    Serialize, Deserialize, JsonSchema, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default,
)]
pub struct MessageClass {
    /// Its state.
    pub state: SavedState,
    /// The `priority` property.
    pub priority: Option<u8>,
    /// Whether a consumer has requeued it.
    pub was_requeued: bool,
    /// Whether it had a delay, which has ended.
    pub was_delayed: bool,
    /// Whether it has yet to be added to a queue that is in service.
    pub is_appended: bool,
    /// The index of its envelope.
    pub envelope: u16,
}

/// The state of a message in a backup.
#[derive(
    Serialize, Deserialize, JsonSchema, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default,
)]
#[serde(rename_all = "snake_case")]
pub enum SavedState {
    /// Deliverable.
    #[default]
    Ready,
    /// Past its deadline.
    Overdue,
    /// A pending dead letter.
    DeadLettering,
    /// Before the first offset of its stream.
    Truncated,
}

/// The parts of a message by which it is routed.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug)]
pub struct Envelope {
    /// A message record without a body, in base64.
    pub record: String,
    /// The parts that the record has.
    pub detail: EnvelopeDetail,
}

/// The parts of a message in an envelope. A missing part counts as matching every binding.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Copy, PartialEq, Eq, Debug)]
#[serde(rename_all = "snake_case")]
pub enum EnvelopeDetail {
    /// The routing keys and the properties.
    Full,
    /// Only the routing key.
    Key,
    /// Neither.
    Empty,
}

/// The effects of restoring the messages of a request.
#[derive(Serialize, Deserialize, JsonSchema, Debug, Default)]
pub struct RestorePreview {
    /// One row for each queue of the request, in the same order.
    pub queues: Vec<RestoredQueue>,
    /// The exchanges that dead letters may reach. If the backup has definitions or bindings of these that
    /// the request lacks, repeat it with them.
    pub reached_exchanges: BTreeSet<String>,
    /// The queues that dead letters may reach. The same applies to their definitions and messages.
    pub reached_queues: BTreeSet<String>,
}

/// The messages of a backup that would leave one queue at once. Each counts under one cause.
#[derive(Serialize, Deserialize, JsonSchema, Clone, Debug, Default)]
pub struct RestoredQueue {
    /// Those that are past their deadline.
    pub expired: u64,
    /// Those that exceed a length limit.
    pub overflowed: u64,
    /// Those that were pending dead letters at the backup.
    pub dead_lettering: u64,
    /// Those that a stream still stored after their truncation.
    pub truncated: u64,
    /// Further messages that overflow only if dead letters with an uncertain route arrive.
    pub at_risk: u64,
    /// The exchange that receives them.
    pub dead_letter_exchange: Option<String>,
    /// Whether the overflow depends on sizes that the request does not have exactly.
    pub is_estimate: bool,
    /// A queue from which this one's messages or dead letters would displace live messages, or which
    /// they would make refuse publishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub displaces: Option<QueueLoss>,
}

impl RestoredQueue {
    /// Returns the number of messages that would leave the queue.
    pub fn total(&self) -> u64 {
        self.expired + self.overflowed + self.dead_lettering + self.truncated
    }
}
