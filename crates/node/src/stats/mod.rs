//! Node-wide statistics. Sessions and workers update them, and the admin API and metrics read them.

pub(crate) mod churn;
pub(crate) mod connection;
pub(crate) mod connection_filter;
pub(crate) mod deleted_queues;
pub(crate) mod keys;
pub(crate) mod latency;
pub(crate) mod losses;
pub(crate) mod meter;
pub(crate) mod protocol;
pub(crate) mod publish_totals;
pub(crate) mod queue_rows;
pub(crate) mod queue_totals;
pub(crate) mod repairs;
pub(crate) mod routing;
pub(crate) mod sessions;
pub(crate) mod traffic;
pub(crate) mod unroutable;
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
use warren_queue::discard::{DiscardCounts, DiscardReason, RemovalCounts};
use warren_session_host::MessageCounts;
use warren_stream_protocol::ErrorCounts;

/// A node's counters since startup.
pub struct Counters {
    pub(crate) churn: Churn,
    pub(crate) commits: Arc<CommitLatency>,
    /// The dead letters of deleted queues.
    pub deleted_queues: DeletedQueueStats,
    /// The memory and evictions of deduplication and last-value keys.
    pub keys: KeyCounters,
    pub(crate) losses: LossLog,
    /// The size of the page files, and the bytes that were ever written to them.
    pub(crate) paged_bytes: AtomicU64,
    pub(crate) paged_bytes_total: AtomicU64,
    pub(crate) repairs: RepairStats,
    pub(crate) routing: Arc<RoutingTraffic>,
    /// Publish counts per exchange.
    pub(crate) traffic: ExchangeTraffic,
    pub(crate) unroutable: UnroutableLog,
    /// The publishes that were refused because their exchange does not exist.
    pub(crate) missing_exchanges: UnroutableLog,
    pub(crate) vhost_outcomes: VhostOutcomes,
    messages: Mutex<Messages>,
    publish_totals: Mutex<ByProtocol<PublishTotals>>,
    removals: Mutex<RemovalCounts>,
    stream_errors: Mutex<ErrorCounts>,
}

/// One value for each [`ClientProtocol`], indexed by its discriminant.
pub(crate) type ByProtocol<T> = [T; ClientProtocol::ALL.len()];

/// The message counts of a node's clients.
struct Messages {
    all: Meter<MessageCounts>,
    by_protocol: ByProtocol<MessageCounts>,
}

impl Counters {
    pub(crate) fn new(now: Instant) -> Self {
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

    pub(crate) fn add_removals(&self, more: RemovalCounts) {
        *self.removals.lock() += more;
    }

    /// Counts messages that were discarded before they reached a queue or a caller.
    pub(crate) fn count_discarded(&self, reason: DiscardReason, messages: u64) {
        self.removals.lock().record_discarded(reason, messages);
    }

    /// Returns the errors that this node has reported to clients of the stream protocol.
    pub fn stream_errors(&self) -> ErrorCounts {
        self.stream_errors.lock().clone()
    }

    pub(crate) fn add_stream_errors(&self, more: ErrorCounts) {
        self.stream_errors.lock().merge(more);
    }

    /// Returns the message counts of this node's clients of a protocol.
    pub fn message_counts(&self, protocol: ClientProtocol) -> MessageCounts {
        self.messages.lock().by_protocol[protocol as usize]
    }

    /// Returns the message counts and rates of all protocols together.
    pub(crate) fn message_stats(&self) -> MessageStats {
        self.messages.lock().all.stats(Instant::now())
    }

    pub(crate) fn count_messages(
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
