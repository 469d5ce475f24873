//! The status of a connection, its channels and its consumers, as its task reports them.

use super::meter::{CountAndRate, MessageStats};
use super::sessions::SessionInfo;
use serde::{Deserialize, Serialize};

/// The current state and statistics of a connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionStatus {
    /// `running`, `blocked` or `closing`.
    pub state: String,
    /// Open channels or AMQP 1.0 sessions.
    pub channel_count: u64,
    /// Bytes received from the client.
    pub received: CountAndRate,
    /// Bytes sent to the client.
    pub sent: CountAndRate,
    /// Number of socket reads.
    pub reads: u64,
    /// Number of socket writes.
    pub writes: u64,
    /// Bytes waiting to be written.
    pub pending: u64,
    /// Message statistics.
    pub stats: MessageStats,
    /// The connection's channels, if requested.
    pub channels: Vec<ChannelInfo>,
    /// The connection's consumers, if requested.
    pub consumers: Vec<ConsumerInfo>,
    /// The sessions of an AMQP 1.0 connection, if requested.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<SessionInfo>,
    /// The publishers of a stream protocol connection, if consumers were requested.
    pub stream_publishers: Vec<StreamPublisherInfo>,
    /// The subscriptions of a stream protocol connection, if consumers were requested.
    pub stream_consumers: Vec<StreamConsumerInfo>,
}

/// The state and statistics of a channel.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ChannelInfo {
    /// Channel number.
    pub number: u16,
    /// Whether the channel is in confirm mode.
    pub confirm: bool,
    /// Publishes not yet confirmed.
    pub unconfirmed: u64,
    /// Whether the channel is in transaction mode.
    pub transactional: bool,
    /// Publishes in the open transaction.
    pub uncommitted: u64,
    /// Messages acked, nacked or rejected in the open transaction.
    pub acks_uncommitted: u64,
    /// Deliveries not yet acknowledged.
    pub unacked: u64,
    /// Number of consumers.
    pub consumers: u32,
    /// Prefetch limit for new consumers.
    pub prefetch: u32,
    /// Prefetch limit shared by the channel's consumers.
    pub global_prefetch: u32,
    /// Whether the channel is closing.
    pub closing: bool,
    /// Message statistics.
    pub stats: MessageStats,
}

/// The settings and state of a consumer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerInfo {
    /// The number by which its queue's leader knows it. The stream protocol has none.
    pub number: Option<u32>,
    /// The host's channel; see [`super::protocol::ClientProtocol::channel_number`].
    pub channel: u16,
    /// Consumer tag.
    pub tag: String,
    /// Queue id.
    pub queue: u64,
    /// Whether the consumer acknowledges messages.
    pub acks: bool,
    /// Whether the consumer is exclusive.
    pub exclusive: bool,
    /// Maximum number of unacked messages; 0 means unlimited.
    pub prefetch: u32,
    /// Consumer arguments as raw field table entries, omitted if large.
    pub arguments: Vec<u8>,
    /// Whether the consumer is attached to its queue's leader.
    pub active: bool,
    /// Whether this is the active consumer, if the queue uses single active consumer.
    pub single_active: Option<bool>,
    /// The acknowledgement timeout, if the consumer sets its own.
    pub timeout_ms: Option<u64>,
    /// Deliveries not yet acknowledged.
    pub unacked: u32,
    /// How long the consumer has had unacked deliveries without settling any; 0 if it has none.
    pub stalled_ms: u64,
}

/// A publisher of the stream protocol.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamPublisherInfo {
    /// The id that the client chose.
    pub id: u8,
    /// The name under which entries are deduplicated; empty if they are not.
    pub reference: String,
    /// The stream's name.
    pub stream: String,
    /// Entries received.
    pub published: u64,
    /// Entries confirmed.
    pub confirmed: u64,
    /// Entries refused.
    pub errored: u64,
}

/// A subscription of the stream protocol.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConsumerInfo {
    /// The id that the client chose.
    pub id: u8,
    /// The stream's name.
    pub stream: String,
    /// The number of chunks that may be delivered.
    pub credits: u64,
    /// Messages delivered.
    pub consumed: u64,
    /// The offset before `next_offset`, or 0.
    pub offset: u64,
    /// The number of messages from `next_offset` to the end of the stream.
    pub offset_lag: u64,
    /// The offset of the next message to deliver; 0 while the subscription is inactive.
    pub next_offset: u64,
    /// Whether the subscription receives messages when it has credit.
    pub active: bool,
    /// Whether the subscription belongs to a single active consumer group.
    pub single_active: bool,
    /// The properties that the client sent.
    pub properties: Vec<(String, String)>,
}
