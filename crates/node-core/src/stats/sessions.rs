//! The status of an AMQP 1.0 connection's sessions and links. The field names are those of
//! RabbitMQ's HTTP API, and directions are as the broker sees them.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An AMQP 1.0 session.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SessionInfo {
    /// The session's channel.
    pub channel_number: u16,
    /// The highest handle that a link may have.
    pub handle_max: u32,
    /// The id of the client's next transfer frame.
    pub next_incoming_id: u32,
    /// The number of frames that the client may still send.
    pub incoming_window: u32,
    /// The id of the broker's next transfer frame.
    pub next_outgoing_id: u32,
    /// The number of frames that the broker may still send.
    pub remote_incoming_window: u32,
    /// The client's own limit on the frames that it sends.
    pub remote_outgoing_window: u32,
    /// Deliveries that the client has not settled.
    pub outgoing_unsettled_deliveries: u64,
    /// The links on which the client sends.
    pub incoming_links: Vec<IncomingLinkInfo>,
    /// The links on which the client receives.
    pub outgoing_links: Vec<OutgoingLinkInfo>,
}

/// A link on which the client sends.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IncomingLinkInfo {
    /// The link's number in its session.
    pub handle: u32,
    /// The name that the client chose.
    pub link_name: String,
    /// The limit on a message's bytes, if there is one.
    pub max_message_size: Option<u64>,
    /// The sender's delivery count.
    pub delivery_count: u32,
    /// The number of messages that the client may still send.
    pub credit: u32,
    /// `mixed`, `settled` or `unsettled`.
    pub snd_settle_mode: String,
    /// The target, unless each message names its own.
    pub target_address: Option<String>,
    /// Messages that wait for their queues.
    pub unconfirmed_messages: u64,
}

/// A link on which the client receives.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutgoingLinkInfo {
    /// The link's number in its session.
    pub handle: u32,
    /// The name that the client chose.
    pub link_name: String,
    /// The limit on a message's bytes, if there is one.
    pub max_message_size: Option<u64>,
    /// The broker's delivery count.
    pub delivery_count: u32,
    /// The number of messages that the broker may still send.
    pub credit: u32,
    /// The source.
    pub source_address: String,
    /// The source's queue.
    pub queue_name: String,
    /// Whether deliveries need no settlement.
    pub send_settled: bool,
    /// The filters in force.
    pub filter: Vec<FilterInfo>,
}

/// A filter of a link's source.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct FilterInfo {
    /// The key that the client chose.
    pub name: Value,
    /// The filter's type, as a symbol or a code.
    pub descriptor: Value,
    /// The filter's argument.
    pub value: Value,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_format_is_stable() {
        let golden = r#"{"channel_number": 1, "handle_max": 2, "next_incoming_id": 3,
            "incoming_window": 4, "next_outgoing_id": 5, "remote_incoming_window": 6,
            "remote_outgoing_window": 7, "outgoing_unsettled_deliveries": 8,
            "incoming_links": [{"handle": 1, "link_name": "a", "max_message_size": 2,
                "delivery_count": 3, "credit": 4, "snd_settle_mode": "mixed",
                "target_address": null, "unconfirmed_messages": 5}],
            "outgoing_links": [{"handle": 2, "link_name": "b", "max_message_size": null,
                "delivery_count": 3, "credit": 4, "source_address": "/queues/q", "queue_name": "q",
                "send_settled": true, "filter": [{"name": "f", "descriptor": 288, "value": "a"}]}]}"#;
        let golden: Value = serde_json::from_str(golden).unwrap();
        let session = SessionInfo::deserialize(&golden).unwrap();
        assert_eq!(serde_json::to_value(session).unwrap(), golden);
    }
}
