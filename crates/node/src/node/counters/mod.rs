//! The counts that sessions and lanes add to as they work. Operators read them.

pub(crate) mod churn;
pub(crate) mod intake;
pub(crate) mod latency;
pub(crate) mod meter;
pub(crate) mod queue_rows;
pub(crate) mod traffic;

use churn::Churn;
use intake::Intake;
use latency::{CommitLatency, Latency};
use meter::{MessageStats, Meter};
use parking_lot::Mutex;
use std::sync::Arc;
use tokio::time::Instant;
use traffic::Traffic;
use warren_session::MessageCounts;

/// A node's counts since its start.
pub struct Counters {
    pub(crate) churn: Churn,
    pub(crate) commits: Arc<CommitLatency>,
    /// By exchange.
    pub(crate) traffic: Traffic,
    messages: Mutex<Meter<MessageCounts>>,
    intake: Mutex<Intake>,
}

impl Counters {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            churn: Churn::new(now),
            commits: Arc::default(),
            traffic: Traffic::default(),
            messages: Mutex::new(Meter::new(now)),
            intake: Mutex::default(),
        }
    }

    /// The time that its clients' changes of the table took, and the entries of the shards it
    /// leads.
    pub fn commit_latency(&self) -> (Latency, Latency) {
        (self.commits.metadata.read(), self.commits.shards.read())
    }

    /// Totals of all that its clients have published.
    pub fn intake(&self) -> Intake {
        *self.intake.lock()
    }

    pub(crate) fn count_intake(&self, more: Intake) {
        *self.intake.lock() += more;
    }

    pub(crate) fn message_stats(&self) -> MessageStats {
        self.messages.lock().stats(Instant::now())
    }

    pub(crate) fn count_messages(&self, counts: MessageCounts, at: Instant) {
        let mut messages = self.messages.lock();
        messages.tick(at);
        messages.now += counts;
    }
}
