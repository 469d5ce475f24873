//! Reports a worker's memory use for the memory alarm, and adapts its caches to the memory that the
//! node has left.
//!
//! Cached records never block publishers. Instead, while the node is near its watermark, each
//! worker lowers its [`CacheLimit`] and evicts. It raises the limit again gradually.

use super::{Worker, WorkerHandles, WorkerMessage};
use std::sync::Arc;
use std::time::Duration;
use warren_queue::{CacheLimit, MemoryUse};

/// How often workers are asked to reclaim memory while it is scarce.
const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum time before the cache limit rises, or before all queues are visited again under the
/// lowest limit.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// A worker's memory state.
#[derive(Debug, Default)]
pub(super) struct WorkerMemory {
    reported: MemoryUse,
    pub(super) cache_limit: CacheLimit,
    /// When memory was last reclaimed or the limit was raised, on the monotonic clock.
    adjusted_at: Duration,
}

/// Asks all workers to reclaim memory whenever it is scarce. An idle worker would not notice.
pub(crate) async fn reclaim_when_scarce(handles: Arc<WorkerHandles>) {
    loop {
        handles.alarms.memory_scarce().await;
        if handles.cluster.local.is_stopping() {
            return;
        }
        handles.workers.broadcast(|| WorkerMessage::ReclaimMemory);
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }
}

impl Worker {
    /// Lowers the cache limit and evicts, until memory is no longer scarce or nothing is left.
    pub(super) fn reclaim_memory(&mut self) {
        while self.handles.alarms.is_memory_scarce()
            && (self.memory.cache_limit != CacheLimit::MIN || self.has_memory_settled())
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
        }
    }

    /// Raises a lowered cache limit by one step if memory is available again.
    pub(super) fn restore_cache_limit(&mut self) {
        if self.memory.cache_limit != CacheLimit::MAX
            && self.has_memory_settled()
            && !self.handles.alarms.is_memory_scarce()
        {
            self.memory.cache_limit = self.memory.cache_limit.raised();
            self.memory.adjusted_at = self.now.monotonic;
        }
    }

    fn has_memory_settled(&self) -> bool {
        self.now.monotonic >= self.memory.adjusted_at + SETTLE_TIME
    }

    pub(super) fn report_memory(&mut self, now: MemoryUse) {
        let before = std::mem::replace(&mut self.memory.reported, now);
        let alarms = &self.handles.alarms;
        if before.reclaimable != now.reclaimable {
            alarms.account_reclaimable(before.reclaimable, now.reclaimable);
        }
        if before.required != now.required {
            alarms.account_memory(before.required, now.required);
        }
    }
}
