//! Adds the messages that a worker's queues have discarded, and the waits of those that they have
//! delivered, to the node's statistics.

use super::Worker;
use tokio::time::Instant;
use warren_node_core::stats::losses::{Loss, LossKind};
use warren_queue::discard::DiscardReason;

impl Worker {
    /// Reports the discards and waits of this iteration. Call it before the iteration's responses are sent, so
    /// that a client finds the effect of its request counted.
    pub(super) fn report_discards(&mut self) {
        let counters = &self.handles.counters;
        if let Some(removals) = self.out.removals.take() {
            counters.add_removals(removals);
        }
        if let Some(waits) = self.out.waits.take() {
            counters.add_waits(waits);
        }
        for discards in std::mem::take(&mut self.out.unexpected_discards) {
            let loss = Loss {
                kind: match discards.reason == DiscardReason::Cycle {
                    true => LossKind::Cycle,
                    false => LossKind::Messages,
                },
                vhost: discards.definition.vhost.to_string(),
                name: discards.definition.name.to_string(),
                node: None,
                messages: discards.messages,
            };
            counters.losses.record(loss, Instant::now());
        }
    }
}
