//! The protocols of client connections, and their names.

use serde::{Deserialize, Serialize};

/// The protocol of a client connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientProtocol {
    /// AMQP 0-9-1.
    #[default]
    Amqp091,
    /// RabbitMQ's stream protocol.
    Stream,
}

impl ClientProtocol {
    /// All protocols.
    pub const ALL: [Self; 2] = [Self::Amqp091, Self::Stream];

    /// Returns the value of the `protocol` label in metrics, which is RabbitMQ's.
    pub fn metric_label(self) -> &'static str {
        match self {
            Self::Amqp091 => "amqp091",
            Self::Stream => "stream",
        }
    }

    /// Returns the protocol's name in the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Amqp091 => "AMQP 0-9-1",
            Self::Stream => "stream",
        }
    }

    /// Returns the protocol's name in the audit log.
    pub(crate) fn audit_name(self) -> &'static str {
        match self {
            Self::Amqp091 => "amqp",
            Self::Stream => "stream",
        }
    }
}
