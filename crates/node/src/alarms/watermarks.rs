//! A node's watermarks, which operators can change at runtime, and its memory alarm.
//!
//! Only memory that cannot be reclaimed raises the alarm. Before that, memory is *scarce*: it is
//! near the watermark with caches included, so caches and delivery windows shrink.
//!
//! Cost: accounting for a change in memory is one atomic addition and a few loads.

use crate::alarms::Alarms;
use crate::alarms::disk::check_disk;
use crate::auth::audit::{self, Actor};
use crate::cluster::rpc::{AdminRequest, WatermarkAmount, WatermarkUpdate};
use crate::config::Settings;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;
use warren_model::NodeId;
use warren_queue::MemoryUse;

/// The minimum size of a node's process. RabbitMQ's watermark covers the whole process, so
/// operators set a tiny one to block publishers. A watermark below this size is therefore treated
/// as 0.
const PROCESS_BYTES_MIN: u64 = 16 << 20;

#[derive(Debug)]
pub(crate) struct Watermarks {
    queued_bytes: AtomicU64,
    /// The part of `queued_bytes` that is in the buffers of connections.
    buffer_bytes: AtomicU64,
    reclaimable_bytes: AtomicU64,
    /// Notified when memory is scarce.
    scarce: Notify,
    is_low_on_memory: AtomicBool,
    /// Whether the alarm is raised, and is no buffer alarm.
    is_low_without_buffers: AtomicBool,
    memory_limit: AtomicU64,
    memory_budget: AtomicU64,
    disk_free_limit: AtomicU64,
    /// Held during a check of the disk, so that an older result cannot replace a newer one.
    pub(super) disk_check: parking_lot::Mutex<()>,
}

impl Watermarks {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            queued_bytes: AtomicU64::new(0),
            buffer_bytes: AtomicU64::new(0),
            reclaimable_bytes: AtomicU64::new(0),
            scarce: Notify::new(),
            is_low_on_memory: AtomicBool::new(false),
            is_low_without_buffers: AtomicBool::new(false),
            memory_limit: settings.memory_limit_bytes.into(),
            memory_budget: settings.memory_limit_bytes.into(),
            disk_free_limit: settings.disk_free_limit_bytes.into(),
            disk_check: parking_lot::Mutex::default(),
        }
    }

    pub(crate) fn memory_limit(&self) -> u64 {
        self.memory_limit.load(SeqCst)
    }

    /// Returns the watermark by which caches, windows and keys are sized: the last one other than 0.
    /// An operator who blocks publishers needs consumers at full speed, and the keys for the retries.
    pub(crate) fn memory_budget(&self) -> u64 {
        self.memory_budget.load(SeqCst)
    }

    pub(crate) fn disk_free_limit(&self) -> u64 {
        self.disk_free_limit.load(SeqCst)
    }

    fn is_memory_scarce(&self) -> bool {
        let limit = self.memory_budget();
        self.queued_bytes.load(SeqCst) + self.reclaimable_bytes.load(SeqCst) >= limit - limit / 10
    }

    fn notify_if_scarce(&self) {
        if self.is_memory_scarce() {
            self.scarce.notify_one();
        }
    }

    /// Returns whether the memory alarm must be raised or cleared. It clears 10% below the limit.
    fn has_crossed(&self) -> bool {
        let (bytes, limit) = (self.queued_bytes.load(SeqCst), self.memory_limit());
        if self.is_low_on_memory.load(SeqCst) {
            bytes < limit - limit / 10
        } else {
            bytes >= limit
        }
    }

    /// Returns whether the alarm is raised, and would also be without the buffers of connections.
    fn stays_low_without_buffers(&self) -> bool {
        if !self.is_low_on_memory.load(SeqCst) {
            return false;
        }
        let bytes = (self.queued_bytes.load(SeqCst)).saturating_sub(self.buffer_bytes.load(SeqCst));
        let limit = self.memory_limit();
        let tenths = u64::from(self.is_low_without_buffers.load(SeqCst));
        bytes >= limit - limit / 10 * tenths
    }

    fn has_changed(&self) -> bool {
        self.has_crossed()
            || self.stays_low_without_buffers() != self.is_low_without_buffers.load(SeqCst)
    }
}

impl Alarms {
    /// Returns the memory that messages occupy on this node, without evictable caches.
    pub fn queued_bytes(&self) -> u64 {
        self.watermarks.queued_bytes.load(SeqCst)
    }

    /// Records that one owner's memory use has changed.
    #[inline]
    pub(crate) fn account(&self, before: MemoryUse, after: MemoryUse) {
        if before.reclaimable != after.reclaimable {
            self.account_reclaimable(before.reclaimable, after.reclaimable);
        }
        if before.required != after.required {
            self.account_memory(before.required, after.required);
        }
    }

    /// Records that one owner's required memory changed from `before` to `after` bytes.
    pub(crate) fn account_memory(&self, before: u64, after: u64) {
        let bytes = &self.watermarks.queued_bytes;
        bytes.fetch_add(after.wrapping_sub(before), SeqCst);
        check_memory(self);
    }

