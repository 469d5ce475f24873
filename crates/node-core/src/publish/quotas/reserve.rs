//! The publishes that pass while their own virtual host is blocked.
//!
//! Workers such as Celery's send greetings and events before they consume the backlog that causes the block.
//! Those are small, and reach no queue, a reply address or temporary queues in memory.
//!
//! Invariant: these publishes add nothing to a durable queue, and only a bounded amount to the others.

use crate::publish::{OutgoingMessage, Publisher};
use std::num::NonZeroU64;
use warren_admission::{PublishRate, Reason, Writer};
use warren_model::command::QueueLocation;
use warren_routing::{Route, RouteTarget, Table};

/// The size of the largest publish that may pass, with its properties.
pub const MESSAGE_BYTES_MAX: u64 = 64 << 10;
/// Publishes to queues pass while all in-memory queues of the virtual host hold less than this.
const HELD_BYTES_MAX: u64 = 4 << 20;
/// The rate on each node, which bounds what arrives between two counts of those bytes.
pub(super) const RATE: PublishRate = PublishRate {
    messages: None,
    bytes: NonZeroU64::new(256 << 10),
};

impl Publisher {
    /// Returns whether a publish of this size, which waits for `reason`, could pass with the right route.
    pub fn may_fit_reserve(&self, reason: Reason, bytes: u64) -> bool {
        bytes <= MESSAGE_BYTES_MAX
            && matches!(reason, Reason::Vhost(_) | Reason::Memory | Reason::Buffers)
            && (self.handles.alarms.decide(Writer::ANY_PUBLISH, || [])).is_ok()
    }

    /// Returns the bytes that a publish takes from the reserve, or `None` if it must wait for `reason`.
    pub fn reserve_bytes(
        &self,
        vhost: &str,
        message: &OutgoingMessage<'_>,
        reason: Reason,
    ) -> Option<u64> {
        if !self.may_fit_reserve(reason, message.cost().bytes) {
            return None;
        }
        let held = self.handles.alarms.in_memory_bytes(vhost);
        let table = self.handles.cluster.metadata().table().read();
        // A random exchange may choose any of its queues for the publish itself.
        let route = Route::of_all_candidates();
        let queues = self.route_uncached(&table, vhost, message, route).queues;
        let stored =
            message.cost().bytes + (message.exchange.len() + message.routing_key.len()) as u64;
        let bytes = stored * queues.len() as u64;
        let has_room = held.saturating_add(bytes) < HELD_BYTES_MAX;
        (queues.is_empty() || has_room && queues.iter().all(|queue| is_temporary(&table, queue)))
            .then_some(bytes)
    }
}

/// Returns whether a queue keeps its messages in memory, and they end with it.
fn is_temporary(table: &Table, target: &RouteTarget) -> bool {
    matches!(target.place, QueueLocation::Node(..))
        && table.queue_by_id(target.id).is_some_and(|queue| {
            (queue.exclusive.is_some() || queue.auto_delete)
                && table.queue_settings(&queue).dead_letters.is_none()
        })
}
