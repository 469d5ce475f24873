//! Passes the counts of discarded messages from the queues to the leader's output, and counts the
//! messages that a deletion discards. The history of an exchange holds only copies, so it never counts.

use super::{LeaderOutput, QueueDefinition, QueueLeader, ServedQueue, StepContext};
use crate::replica::index::QueueIndex;
use crate::stream::StreamIndex;
use crate::types::discard::{DiscardReason, RemovalCounts};
use std::collections::BTreeSet;
use warren_model::QueueId;

/// Messages that a queue has discarded although no setting or request called for that.
#[derive(Debug)]
pub struct UnexpectedDiscards {
    /// The queue's definition, which supplies its vhost and name.
    pub definition: QueueDefinition,
    /// [`DiscardReason::Cycle`] or [`DiscardReason::NodeLost`].
    pub reason: DiscardReason,
    /// The number of messages.
    pub messages: u64,
}

/// The deleted queues whose messages have been counted, until the shard has dropped their indexes.
/// A leader can learn of one deletion more than once in that time.
#[derive(Debug, Default)]
pub(super) struct CountedDeletions(BTreeSet<QueueId>);

impl CountedDeletions {
    pub(super) fn forget_dropped(&mut self, step: &StepContext<'_>) {
        self.0.retain(|id| step.state.queue(*id).is_some());
    }
}

impl LeaderOutput {
    /// Adds a queue's new counts.
    pub(super) fn add_removals(&mut self, definition: &QueueDefinition, counts: &RemovalCounts) {
        if definition.is_history {
            return;
        }
        *self.removals.get_or_insert_default() += *counts;
        for reason in [DiscardReason::Cycle, DiscardReason::NodeLost] {
            if let messages @ 1.. = counts.discarded[reason] {
                self.unexpected_discards.push(UnexpectedDiscards {
                    definition: definition.clone(),
                    reason,
                    messages,
                });
            }
        }
    }
}

impl QueueLeader {
    /// Like [`Self::queue_deleted`], for a non-durable queue that was lost with a node.
    pub fn queue_lost(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        self.remove_queue(id, DiscardReason::NodeLost, step);
    }

    /// Counts messages that a stream has dropped.
    pub(super) fn count_discarded(
        &mut self,
        id: QueueId,
        reason: DiscardReason,
        messages: u64,
        step: &mut StepContext<'_>,
    ) {
        self.with_queue(id, step, |served, _| {
            served.queue.count_discarded(reason, messages)
        });
    }

    /// Counts the messages that the deletion of a queue discards.
    pub(super) fn count_deletion(
        &mut self,
        id: QueueId,
        reason: DiscardReason,
        step: &mut StepContext<'_>,
    ) {
        let index = step.state.queue(id);
        if index.is_some() && !self.counted_deletions.0.insert(id) {
            return;
        }
        let counted = self.with_queue(id, step, |served, _| {
            let messages = served.discarded_by_deletion();
            served.queue.count_discarded(reason, messages);
        });
        if let (None, Some(index)) = (counted, index) {
            let counts = step.out.removals.get_or_insert_default();
            counts.discarded.record(reason, stored_messages(index));
        }
    }
}

impl ServedQueue {
    /// Returns the number of all messages, except the dead letters that will still be sent.
    fn discarded_by_deletion(&self) -> u64 {
        match (&self.stream, &self.definition.settings.dead_letters) {
            (Some(stream), _) => stream.messages,
            (None, Some(_)) => self
                .queue
                .stored_messages()
                .saturating_sub(self.queue.dead_lettering()),
            (None, None) => self.queue.stored_messages(),
        }
    }
}

fn stored_messages(index: &QueueIndex) -> u64 {
    index.stream().map_or(index.live(), StreamIndex::messages)
}
