//! [`ClientLoad`], the recent traffic of a group of connections. Names are part of the wire format.

use super::connection::ConnectionStatus;
use serde::{Deserialize, Serialize};
use std::ops::AddAssign;

/// The property by which connections are grouped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientGrouping {
    Vhost,
    User,
    /// The name that the application has given to the connection, or else the client's host.
    Client,
}

/// The rates per second of one or more open connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientLoad {
    pub connections: u64,
    pub publish_rate: f64,
    /// Deliveries and successful gets.
    pub deliver_rate: f64,
    pub bytes_in_rate: f64,
    pub bytes_out_rate: f64,
}

impl From<&ConnectionStatus> for ClientLoad {
    fn from(status: &ConnectionStatus) -> Self {
        let rate = |name: &str| status.stats.get(name).map_or(0.0, |counter| counter.rate);
        let deliveries = ["deliver", "deliver_no_ack", "get", "get_no_ack"];
        Self {
            connections: 1,
            publish_rate: rate("publish"),
            deliver_rate: deliveries.map(rate).iter().sum(),
            bytes_in_rate: status.received.rate,
            bytes_out_rate: status.sent.rate,
        }
    }
}

impl AddAssign for ClientLoad {
    fn add_assign(&mut self, more: Self) {
        self.connections += more.connections;
        self.publish_rate += more.publish_rate;
        self.deliver_rate += more.deliver_rate;
        self.bytes_in_rate += more.bytes_in_rate;
        self.bytes_out_rate += more.bytes_out_rate;
    }
}
