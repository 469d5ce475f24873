//! Counts the messages that a queue discards or dead-letters. The leader collects the new counts after
//! each call, and the queue keeps the totals of its discards for its statistics.

use super::Queue;
use crate::types::cause::ChangeCause;
use crate::types::discard::{DiscardCounts, DiscardReason, RemovalCounts};
use warren_model::spans::MessageStep;

/// The counts of a queue that has discarded or dead-lettered a message.
#[derive(Debug, Default)]
pub(super) struct DiscardState {
    /// The discards since the leader opened the queue.
    total: DiscardCounts,
    uncollected: Option<RemovalCounts>,
}

impl DiscardState {
    pub(super) fn reopen(total: DiscardCounts) -> Self {
        Self {
            total,
            uncollected: None,
        }
    }

    /// Returns the totals, which a closed queue keeps.
    pub(super) fn close(&self) -> Option<Box<DiscardCounts>> {
        debug_assert!(self.uncollected.is_none(), "a tick collects the counts");
        (self.total != DiscardCounts::default()).then(|| Box::new(self.total))
    }
}

impl Queue {
    /// Permanently removes a detached message that no client has received. The log records `cause`.
    pub(super) fn discard(&mut self, position: u64, reason: DiscardReason, cause: ChangeCause) {
        self.count_discarded(reason, 1);
        // A purge removes most messages without reading them, so it has no spans at all.
        if reason != DiscardReason::Purged {
            self.end_step(position, MessageStep::Discarded(reason.name()));
        }
        self.remove(position, cause);
    }

    /// Counts messages that the caller drops without [`Queue::discard`].
    pub(crate) fn count_discarded(&mut self, reason: DiscardReason, messages: u64) {
        if messages > 0 {
            let state = self.discards.get_or_insert_default();
            state.total.record(reason, messages);
            self.removal_counts().discarded.record(reason, messages);
        }
    }

    /// Returns the counts that the leader has yet to collect.
    pub(super) fn removal_counts(&mut self) -> &mut RemovalCounts {
        let state = self.discards.get_or_insert_default();
        state.uncollected.get_or_insert_default()
    }

    /// Returns the counts since the last call, if there are any.
    #[inline]
    pub(crate) fn take_removal_counts(&mut self) -> Option<RemovalCounts> {
        self.discards.as_mut()?.uncollected.take()
    }

    /// Returns the number of messages in any state, including those in flight, each once.
    pub(crate) fn stored_messages(&self) -> u64 {
        // A rejected publish is both in flight and dead-lettering.
        let rejected = self.replicated.as_ref().map_or(0, |log| log.rejected.len());
        self.total_messages().saturating_sub(rejected as u64)
    }

    pub(super) fn discarded(&self) -> DiscardCounts {
        let total = self.discards.as_ref().map(|state| state.total);
        total.unwrap_or_default()
    }
}
