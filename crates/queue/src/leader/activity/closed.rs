//! A closed queue: the compact form of a [`ServedQueue`] that has nothing to do until a request
//! arrives or its timer fires. [`super`] decides when to close and reopen.

use super::served::ServedQueue;
use super::totals::IdleStats;
use crate::leader::QueueDefinition;
use crate::leader::deletion::idle::{ClosedIdleTimer, IdleTimer};
use crate::queue::{ClosedState, MemoryUse};
use crate::stats::{FlowMeter, QueueSums};
use std::collections::BTreeMap;
use std::time::Duration;
use warren_model::ConsumerId;

#[derive(Debug)]
pub(in crate::leader) struct ClosedQueue {
    pub(in crate::leader) state: ClosedState,
    pub(in crate::leader) definition: QueueDefinition,
    pub(in crate::leader) settings_version: u32,
    pub(in crate::leader) was_consumed_from: bool,
    is_full: bool,
    last_gets: BTreeMap<ConsumerId, u64>,
    idle: ClosedIdleTimer,
    active_ms: u64,
    /// When the leader first opened the queue, in monotonic milliseconds.
    opened_ms: u64,
    wake_ms: Option<u64>,
    /// A closed queue has no reclaimable memory.
    pub(in crate::leader) required_bytes: u64,
    record_bytes: u64,
    /// Since when the oldest message has waited, if there is one.
    oldest_ms: u64,
}

impl ServedQueue {
    /// Whether [`ServedQueue::close`] would lose nothing.
    pub(super) fn can_close(&self) -> bool {
        self.queue.can_close()
            && self.stream.is_none()
            && self.deletions == 0
            && self.waiting.is_empty()
            && self.consumer_options.is_empty()
            && self.initial_credit.is_empty()
            && self.link_grants.is_empty()
            && self.reattaches.is_empty()
            && !self.idle.is_resetting
    }

    /// Converts a queue that has just been ticked and shrunk, and whose statistics are `stats`.
    /// `clock` holds the time, and how long the leader has been suspended in all.
    pub(in crate::leader) fn close(self, stats: &IdleStats, clock: (u64, u64)) -> ClosedQueue {
        let Self {
            queue,
            definition,
            last_gets,
            was_consumed_from,
            idle,
            last_activity,
            meter,
            wake_ms,
            memory,
            settings_version,
            // These are empty in a queue that can close.
            stream: _,
            deletions: _,
            is_sealed: _,
            waiting: _,
            consumer_options: _,
            initial_credit: _,
            link_grants: _,
            reattaches: _,
            had_consumers: _,
            key_bytes: _,
            // These apply only to an open queue.
            dead_letter_source: _,
            last_publish_entry: _,
            is_dirty: _,
            review_at: _,
            is_under_review: _,
            idle_stats: _,
        } = self;
        debug_assert_eq!(memory.reclaimable, 0);
        let closed = ClosedQueue {
            state: queue.close(),
            definition,
            settings_version,
            was_consumed_from,
            is_full: stats.is_full,
            // A map that has become empty still has a node.
            last_gets: Some(last_gets)
                .filter(|gets| !gets.is_empty())
                .unwrap_or_default(),
            idle: idle.close(clock),
            active_ms: last_activity.0,
            opened_ms: meter.started_at().as_millis() as u64,
            wake_ms,
            required_bytes: memory.required,
            record_bytes: stats.sums.bytes,
            oldest_ms: stats.oldest_ms.unwrap_or(0),
        };
        debug_assert_eq!(closed.stats(), *stats);
        closed
    }
}

impl ClosedQueue {
    pub(in crate::leader) fn stats(&self) -> IdleStats {
        let ready = self.state.ready();
        let groups = self.state.group_stats().unwrap_or_default();
        IdleStats {
            sums: QueueSums {
                queues: 1,
                ready,
                bytes: self.record_bytes,
                paused: self.state.paused.into(),
                ungrouped: groups.ungrouped,
                flow: self.state.flow,
                ..QueueSums::default()
            },
            oldest_ms: (ready > 0).then_some(self.oldest_ms),
            stream_lags: None,
            has_notable_groups: groups.is_notable(),
            is_full: self.is_full,
        }
    }

    /// Returns the open queue. The caller sets its mode and cache limit.
    pub(in crate::leader) fn reopen(self, now: Duration, suspended_ms: u64) -> ServedQueue {
        let definition = self.definition;
        let queue = self
            .state
            .reopen(definition.name.clone(), definition.settings.clone());
        let flow = queue.flow;
        let mut meter = FlowMeter::new(Duration::from_millis(self.opened_ms));
        meter.resume(now, &flow);
        let idle = IdleTimer::reopen(&self.idle, suspended_ms);
        let mut served = ServedQueue::with_queue(queue, definition, idle, meter);
        served.last_gets = self.last_gets;
        served.was_consumed_from = self.was_consumed_from;
        served.last_activity = (self.active_ms, flow.moved());
        served.wake_ms = self.wake_ms;
        served.memory = MemoryUse {
            required: self.required_bytes,
            reclaimable: 0,
        };
        served.settings_version = self.settings_version;
        served
    }
}
