//! Node-wide statistics. Sessions and workers update them, and the admin API and metrics read them.

pub(crate) mod churn;
pub(crate) mod connection;
pub(crate) mod keys;
pub(crate) mod latency;
pub(crate) mod meter;
pub(crate) mod publish_totals;
pub(crate) mod queue_rows;
pub(crate) mod repairs;
pub(crate) mod traffic;
pub(crate) mod unroutable;

use churn::Churn;
use keys::KeyCounters;
use latency::{CommitLatency, Latency};
use meter::{MessageStats, Meter};
use parking_lot::Mutex;
use publish_totals::PublishTotals;
use repairs::RepairStats;
use std::sync::Arc;
use tokio::time::Instant;
use traffic::ExchangeTraffic;
use unroutable::UnroutableLog;
use warren_session::MessageCounts;

/// A node's counters since startup.
pub struct Counters {
    pub(crate) churn: Churn,
    pub(crate) commits: Arc<CommitLatency>,
    /// The memory and evictions of deduplication and last-value keys.
    pub keys: KeyCounters,
    pub(crate) repairs: RepairStats,
    /// Publish counts per exchange.
    pub(crate) traffic: ExchangeTraffic,
    pub(crate) unroutable: UnroutableLog,
    messages: Mutex<Meter<MessageCounts>>,
    publish_totals: Mutex<PublishTotals>,
}

impl Counters {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            churn: Churn::new(now),
            commits: Arc::default(),
            keys: KeyCounters::default(),
            repairs: RepairStats::default(),
            traffic: ExchangeTraffic::default(),
            unroutable: UnroutableLog::default(),
            messages: Mutex::new(Meter::new(now)),
            publish_totals: Mutex::default(),
        }
    }

    /// Returns the commit latencies of metadata changes proposed on this node, and of entries in
    /// the shards that it leads.
    pub fn commit_latency(&self) -> (Latency, Latency) {
        (self.commits.metadata.read(), self.commits.shards.read())
    }

    /// Returns the totals of all messages published through this node.
    pub fn publish_totals(&self) -> PublishTotals {
        *self.publish_totals.lock()
    }

    pub(crate) fn add_publish_totals(&self, more: PublishTotals) {
        *self.publish_totals.lock() += more;
    }

    pub(crate) fn message_stats(&self) -> MessageStats {
        self.messages.lock().stats(Instant::now())
    }

    pub(crate) fn count_messages(&self, counts: MessageCounts, at: Instant) {
        let mut messages = self.messages.lock();
        messages.tick(at);
        messages.total += counts;
    }
}
