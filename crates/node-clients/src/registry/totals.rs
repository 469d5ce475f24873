//! The sums that open connections keep current, so that reading them wakes no connection.

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use warren_node_core::stats::meter::{CountAndRate, Meter, count_and_rate};

/// The numbers of open connections and of their AMQP 0-9-1 channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionCounts {
    /// Connections of all protocols.
    pub connections: u64,
    /// Channels, without AMQP 1.0 sessions.
    pub channels: u64,
}

/// Sums over the channels or links of one or more connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClientGauges {
    /// Declared publishers, or else open channels that have published.
    pub publishers: u64,
    /// Consumers or subscriptions.
    pub consumers: u64,
    /// Deliveries on AMQP 0-9-1 channels that are not yet acknowledged.
    pub unacked: u64,
    /// Publishes on AMQP 0-9-1 channels that are not yet confirmed.
    pub unconfirmed: u64,
}

impl ClientGauges {
    /// Replaces one connection's share of these sums.
    pub(super) fn replace(&mut self, old: Self, new: Self) {
        self.publishers = self.publishers + new.publishers - old.publishers;
        self.consumers = self.consumers + new.consumers - old.consumers;
        self.unacked = self.unacked + new.unacked - old.unacked;
        self.unconfirmed = self.unconfirmed + new.unconfirmed - old.unconfirmed;
    }
}

/// The bytes that the connections of a virtual host transfer in one direction.
#[derive(Default)]
pub(super) struct VhostBytes {
    meter: Meter<u64>,
    /// The share of the connections that have closed.
    pub(super) closed: u64,
}

impl VhostBytes {
    pub(super) fn add(&mut self, bytes: u64, now: Instant) {
        self.meter.tick(now);
        self.meter.total += bytes;
    }

    /// Returns the total of the open connections, and the recent rate of all.
    pub(super) fn read(&mut self, now: Instant) -> CountAndRate {
        let (recent, over) = self.meter.recent(now);
        count_and_rate(self.meter.total - self.closed, recent, over)
    }
}

#[derive(Default)]
pub(super) struct VhostTraffic {
    pub(super) received: VhostBytes,
    pub(super) sent: VhostBytes,
}
