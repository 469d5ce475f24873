//! [`ConnectionFilter`], which selects the connections that a request concerns.

use super::protocol::ClientProtocol;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use warren_model::QueueId;

/// The most queues that a request to a peer names.
const QUEUES_MAX: usize = 10_000;

/// Conditions that a connection must all meet. The default selects every connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionFilter {
    /// The connection's name.
    pub name: Option<String>,
    /// Its virtual host.
    pub vhost: Option<String>,
    /// Its user.
    pub user: Option<String>,
    /// Whether that user belongs to an external backend.
    pub is_external_user: Option<bool>,
    /// Its protocol.
    pub protocol: Option<ClientProtocol>,
    /// The queues that it uses. This only saves work: a listing may still have other connections.
    pub queues: Option<UsedQueues>,
    /// Whether it must have unacknowledged deliveries. Like `queues`, this only saves work.
    pub holds_deliveries: bool,
}

/// The queues from which a connection consumes, or to which it publishes with the stream protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UsedQueues {
    /// Any queue.
    Any,
    /// At least one of the queues with these ids.
    OneOf(BTreeSet<u64>),
}

impl ConnectionFilter {
    /// Selects the connection with this name.
    pub fn named(name: &str) -> Self {
        Self {
            name: Some(name.to_owned()),
            ..Self::default()
        }
    }

    /// Selects the connections of a user.
    pub fn of_user(user: &str) -> Self {
        Self {
            user: Some(user.to_owned()),
            ..Self::default()
        }
    }

    /// Selects the connections to a virtual host.
    pub fn of_vhost(vhost: &str) -> Self {
        Self {
            vhost: Some(vhost.to_owned()),
            ..Self::default()
        }
    }

    /// Selects at least the connections that have consumers, in one virtual host or in all.
    pub fn consuming_in(vhost: Option<&str>) -> Self {
        Self {
            vhost: vhost.map(str::to_owned),
            queues: Some(UsedQueues::Any),
            ..Self::default()
        }
    }

    /// Selects at least the connections that use one of `queues`.
    pub fn using(queues: &[QueueId]) -> Self {
        let queues = match queues.len() <= QUEUES_MAX {
            true => UsedQueues::OneOf(queues.iter().map(|queue| queue.0).collect()),
            false => UsedQueues::Any,
        };
        Self {
            queues: Some(queues),
            ..Self::default()
        }
    }
}
