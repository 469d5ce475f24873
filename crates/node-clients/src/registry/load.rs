//! The rates of each connection, which the registry reads without waking it.
//!
//! A connection's task updates its meter whenever it reports its traffic, so the first reader gets
//! true rates. Unlike the statistics in its status, they include the channels that have closed.

use super::{ConnectionInfo, RegistryEntry};
use std::ops::Sub;
use tokio::time::Instant;
use warren_node_core::stats::client_load::{ClientGrouping, ClientLoad};
use warren_node_core::stats::meter::count_and_rate;
use warren_session_host::MessageCounts;

/// The messages and bytes of a connection since it was accepted.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ConnectionTraffic {
    published: u64,
    delivered: u64,
    pub(super) received: u64,
    pub(super) sent: u64,
}

impl ConnectionTraffic {
    pub(crate) fn new(counts: &MessageCounts, (received, sent): (u64, u64)) -> Self {
        Self {
            published: counts.publish,
            delivered: counts.deliver + counts.deliver_no_ack + counts.get + counts.get_no_ack,
            received,
            sent,
        }
    }
}

impl Sub for ConnectionTraffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            published: self.published.saturating_sub(earlier.published),
            delivered: self.delivered.saturating_sub(earlier.delivered),
            received: self.received - earlier.received,
            sent: self.sent - earlier.sent,
        }
    }
}

impl RegistryEntry {
    pub fn load(&self, now: Instant) -> ClientLoad {
        let (recent, over) = self.meter.lock().recent(now);
        let rate = |count| count_and_rate(count, count, over).rate;
        ClientLoad {
            connections: 1,
            publish_rate: rate(recent.published),
            deliver_rate: rate(recent.delivered),
            bytes_in_rate: rate(recent.received),
            bytes_out_rate: rate(recent.sent),
        }
    }
}

impl ConnectionInfo {
    /// Returns the name of the connection's group.
    pub fn group(&self, grouping: ClientGrouping) -> String {
        match grouping {
            ClientGrouping::Vhost => self.vhost.clone(),
            ClientGrouping::User => self.user.clone(),
            ClientGrouping::Client => {
                let name = self.client_name().filter(|name| !name.is_empty());
                let host = || Some(self.peer?.ip().to_canonical().to_string());
                name.or_else(host).unwrap_or_default()
            }
        }
    }
}
