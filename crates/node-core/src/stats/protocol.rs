//! The protocols of client connections, and their names.

use serde::{Deserialize, Serialize};

/// The protocol of a client connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientProtocol {
    /// AMQP 0-9-1.
    #[default]
    Amqp091,
    /// RabbitMQ's stream protocol.
    Stream,
    /// AMQP 1.0.
    Amqp10,
    /// MQTT 3.1, 3.1.1 or 5.0.
    Mqtt,
    /// STOMP 1.0, 1.1 or 1.2.
    Stomp,
}

/// The transport of an MQTT or STOMP connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Carrier {
    /// A socket, with or without TLS.
    Socket,
    /// The messages of a WebSocket.
    WebSocket,
}

impl Carrier {
    /// Returns the name that the HTTP API shows for a version of a protocol, such as `STOMP 1.2`.
    pub fn protocol_name(self, version: &str) -> String {
        match self {
            Self::Socket => version.to_owned(),
            Self::WebSocket => format!("Web {version}"),
        }
    }
}

impl ClientProtocol {
    /// All protocols.
    pub const ALL: [Self; 5] = [
        Self::Amqp091,
        Self::Stream,
        Self::Amqp10,
        Self::Mqtt,
        Self::Stomp,
    ];

    /// Returns the value of the `protocol` label in metrics, which is RabbitMQ's.
    pub fn metric_label(self) -> &'static str {
        match self {
            Self::Amqp091 => "amqp091",
            Self::Amqp10 => "amqp10",
            Self::Mqtt => "mqtt",
            Self::Stomp => "stomp",
            Self::Stream => "stream",
        }
    }

    /// Returns the protocol's name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp091 => "AMQP 0-9-1",
            Self::Amqp10 => "AMQP 1-0",
            Self::Mqtt => "MQTT",
            Self::Stomp => "STOMP",
            Self::Stream => "stream",
        }
    }

    /// Returns the client's number for one of the host's channels. AMQP 1.0 counts from 0, which the
    /// host reserves. MQTT and STOMP have no channels.
    pub fn channel_number(self, host_channel: u16) -> u16 {
        match self {
            Self::Amqp091 | Self::Stream => host_channel,
            Self::Mqtt | Self::Stomp => 0,
            Self::Amqp10 => host_channel.saturating_sub(1),
        }
    }

    /// Returns the protocol's name in the audit log.
    pub fn audit_name(self) -> &'static str {
        match self {
            Self::Amqp091 | Self::Amqp10 => "amqp",
            Self::Mqtt => "mqtt",
            Self::Stomp => "stomp",
            Self::Stream => "stream",
        }
    }
}
