//! Streams, and the results of operations on a queue's messages.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The result of moving, returning or deleting a queue's messages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BulkResult {
    /// The number of messages affected.
    pub messages: u64,
    /// Whether the request ran out of time before the end of the queue.
    pub more: bool,
    /// The bookmark at which the next request resumes, if `more` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// The number of messages that the request has examined, if `more` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub examined: Option<u64>,
    /// The number of ready, parked or delayed messages when the request began, if `more` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<u64>,
    /// The number of dead letters that are returned to each queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<BTreeMap<String, u64>>,
    /// The number of dead letters that stay because their queue no longer exists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing: Option<BTreeMap<String, u64>>,
    /// In a dry run, the target queues that drop their oldest messages when they are full.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bounded_targets: Option<BTreeMap<String, BoundedTarget>>,
    /// The number of unacknowledged, delayed and parked messages, which no condition selects. Only
    /// the last response of a request with conditions has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unsearched: Option<u64>,
}

/// How the messages of a dry run would fit into a queue with a length limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BoundedTarget {
    /// The number of messages that the queue would get.
    pub messages: u64,
    /// Their size, if the queue has a size limit.
    pub bytes: u64,
    /// The number of messages for which it has room, if it limits their number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room_messages: Option<u64>,
    /// The bytes for which it has room, if it limits their size.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub room_bytes: Option<u64>,
    /// The number of messages that do not fit. Under a size limit, it assumes equal sizes.
    pub excess: u64,
    /// Whether the messages would expire on arrival, because the queue's message TTL is 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expires: bool,
}

impl BoundedTarget {
    /// Counts further messages, and updates `excess`.
    pub fn add(&mut self, messages: u64, bytes: u64) {
        self.messages = self.messages.saturating_add(messages);
        self.bytes = self.bytes.saturating_add(bytes);
        let beyond =
            |amount: u64, room: Option<u64>| amount.saturating_sub(room.unwrap_or(u64::MAX));
        let average = self.bytes.div_ceil(self.messages.max(1)).max(1);
        let by_size = beyond(self.bytes, self.room_bytes).div_ceil(average);
        self.excess = beyond(self.messages, self.room_messages).max(by_size);
    }
}

/// A message group whose first message is not finished and cannot be delivered now.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedGroup {
    /// The first 255 bytes of the key, and `…` if it has more. Bytes that are not UTF-8 are escaped.
    pub key: String,
    /// The state of the first message: `unacked` or `delayed`.
    pub reason: String,
    /// The tag of the consumer that holds that message, if there is one.
    pub consumer: Option<String>,
    /// The connection that holds it, if the user may see that connection.
    pub connection: Option<String>,
    /// The time since its delivery, or since its publish if it is delayed.
    pub age_ms: u64,
    /// The messages that wait behind it, among those that the leader has scanned.
    pub count: u64,
}

/// A message that a client has received and not settled.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UnackedMessage {
    /// The time since its delivery.
    pub age_ms: u64,
    /// How often it has been delivered, including this time.
    pub delivery_count: u32,
    /// The size of its body. It may be an estimate if the queue's leader has changed since the delivery.
    pub payload_bytes: u32,
    /// The tag of the consumer that holds it. A message of a get or of a cancelled consumer has none.
    pub consumer: Option<String>,
    /// The connection that holds it, if the user may see that connection.
    pub connection: Option<String>,
    /// The user of that connection.
    pub user: Option<String>,
}

/// Whether a queue's messages before a mark are finished.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SettledStatus {
    /// The mark for the next request. Without one in this request, it is the current end of the queue.
    pub mark: String,
    /// Whether none of those messages is ready, unacknowledged or delayed.
    pub settled: bool,
    /// An upper bound for the number that are.
    pub unfinished_max: u64,
    /// How long a routed publish can take to reach its queue, unless its shard is overloaded. Wait
    /// this long before the first request, whose mark then covers the slower publishes too.
    pub publish_time_max_ms: u64,
}

/// A stream. Its numbers and lists are absent if its leader did not respond.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Stream {
    /// The stream's name.
    pub name: String,
    /// The virtual host.
    pub vhost: String,
    /// The arguments with which it was declared.
    #[schemars(with = "serde_json::Map<String, Value>")]
    pub arguments: Value,
    /// `running`, `restoring` or `down`.
    pub state: String,
    /// The node that leads it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// The stream's numbers.
    #[serde(flatten)]
    pub totals: Option<StreamTotals>,
    /// The stream's clients, unless it is part of a list.
    #[serde(flatten)]
    pub clients: Option<StreamClients>,
}

/// The size of a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StreamTotals {
    /// The offset of the oldest message.
    pub first_offset: u64,
    /// The offset that the next message will have.
    pub next_offset: u64,
    /// The number of messages.
    pub messages: u64,
    /// Their total size.
    pub bytes: u64,
    /// The number of segments.
    pub segments: u64,
    /// The Unix time of the newest message.
    pub last_timestamp_ms: u64,
    /// The leader's Raft term.
    pub epoch: u64,
    /// The number of consumers.
    pub consumers: usize,
    /// The number of messages that the slowest consumer has not read.
    pub max_offset_lag: u64,
}

/// The positions of a stream's consumers and publishers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StreamClients {
    /// The connected consumers.
    pub consumer_details: Vec<StreamReader>,
    /// The offsets that consumers have stored.
    pub offsets: Vec<StoredOffset>,
    /// The sequences of the named publishers.
    pub publishers: Vec<PublisherSequence>,
}

/// A connected consumer of a stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StreamReader {
    /// The consumer's tag or name.
    pub consumer_tag: String,
    /// The name of its connection.
    pub connection: String,
    /// The node of its connection.
    pub node: String,
    /// The offset that it reads next.
    pub next_offset: u64,
    /// The number of messages that it has not read.
    pub offset_lag: u64,
}

/// An offset that a consumer has stored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StoredOffset {
    /// The name under which it is stored.
    pub name: String,
    /// The offset of the last processed message.
    pub offset: u64,
    /// The number of later messages.
    pub offset_lag: u64,
}

/// The last publishing id of a named publisher.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PublisherSequence {
    /// The publisher's name.
    pub name: String,
    /// The publishing id.
    pub sequence: u64,
}

/// A stream after its truncation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Truncated {
    /// The offset of the oldest remaining message.
    pub first_offset: u64,
    /// The number of remaining messages.
    pub messages: u64,
}

/// A super stream.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SuperStream {
    /// The virtual host.
    pub vhost: String,
    /// The name of its exchange.
    pub name: String,
    /// Its streams, in order.
    pub partitions: Vec<String>,
    /// The binding key of each partition.
    pub binding_keys: Vec<String>,
}
