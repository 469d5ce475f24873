//! Reports a worker's memory use for the memory alarm, and adapts its caches to the memory that the
//! node has left.
//!
//! Cached records and log entries never block publishers. Instead, while the node is near its
//! watermark, each worker lowers its [`CacheLimit`] and evicts. It raises the limit again gradually.
//! Each queue can pass that limit by one message, so a worker also evicts as soon as the pool is full.

use super::holdings::LastCount;
use super::{Worker, WorkerHandles, WorkerMessage};
use std::sync::Arc;
use std::time::Duration;
use warren_memory::{Charge, Ledger, Pool};
use warren_model::ShardId;
use warren_node_core::cluster::wire::QueueResponse;
use warren_queue::stream::StreamResponse;
use warren_queue::{CacheLimit, MemoryUse};

/// How often workers are asked to reclaim memory while it is scarce.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time before the cache limit rises, or before all queues are visited again under the
/// lowest limit.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The growth of a worker's caches that justifies an earlier visit, if their pool is full.
const GROWTH_BYTES: u64 = 1 << 20;
/// An iteration holds its responses until it ends, and one entry is copied for every reader that waits
/// for it. Beyond this size, a blocking thread builds the batches and sends them one at a time.
const INLINE_READ_BYTES_MAX: usize = 8 << 20;
/// How many times an encoded batch counts. Converting messages takes longer than copying them.
const ENCODED_READ_WEIGHT: usize = 8;

/// A worker's memory state.
#[derive(Debug)]
pub(super) struct WorkerMemory {
    queues: Charge,
    caches: Charge,
    /// The lowest size of the caches since memory was last reclaimed.
    caches_low: u64,
    pub(super) keys: Charge,
    /// The earliest time of the next warning about evicted keys, on the monotonic clock.
    pub(super) warn_at: Duration,
    pub(super) cache_limit: CacheLimit,
    /// When memory was last reclaimed or the limit was raised, on the monotonic clock.
    adjusted_at: Duration,
    /// The size of the stream batches that this iteration has built.
    inline_read_bytes: usize,
    pub(super) last_count: LastCount,
}

impl WorkerMemory {
    pub(super) fn new(ledger: &Arc<Ledger>) -> Self {
        Self {
            queues: ledger.charge(Pool::Queues),
            caches: ledger.charge(Pool::Caches),
            caches_low: 0,
            keys: ledger.charge(Pool::Keys),
            warn_at: Duration::ZERO,
            cache_limit: CacheLimit::default(),
            adjusted_at: Duration::ZERO,
            inline_read_bytes: 0,
            last_count: LastCount::default(),
        }
    }

    /// Returns whether the caches keep growing although their pool is full.
    fn are_caches_overflowing(&self) -> bool {
        self.caches.bytes() > self.caches_low + GROWTH_BYTES
            && self.caches.ledger().is_full(Pool::Caches)
    }

    /// Returns whether the iteration may build another stream batch itself.
    pub(super) fn may_read_inline(&self) -> bool {
        self.inline_read_bytes < INLINE_READ_BYTES_MAX
    }

    pub(super) fn record_inline_read(&mut self, response: &QueueResponse) {
        if let QueueResponse::Stream(response) = response
            && let StreamResponse::Batch(batch) = &**response
        {
            let weight = batch.encoded().map_or(1, |_| ENCODED_READ_WEIGHT);
            self.inline_read_bytes += weight * batch.bytes();
        }
    }
}

/// Asks all workers to reclaim memory whenever it is scarce. An idle worker would not notice.
pub async fn reclaim_when_scarce(handles: Arc<WorkerHandles>) {
    loop {
        while !handles.alarms.memory.is_scarce() {
            handles.alarms.scarce.notified().await;
        }
        if handles.cluster.local.is_stopping() {
            return;
        }
        handles.alarms.idle_values.evict();
        handles.alarms.review_memory_holders();
        handles.workers.broadcast(|| WorkerMessage::ReclaimMemory);
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

impl Worker {
    /// Lowers the cache limit and evicts, until memory is no longer scarce or nothing is left.
    pub(super) fn reclaim_memory(&mut self) {
        while self.handles.alarms.memory.is_scarce()
            && (self.memory.cache_limit != CacheLimit::MIN
                || self.has_memory_settled()
                || self.memory.are_caches_overflowing())
        {
            self.memory.cache_limit = self.memory.cache_limit.lowered();
            self.memory.adjusted_at = self.now.monotonic;
            let mut total = MemoryUse::default();
            for active in self.leaders.values_mut() {
                active.leader.set_cache_limit(self.memory.cache_limit);
                active.leader.reclaim_memory();
                total = total + active.leader.memory();
            }
            self.report_memory(total);
            self.memory.caches_low = self.memory.caches.bytes();
        }
    }

    /// Lowers the limit while memory is scarce, and otherwise raises a lowered limit by one step.
    pub(super) fn adjust_cache_limit(&mut self) {
        // A busy worker cannot wait for the next request: within `REQUEST_INTERVAL`, the blocked
        // groups of one queue can grow past the watermark, and they cannot be evicted.
        if self.handles.alarms.memory.is_scarce() {
            self.reclaim_memory();
        } else if self.memory.cache_limit != CacheLimit::MAX && self.has_memory_settled() {
            self.memory.cache_limit = self.memory.cache_limit.raised();
            self.memory.adjusted_at = self.now.monotonic;
        }
    }

    fn has_memory_settled(&self) -> bool {
        self.now.monotonic >= self.memory.adjusted_at + SETTLE_TIME
    }

    /// Makes the end of the iteration measure a shard's indexes.
    pub(super) fn invalidate_index_memory(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.index_memory.invalidate();
        }
    }

    /// Starts to move messages out of the logs whose indexes take too much memory.
    pub(super) fn review_indexes(&mut self) {
        let limits = self.handles.cluster.settings().logs;
        let is_scarce = self.handles.alarms.memory.is_scarce();
        let planned = self.replicas.iter_mut().filter_map(|(shard, replica)| {
            replica.review_indexes(limits, is_scarce).then_some(*shard)
        });
        for shard in planned.collect::<Vec<_>>() {
            self.execute_plan(shard);
        }
    }

    /// Applies the cache limit to the replicas, and reports their memory with that of the leaders. Returns
    /// the delay until the virtual hosts' parts of it must be counted.
    pub(super) fn report_memory(&mut self, leaders: MemoryUse) -> Option<Duration> {
        let (mut now, recent_bytes_max) = (leaders, self.memory.cache_limit.bytes() / 2);
        for replica in self.replicas.values_mut() {
            replica.recent.shrink_to(recent_bytes_max as usize);
            now = now + replica.index_memory.memory();
            now.reclaimable += replica.recent.memory_bytes();
        }
        self.memory.inline_read_bytes = 0;
        self.memory.caches.set(now.reclaimable);
        self.memory.caches_low = self.memory.caches_low.min(now.reclaimable);
        let count_delay = self.review_holdings(now.required);
        self.memory.queues.set(now.required);
        count_delay
    }
}
