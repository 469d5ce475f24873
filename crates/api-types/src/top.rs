//! The busiest virtual hosts, users, clients, queues or shards.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of rows if the request names none.
pub const COUNT_DEFAULT: u16 = 20;
/// The most rows that a request may ask for.
pub const COUNT_MAX: u16 = 1000;

/// The busiest rows of one view, from `GET /api/top`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Top {
    /// The view: `vhost`, `user`, `client`, `queue` or `shard`.
    pub by: String,
    /// The rows, busiest first.
    pub rows: Vec<TopRow>,
    /// The sums of all rows, including those that are not listed.
    pub total: TopRow,
    /// The nodes that did not answer, and whose figures are missing.
    pub silent_nodes: Vec<String>,
    /// The shards for which no leader answered. Empty in the views of connections.
    pub unavailable_shards: Vec<u16>,
}

/// A group of open connections, a queue, or a shard. Rates are per second, and cover the last 5 to
/// 15 s. A field is omitted if the view lacks it, or if its value is unknown.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TopRow {
    /// The queue's virtual host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// The virtual host, user or queue. A client is its connection name, or else its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The shard. In-memory queues have none, and share one row per node in the view of shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u16>,
    /// The node that serves the queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Open connections.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    /// Publishes by the connections, or messages that reach the queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub publish_rate: Option<f64>,
    /// Deliveries and successful gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deliver_rate: Option<f64>,
    /// Bytes received from clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_in_rate: Option<f64>,
    /// Bytes sent to clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_out_rate: Option<f64>,
    /// Ready and unacknowledged messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    /// The consumers of the queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumers: Option<u64>,
}

/// The value of the parameter `by`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopView {
    /// Connections by virtual host.
    Vhost,
    /// Connections by user.
    User,
    /// Connections by their name, or else their host.
    Client,
    /// Individual queues.
    Queue,
    /// Queues by shard.
    Shard,
}

impl TopView {
    /// The names of the views, in the order of their declaration.
    pub const NAMES: [&str; 5] = ["vhost", "user", "client", "queue", "shard"];
    const ALL: [Self; 5] = [
        Self::Vhost,
        Self::User,
        Self::Client,
        Self::Queue,
        Self::Shard,
    ];

    /// Returns the view with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|view| view.name() == name)
    }

    /// Returns the view's name.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns the fields by which the rows can be sorted.
    pub fn sort_columns(self) -> &'static [&'static str] {
        match self {
            Self::Vhost | Self::User | Self::Client => &[
                "connections",
                "publish_rate",
                "deliver_rate",
                "bytes_in_rate",
                "bytes_out_rate",
            ],
            Self::Queue | Self::Shard => &["publish_rate", "deliver_rate", "messages"],
        }
    }

    /// Returns the reason for refusing to sort by `column`, unless it is one of
    /// [`Self::sort_columns`].
    pub fn sort_refusal(self, column: &str) -> Option<String> {
        let columns = self.sort_columns();
        (!columns.contains(&column)).then(|| {
            let (view, columns) = (self.name(), columns.join(", "));
            format!("the view '{view}' cannot be sorted by '{column}'; use one of {columns}")
        })
    }
}
