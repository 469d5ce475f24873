//! Counts and rates of opened and closed connections, channels and queues, like RabbitMQ's
//! `churn_rates`.
//!
//! Connections, channels and declarations are counted on the client's node. Queue creation and
//! deletion are applied on every node, so only the metadata leader counts them. The cluster-wide
//! sum is then correct whichever node leads.
//!
//! Cost: one lock per event; nothing per message.

use crate::stats::meter::{MessageStats, Meter, count_and_rate};
use parking_lot::Mutex;
use std::ops::Sub;
use tokio::time::Instant;

/// The kinds of event that are counted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChurnEvent {
    ConnectionOpened,
    ConnectionClosed,
    ChannelOpened,
    ChannelClosed,
    /// An authorized queue declaration, whether or not the queue existed.
    QueueDeclared,
    QueueCreated,
    QueueDeleted,
}

/// RabbitMQ's names for the events, in the order of [`ChurnEvent`].
const NAMES: [&str; 7] = [
    "connection_created",
    "connection_closed",
    "channel_created",
    "channel_closed",
    "queue_declared",
    "queue_created",
    "queue_deleted",
];

#[derive(Clone, Copy, Debug, Default)]
struct ChurnCounts([u64; NAMES.len()]);

impl Sub for ChurnCounts {
    type Output = Self;

    fn sub(self, before: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] - before.0[at]))
    }
}

/// A node's churn counters since startup.
#[derive(Debug)]
pub struct Churn(Mutex<Meter<ChurnCounts>>);

impl Churn {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(Meter::new(now)))
    }

    pub fn count(&self, event: ChurnEvent, count: u64) {
        if count > 0 {
            let mut meter = self.0.lock();
            meter.tick(Instant::now());
            meter.total.0[event as usize] += count;
        }
    }

    /// Returns all counters, including zero ones, keyed by RabbitMQ's names.
    pub fn stats(&self) -> MessageStats {
        let mut meter = self.0.lock();
        let (recent, over) = meter.recent(Instant::now());
        let all = NAMES.iter().zip(meter.total.0).zip(recent.0);
        all.map(|((name, total), recent)| ((*name).to_owned(), count_and_rate(total, recent, over)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_event_is_counted_under_its_name() {
        let churn = Churn::new(Instant::now());
        let all = [
            ChurnEvent::ConnectionOpened,
            ChurnEvent::ConnectionClosed,
            ChurnEvent::ChannelOpened,
            ChurnEvent::ChannelClosed,
            ChurnEvent::QueueDeclared,
            ChurnEvent::QueueCreated,
            ChurnEvent::QueueDeleted,
        ];
        for (event, count) in all.into_iter().zip(0..) {
            churn.count(event, count);
        }
        let stats = churn.stats();
        for (name, count) in NAMES.iter().zip(0..) {
            assert_eq!(stats[*name].total, count, "{name}");
        }
        assert_eq!(stats.len(), NAMES.len());
    }
}
