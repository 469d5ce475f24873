//! A node's watermarks, which operators can change at runtime, and its memory alarm.

use crate::alarms::Alarms;
use crate::alarms::disk::check_disk;
use crate::audit::{self, Actor};
use crate::cluster::rpc::{AdminRequest, WatermarkUpdate};
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::MemoryLevel;
use warren_memory::{Ledger, MemoryAlarm, Observer, Pool, low_mark};
use warren_model::NodeId;

impl Alarms {
    pub fn disk_free_limit(&self) -> u64 {
        self.disk_free_limit.load(SeqCst)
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
pub fn set(alarms: &Alarms, new: WatermarkUpdate) {
    if let Some(watermark) = new.memory {
        alarms.memory.set_watermark(watermark);
        // An alarm that was raised already may now be forced.
        alarms.alarm_is_outdated();
    }
    if let Some(limit) = new.disk_free {
        alarms
            .disk_free_limit
            .store(limit.of(alarms.memory.available()), SeqCst);
        alarms.update_budget_limits();
    }
    let (memory, disk_free) = (alarms.memory.alarm_threshold(), alarms.disk_free_limit());
    tracing::info!(memory, disk_free, "alarm watermarks changed by an operator");
    check_disk(alarms);
}

impl Observer for Alarms {
    fn memory_is_scarce(&self) {
        self.scarce.notify_one();
        self.scarce_for_bodies.notify_one();
    }

    fn alarm_is_outdated(&self) {
        self.update_own(|own| {
            let had_alarm = own.memory != MemoryLevel::Free;
            own.memory = match self.memory.update_alarm() {
                MemoryAlarm::Clear => MemoryLevel::Free,
                MemoryAlarm::Buffers => MemoryLevel::Buffers,
                MemoryAlarm::Queues => MemoryLevel::Full,
            };
            own.is_memory_forced = self.memory.alarm_threshold() == 0;
            own.memory_holders = self.select_memory_holders(own);
            if had_alarm != (own.memory != MemoryLevel::Free) {
                log_memory_alarm(!had_alarm, &self.memory);
            }
        });
    }
}

fn log_memory_alarm(is_raised: bool, memory: &Ledger) {
    let (bytes, limit) = (memory.message_bytes(), memory.alarm_threshold());
    let buffered = memory.used(Pool::Deliveries) + memory.used(Pool::Publishes);
    let warning = if (1..low_mark(memory.watermark())).contains(&limit) {
        "memory alarm raised: other pools leave messages less than the memory watermark; find the largest with `warrenctl node show`"
    } else if limit > 0 && buffered > limit / 10 {
        "memory alarm raised: queued messages, unread deliveries and incomplete publishes reached the memory watermark; connections that keep it raised by not reading are closed after 30 s"
    } else {
        "memory alarm raised: queued messages reached the memory watermark; consume or purge the longest queues (`warrenctl queue list --sort=-messages`)"
    };
    if is_raised {
        tracing::warn!(bytes, limit, "{warning}");
    } else {
        tracing::info!(bytes, limit, "memory alarm cleared");
    }
}
