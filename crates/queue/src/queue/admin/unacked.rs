//! Lists a queue's oldest unacked messages for an operator, without reading a record.
//!
//! Cost: memory for the listed messages only. A listing visits each consumer, and each message that its
//! consumer received out of position order. It skips the other messages that are too new to be listed.

use crate::protocol::{UNACKED_LISTED_MAX, UnackedDelivery};
use crate::queue::Queue;
use std::collections::BinaryHeap;

impl Queue {
    /// Returns up to `count` unacked messages, the oldest delivery first.
    pub(crate) fn oldest_unacked(&mut self, count: u32, now_ms: u64) -> Vec<UnackedDelivery> {
        let (count, mut oldest) = (count.min(UNACKED_LISTED_MAX) as usize, BinaryHeap::new());
        for holder in self.consumers.holders() {
            holder.unacked.offer_oldest(|message| {
                let row = (
                    message.since_ms,
                    message.position,
                    message.body_bytes,
                    holder.id,
                );
                if oldest.len() < count {
                    oldest.push(row);
                    return true;
                }
                let newer = oldest.peek_mut().filter(|newest| row < **newest);
                newer.map(|mut newest| *newest = row).is_some()
            });
        }
        let describe = |(since_ms, position, body_bytes, consumer)| {
            let returns = self.states.get(position).map_or(0, |state| state.returns);
            UnackedDelivery {
                consumer,
                age_ms: now_ms.saturating_sub(since_ms),
                delivery_count: returns.saturating_add(1),
                body_bytes,
            }
        };
        oldest.into_sorted_vec().into_iter().map(describe).collect()
    }
}
