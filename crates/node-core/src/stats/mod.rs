//! Node-wide statistics. Sessions and workers update them, and the admin API and metrics read them.

pub mod churn;
pub mod client_load;
pub mod connection;
pub mod connection_filter;
pub mod deleted_queues;
pub(crate) mod keys;
pub mod latency;
pub mod losses;
pub mod meter;
pub mod protocol;
pub mod publish_totals;
pub mod queue_load;
pub mod queue_rows;
pub mod queue_totals;
pub mod repairs;
pub mod routing;
pub mod sessions;
pub mod traffic;
pub mod unroutable;
pub(crate) mod vhost_outcomes;

use churn::Churn;
use deleted_queues::DeletedQueueStats;
use keys::KeyCounters;
use latency::{CommitLatency, Latency};
use losses::LossLog;
use meter::{MessageStats, Meter};
use parking_lot::Mutex;
use protocol::ClientProtocol;
use publish_totals::PublishTotals;
use repairs::RepairStats;
use routing::RoutingTraffic;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::time::Instant;
use traffic::ExchangeTraffic;
use unroutable::UnroutableLog;
use vhost_outcomes::VhostOutcomes;
use warren_queue::WaitTimes;
use warren_queue::discard::{DiscardCounts, DiscardReason, RemovalCounts};
use warren_session_host::MessageCounts;
use warren_stream_protocol::ErrorCounts;

/// A node's counters since startup.
pub struct Counters {
    pub churn: Churn,
    pub commits: Arc<CommitLatency>,
    /// The dead letters of deleted queues.
    pub deleted_queues: DeletedQueueStats,
    /// The memory and evictions of deduplication and last-value keys.
    pub keys: KeyCounters,
    pub losses: LossLog,
    /// The size of the page files, and the bytes that were ever written to them.
    pub paged_bytes: AtomicU64,
    pub paged_bytes_total: AtomicU64,
    pub repairs: RepairStats,
    pub routing: Arc<RoutingTraffic>,
    /// Publish counts per exchange.
    pub traffic: ExchangeTraffic,
    pub unroutable: UnroutableLog,
    /// The publishes that were refused because their exchange does not exist.
    pub missing_exchanges: UnroutableLog,
    pub vhost_outcomes: VhostOutcomes,
    messages: Mutex<Messages>,
    publish_totals: Mutex<ByProtocol<PublishTotals>>,
    removals: Mutex<RemovalCounts>,
    stream_errors: Mutex<ErrorCounts>,
    waits: Mutex<WaitTimes>,
}

/// One value for each [`ClientProtocol`], indexed by its discriminant.
pub type ByProtocol<T> = [T; ClientProtocol::ALL.len()];

/// The message counts of a node's clients.
struct Messages {
    all: Meter<MessageCounts>,
    by_protocol: ByProtocol<MessageCounts>,
}

impl Counters {
    pub fn new(now: Instant) -> Self {
        Self {
            churn: Churn::new(now),
            commits: Arc::default(),
            deleted_queues: DeletedQueueStats::default(),
            keys: KeyCounters::default(),
            losses: LossLog::default(),
            paged_bytes: AtomicU64::new(0),
            paged_bytes_total: AtomicU64::new(0),
            repairs: RepairStats::default(),
            routing: Arc::new(RoutingTraffic::new(now)),
            missing_exchanges: UnroutableLog::default(),
            traffic: ExchangeTraffic::default(),
            unroutable: UnroutableLog::default(),
            vhost_outcomes: VhostOutcomes::default(),
            messages: Mutex::new(Messages {
                all: Meter::new(now),
                by_protocol: Default::default(),
            }),
            publish_totals: Mutex::default(),
            removals: Mutex::default(),
            stream_errors: Mutex::default(),
            waits: Mutex::default(),
        }
    }

    /// Returns the commit latencies of metadata changes proposed on this node, and of entries in
    /// the shards that it leads.
    pub fn commit_latency(&self) -> (Latency, Latency) {
        (self.commits.metadata.read(), self.commits.shards.read())
    }

    /// Returns the totals of the messages that this node has routed for clients of a protocol.
    pub fn publish_totals(&self, protocol: ClientProtocol) -> PublishTotals {
        self.publish_totals.lock()[protocol as usize]
    }

    pub(crate) fn add_publish_totals(&self, protocol: ClientProtocol, more: PublishTotals) {
        self.publish_totals.lock()[protocol as usize] += more;
    }

    /// Returns the messages that this node has discarded, by reason.
    pub fn discarded(&self) -> DiscardCounts {
        self.removals.lock().discarded()
    }

    /// Like [`Self::discarded`], with the counts of dead letters.
    pub fn removals(&self) -> RemovalCounts {
        *self.removals.lock()
    }

    pub fn add_removals(&self, more: RemovalCounts) {
        *self.removals.lock() += more;
    }

    /// Returns for how long messages waited for their first delivery, in the queues that this node led.
    pub fn waits(&self) -> WaitTimes {
        *self.waits.lock()
    }

    pub fn add_waits(&self, more: WaitTimes) {
        *self.waits.lock() += more;
    }

    /// Counts messages that were discarded before they reached a queue or a caller.
    pub fn count_discarded(&self, reason: DiscardReason, messages: u64) {
        self.removals.lock().record_discarded(reason, messages);
    }

    /// Returns the errors that this node has reported to clients of the stream protocol.
    pub fn stream_errors(&self) -> ErrorCounts {
        self.stream_errors.lock().clone()
    }

    pub fn add_stream_errors(&self, more: ErrorCounts) {
        self.stream_errors.lock().merge(more);
    }

    /// Returns the message counts of this node's clients of a protocol.
    pub fn message_counts(&self, protocol: ClientProtocol) -> MessageCounts {
        self.messages.lock().by_protocol[protocol as usize]
    }

    /// Returns the message counts and rates of all protocols together.
    pub fn message_stats(&self) -> MessageStats {
        self.messages.lock().all.stats(Instant::now())
    }

    pub fn count_messages(
        &self,
        protocol: ClientProtocol,
        vhost: Option<&str>,
        counts: MessageCounts,
        at: Instant,
    ) {
        if let Some(vhost) = vhost {
            self.vhost_outcomes.add(vhost, counts, at);
        }
        let mut messages = self.messages.lock();
        messages.all.tick(at);
        messages.all.total += counts;
        messages.by_protocol[protocol as usize] += counts;
    }
}
