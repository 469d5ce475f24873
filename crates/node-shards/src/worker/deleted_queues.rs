//! Reports the pending and the lost dead letters of deleted queues.

use super::{QueueGroup, Worker};
use std::cmp::Reverse;
use std::time::Duration;
use warren_node_core::stats::deleted_queues::StuckDeadLetters;
use warren_queue::leader::{LossCause, LostDeadLetters};

/// The least time between two reports. A deleted queue's own timer wakes the worker.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a deleted queue may make no progress before it counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// Maximum stuck queues that a worker names.
const NAMED_QUEUES_MAX: usize = 8;

impl Worker {
    pub(super) fn report_deleted_queues(&mut self) {
        let queues = || {
            self.leaders
                .values()
                .flat_map(|active| active.leader.deleted_queues())
        };
        let (now, has_any) = (self.now.monotonic, queues().next().is_some());
        let is_due = |at| !has_any || now >= at + REPORT_INTERVAL;
        if !self.deleted_queues_reported_at.map_or(has_any, is_due) {
            return;
        }
        self.deleted_queues_reported_at = has_any.then_some(now);
        let mut stuck = Vec::from_iter(queues().filter(|(.., at)| now >= *at + STUCK_AFTER));
        stuck.sort_by_key(|(_, messages, _)| Reverse(*messages));
        stuck.truncate(NAMED_QUEUES_MAX);
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let stuck = stuck.into_iter().filter_map(|(source, messages, _)| {
            let target = source.target.as_ref()?;
            Some(StuckDeadLetters {
                vhost: source.vhost.to_string(),
                queue: source.queue.to_string(),
                exchange: text(&target.exchange),
                routing_key: target.routing_key.as_deref().map(text),
                messages,
            })
        });
        let pending = queues().map(|(_, messages, _)| messages).sum();
        self.handles
            .counters
            .deleted_queues
            .set(self.index, pending, stuck.collect());
    }

    pub(super) fn handle_lost_dead_letters(&self, group: QueueGroup, lost: &LostDeadLetters) {
        self.handles
            .counters
            .deleted_queues
            .count_lost(lost.messages);
        tracing::warn!(
            vhost = &*lost.source.vhost,
            queue = &*lost.source.queue,
            shard = group.shard().map(|shard| shard.0),
            messages = lost.messages,
            "dropped dead letters of a deleted queue: {}",
            lost.cause
        );
        let active = self.leaders.get(&group);
        if lost.cause == LossCause::Refused
            && let Some(forwarder) = active.and_then(|active| active.forwarder.as_ref())
        {
            forwarder.abandon(lost.queue);
        }
    }
}
