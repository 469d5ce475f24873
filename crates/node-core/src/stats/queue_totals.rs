//! Sums over the statistics of many queues.

use crate::stats::meter::{MessageStats, add_stats};
use crate::stats::queue_rows::QueueStats;
use serde::{Deserialize, Serialize};
use warren_queue::MessageCounts;
use warren_queue::stats::{FlowStats, QueueMaxima, QueueSums};

/// The messages and consumers of some queues. Field names are part of the wire format.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct MessageTotals {
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages delivered but not yet acknowledged.
    pub unacked: u64,
    /// The number of consumers.
    pub consumers: u64,
    /// Message counters and their rates.
    pub stats: MessageStats,
}

/// The aggregated statistics of the queues that one node leads.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeQueueTotals {
    /// The values that add up.
    pub sums: QueueSums,
    /// The values of which the greatest counts.
    pub maxima: QueueMaxima,
}

impl MessageTotals {
    /// Adds the totals of other queues.
    pub fn add(&mut self, more: &Self) {
        self.ready += more.ready;
        self.unacked += more.unacked;
        self.consumers += more.consumers;
        add_stats(&mut self.stats, &more.stats);
    }

    pub fn add_queue(&mut self, counts: &MessageCounts, stats: &QueueStats) {
        self.add(&Self {
            ready: counts.ready,
            unacked: counts.unacked,
            consumers: counts.consumers.into(),
            stats: stats.messages(),
        });
    }

    /// Adds queues whose rates are zero.
    pub fn add_idle(&mut self, sums: &QueueSums) {
        let stats = FlowStats {
            total: sums.flow,
            ..FlowStats::default()
        };
        self.add(&Self {
            ready: sums.ready,
            unacked: sums.unacked,
            consumers: sums.consumers,
            stats: QueueStats::from(stats).messages(),
        });
    }
}
