//! [`QueueLoad`], the recent traffic and the backlog of queues, and the selection of the busiest.
//! Names are part of the wire format.

use super::queue_rows::QueueStats;
use super::queue_totals::MessageTotals;
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;
use warren_queue::MessageCounts;

/// The rates per second and the backlog of one or more queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct QueueLoad {
    pub publish_rate: f64,
    /// Deliveries and successful gets.
    pub deliver_rate: f64,
    /// Ready and unacked messages.
    pub messages: u64,
    pub consumers: u64,
}

/// A queue's id and its load.
pub type RankedQueue = (u64, QueueLoad);

impl QueueLoad {
    pub fn of_queue(counts: &MessageCounts, stats: &QueueStats) -> Self {
        Self::from(&MessageTotals {
            ready: counts.ready,
            unacked: counts.unacked,
            consumers: counts.consumers.into(),
            stats: stats.messages(),
        })
    }

    /// Whether there are neither recent nor waiting messages.
    pub fn is_zero(&self) -> bool {
        self.traffic() == 0.0 && self.messages == 0
    }

    fn traffic(&self) -> f64 {
        self.publish_rate + self.deliver_rate
    }
}

impl From<&MessageTotals> for QueueLoad {
    fn from(totals: &MessageTotals) -> Self {
        let rate = |name: &str| totals.stats.get(name).map_or(0.0, |counter| counter.rate);
        Self {
            publish_rate: rate("publish"),
            deliver_rate: rate("deliver_get"),
            messages: totals.ready + totals.unacked,
            consumers: totals.consumers,
        }
    }
}

/// The figure that makes one queue busier than another. Traffic and then the backlog break ties, so
/// idle queues rank by their length in every order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueOrder {
    /// Publishes and deliveries together.
    Traffic,
    Publishes,
    Deliveries,
    Messages,
}

impl QueueOrder {
    /// Orders the busier load first.
    pub fn compare(self, a: &QueueLoad, b: &QueueLoad) -> Ordering {
        let by_traffic = b.traffic().total_cmp(&a.traffic());
        let by_messages = b.messages.cmp(&a.messages);
        let first = match self {
            Self::Traffic => by_traffic,
            Self::Publishes => b.publish_rate.total_cmp(&a.publish_rate),
            Self::Deliveries => b.deliver_rate.total_cmp(&a.deliver_rate),
            Self::Messages => by_messages,
        };
        first.then(by_traffic).then(by_messages)
    }
}

/// A request for the busiest queues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRanking {
    pub order: QueueOrder,
    pub count: usize,
}

impl QueueRanking {
    /// Returns the busiest of `queues` in order, without those that have no load.
    pub fn select(self, mut queues: Vec<RankedQueue>) -> Vec<RankedQueue> {
        let compare =
            |a: &RankedQueue, b: &RankedQueue| self.order.compare(&a.1, &b.1).then(a.0.cmp(&b.0));
        queues.retain(|(_, load)| !load.is_zero());
        if queues.len() > self.count {
            queues.select_nth_unstable_by(self.count, compare);
            queues.truncate(self.count);
        }
        queues.sort_unstable_by(compare);
        queues
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranking_keeps_busiest_queues_in_order() {
        let loads = [
            (0.0, 0.0, 0),
            (0.0, 0.0, 90),
            (5.0, 0.0, 3),
            (3.0, 4.0, 0),
            (0.0, 6.0, 1),
        ];
        let queues = Vec::from_iter((0..).zip(loads.map(
            |(publish_rate, deliver_rate, messages)| QueueLoad {
                publish_rate,
                deliver_rate,
                messages,
                consumers: 1,
            },
        )));
        let ids = |order, count| {
            let selected = QueueRanking { order, count }.select(queues.clone());
            Vec::from_iter(selected.into_iter().map(|(id, _)| id))
        };
        assert_eq!(ids(QueueOrder::Traffic, 9), [3, 4, 2, 1]);
        assert_eq!(ids(QueueOrder::Publishes, 3), [2, 3, 4]);
        assert_eq!(ids(QueueOrder::Deliveries, 1), [4]);
        assert_eq!(ids(QueueOrder::Messages, 2), [1, 2]);
    }
}
