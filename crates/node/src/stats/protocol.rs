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
}

impl ClientProtocol {
    /// All protocols.
    pub const ALL: [Self; 3] = [Self::Amqp091, Self::Stream, Self::Amqp10];

    /// Returns the value of the `protocol` label in metrics, which is RabbitMQ's.
    pub fn metric_label(self) -> &'static str {
        match self {
            Self::Amqp091 => "amqp091",
            Self::Amqp10 => "amqp10",
            Self::Stream => "stream",
        }
    }

    /// Returns the protocol's name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp091 => "AMQP 0-9-1",
            Self::Amqp10 => "AMQP 1-0",
            Self::Stream => "stream",
        }
    }

    /// Returns the client's number for one of the host's channels. AMQP 1.0 counts from 0, which the
    /// host reserves.
    pub fn channel_number(self, host_channel: u16) -> u16 {
        match self {
            Self::Amqp091 | Self::Stream => host_channel,
            Self::Amqp10 => host_channel.saturating_sub(1),
        }
    }

    /// Returns the protocol's name in the audit log.
    pub(crate) fn audit_name(self) -> &'static str {
        match self {
            Self::Amqp091 | Self::Amqp10 => "amqp",
            Self::Stream => "stream",
        }
    }
}
