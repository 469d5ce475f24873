//! Predicts the order in which a queue will need its messages, so that the store can keep them in
//! that order. A wrong prediction costs only additional reads.

use crate::format::stored;
use std::cmp::Reverse;
use warren_model::QueueSettings;
use warren_model::metadata::RecordMetadata;

/// The properties of a message that can move it within a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OrderProperties {
    priority: Option<u8>,
    /// When the delay ends, if there is one.
    due_ms: Option<u64>,
    /// When the message's own TTL ends, if it has one.
    deadline_ms: Option<u64>,
}

impl OrderProperties {
    /// Reads the properties of a [stored value](stored), or of a record that arrived at
    /// `arrived_ms`.
    #[inline]
    pub fn of(value: &[u8], arrived_ms: u64) -> Self {
        let metadata = RecordMetadata::of(value);
        let ready_ms = || {
            let arrived_ms = arrived_ms.max(stored::split(value).1);
            arrived_ms.saturating_add(metadata.delay_ms)
        };
        Self {
            priority: metadata.priority,
            due_ms: (metadata.delay_ms > 0).then(ready_ms),
            deadline_ms: metadata
                .ttl_ms
                .map(|ttl_ms| ready_ms().saturating_add(ttl_ms)),
        }
    }

    /// Returns a key by which a queue's messages sort in the order in which they are needed.
    /// Messages with equal keys follow their positions.
    #[inline]
    pub fn sort_key(&self, settings: &QueueSettings) -> (Reverse<i16>, u64) {
        if settings.group_by.is_some() {
            return (Reverse(0), u64::MAX);
        }
        let expires_ms = self.deadline_ms.filter(|_| settings.exact_expiry);
        let time_ms = self.due_ms.or(expires_ms).unwrap_or(u64::MAX);
        (Reverse(settings.priority(self.priority)), time_ms)
    }
}
