//! Lists and cancels delayed messages for an operator.
//!
//! The end of a delay is not logged, so a new leader starts with overdue messages in its delayed set.
//! They may have been ready before, and are therefore neither listed nor cancelled.

use crate::protocol::BrowseCursor;
use crate::queue::{Queue, QueueEnv};

impl Queue {
    /// Returns the delayed messages that follow the cursor `after` and precede the position
    /// `before`, in the order in which they become due.
    pub(super) fn delayed_after(
        &self,
        after: Option<BrowseCursor>,
        before: u64,
        now_ms: u64,
    ) -> impl Iterator<Item = BrowseCursor> {
        let from = after.map_or((0, 0), |at| (at.due_ms, at.position.saturating_add(1)));
        let waiting = self.delayed.range(from.max((now_ms + 1, 0))..);
        waiting
            .filter(move |(_, position)| *position < before)
            .map(|&(due_ms, position)| BrowseCursor {
                rank: 0,
                due_ms,
                position,
            })
    }

    /// Detaches a message whose delay has not ended, and frees its deduplication key so that it can
    /// be scheduled again. Returns false for any other message.
    pub(super) fn take_if_delayed(&mut self, position: u64, context: &mut impl QueueEnv) -> bool {
        let key = self.delay_key(position);
        let Some(key) = key.filter(|(due_ms, _)| *due_ms > context.now_ms()) else {
            return false;
        };
        let found = self.estimate(position, context);
        self.remove_delayed(key, found.map_or(0, |(info, _)| info.metadata.body_bytes));
        self.release_key(position);
        true
    }

    /// Returns a message's entry in the set of delayed messages, if it is delayed.
    pub(in crate::queue) fn delay_key(&self, position: u64) -> Option<(u64, u64)> {
        let key = (self.states.get(position)?.at, position);
        self.delayed.contains(&key).then_some(key)
    }
}