    /// Like [`Self::account_memory`], for the messages in a connection's buffers.
    pub(super) fn account_buffers(&self, before: u64, after: u64) {
        // In this order, other threads never take buffers for queued messages.
        let Watermarks {
            queued_bytes,
            buffer_bytes,
            ..
        } = &self.watermarks;
        let totals = if after > before {
            [buffer_bytes, queued_bytes]
        } else {
            [queued_bytes, buffer_bytes]
        };
        for total in totals {
            total.fetch_add(after.wrapping_sub(before), SeqCst);
        }
        check_memory(self);
    }

    /// Like [`Self::account_memory`], for memory that is reclaimed instead of raising the alarm.
    pub(crate) fn account_reclaimable(&self, before: u64, after: u64) {
        let bytes = &self.watermarks.reclaimable_bytes;
        bytes.fetch_add(after.wrapping_sub(before), SeqCst);
        self.watermarks.notify_if_scarce();
    }

    /// Returns whether messages and caches together use 90% of the memory watermark or more.
    pub(crate) fn is_memory_scarce(&self) -> bool {
        self.watermarks.is_memory_scarce()
    }

    /// Waits until memory is scarce. Only one task may wait.
    pub(crate) async fn memory_scarce(&self) {
        while !self.is_memory_scarce() {
            self.watermarks.scarce.notified().await;
        }
    }

    /// Changes the watermarks of the given node. Returns false on timeout.
    pub async fn set_watermarks(
        &self,
        actor: &Actor,
        (node, name): (NodeId, &str),
        new: WatermarkUpdate,
        timeout: Duration,
    ) -> bool {
        let (request, until) = (
            AdminRequest::SetWatermarks { new },
            Instant::now() + timeout,
        );
        let is_done = self
            .cluster
            .admin_request::<()>(node, &request, until)
            .await
            .is_some();
        audit::watermarks_set(actor, name, &serde_json::json!(new).to_string(), is_done);
        is_done
    }
}

/// Changes this node's watermarks and updates its alarms before returning.
pub(crate) fn set(alarms: &Alarms, new: WatermarkUpdate) {
    let bytes = |amount| match amount {
        WatermarkAmount::Bytes(bytes) => bytes,
        WatermarkAmount::OfMemory(times) => {
            (alarms.cluster.settings().memory_bytes as f64 * times) as u64
        }
    };
    let watermarks = &alarms.watermarks;
    if let Some(limit) = new.memory.map(bytes) {
        let limit = if limit < PROCESS_BYTES_MIN { 0 } else { limit };
        if limit > 0 {
            watermarks.memory_budget.store(limit, SeqCst);
        }
        watermarks.memory_limit.store(limit, SeqCst);
    }
    if let Some(limit) = new.disk_free.map(bytes) {
        watermarks.disk_free_limit.store(limit, SeqCst);
        alarms.update_budget_limits();
    }
    let (memory, disk_free) = (watermarks.memory_limit(), watermarks.disk_free_limit());
    tracing::info!(memory, disk_free, "alarm watermarks changed by an operator");
    // The exemption of links depends on the watermark, and stalled links report no change.
    alarms.account_links(0, 0);
    check_memory(alarms);
    check_disk(alarms);
}

fn check_memory(alarms: &Alarms) {
    let watermarks = &alarms.watermarks;
    watermarks.notify_if_scarce();
    // Check again under the alarm lock and after releasing it, because other threads update the
    // count concurrently.
    while watermarks.has_changed() {
        alarms.set_low(|low| {
            let has_crossed = watermarks.has_crossed();
            if has_crossed {
                low.memory = !watermarks.is_low_on_memory.fetch_not(SeqCst);
            }
            let stays_low = watermarks.stays_low_without_buffers();
            watermarks.is_low_without_buffers.store(stays_low, SeqCst);
            low.is_buffer_alarm = low.memory && !stays_low;
            if has_crossed {
                log_memory_alarm(low.memory, watermarks);
            }
        });
    }
}

fn log_memory_alarm(is_raised: bool, watermarks: &Watermarks) {
    let (bytes, limit) = (
        watermarks.queued_bytes.load(SeqCst),
        watermarks.memory_limit(),
    );
    if is_raised && limit > 0 && watermarks.buffer_bytes.load(SeqCst) > limit / 10 {
        tracing::warn!(
            bytes,
            limit,
            "memory alarm raised: queued messages, unread deliveries and incomplete publishes reached the memory watermark; if the alarm stays, close the connections that do not read (`warrenctl connection list`) and pause stalled links"
        );
    } else if is_raised {
        tracing::warn!(
            bytes,
            limit,
            "memory alarm raised: queued messages reached the memory watermark; consume or purge the longest queues (`warrenctl queue list --sort=-messages`)"
        );
    } else {
        tracing::info!(bytes, limit, "memory alarm cleared");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::start;

    #[tokio::test]
    async fn watermark_of_zero_blocks_publishers_and_shrinks_nothing() {
        let node = start().await;
        let alarms = &node.alarms;
        let set_memory = |bytes| {
            let (memory, disk_free) = (Some(WatermarkAmount::Bytes(bytes)), None);
            set(alarms, WatermarkUpdate { memory, disk_free });
        };
        set_memory(3 << 30);
        set_memory(0);
        assert!(alarms.is_active() && !alarms.is_memory_scarce());
        assert_eq!(alarms.watermarks.memory_budget(), 3 << 30);
        alarms.account_reclaimable(0, 3 << 30);
        assert!(alarms.is_memory_scarce());
    }
}
