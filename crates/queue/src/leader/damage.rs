//! The leader's part in the repair of stored messages: it resumes the queues that a repair has
//! unblocked, and removes the messages that no replica can supply.
//!
//! The queue worker establishes that a message is lost. The removal is an ordinary log operation,
//! so all replicas apply it alike. In a stream it leaves a gap, which readers skip.

use super::context::QueueContext;
use super::{QueueLeader, StepContext};
use crate::queue::{HeldMessages, QueueChange};
use crate::types::cause::ChangeCause;
use crate::types::discard::DiscardReason;
use bytes::Bytes;
use std::collections::BTreeSet;
use warren_model::QueueId;

impl QueueLeader {
    /// Retries the reads that have failed, because their messages may have been repaired.
    pub fn retry_failed_reads(&mut self, step: &mut StepContext<'_>) {
        for id in self.open_queues() {
            if self
                .queues
                .get_mut(&id)
                .is_some_and(|served| served.queue.forget_unreadable())
            {
                self.with_queue(id, step, |_, _| ());
            }
        }
    }

    /// Returns a message's record and arrival time, if its queue has them in memory.
    pub fn cached_record(&mut self, queue: QueueId, position: u64) -> Option<(Bytes, u64)> {
        self.open_or_deleted_queue(queue)?
            .queue
            .cached_record(position)
    }

    /// Returns those of a queue's `positions` that [`Self::quarantine`] would remove now.
    pub fn removable_among(
        &mut self,
        queue: QueueId,
        positions: &BTreeSet<u64>,
        held: HeldMessages,
        step: &mut StepContext<'_>,
    ) -> BTreeSet<u64> {
        // Until consumers have reattached, a message that counts as ready may be unacked.
        let may_remove = self.can_deliver();
        let index = step.state.queue(queue);
        let is_deleted = self.deleted_queues.contains_key(&queue);
        let Some(index) = index.filter(|_| may_remove && (is_deleted || self.open(queue, step)))
        else {
            return BTreeSet::new();
        };
        let live = positions.iter().filter(|at| index.find(**at).is_some());
        let live = live.copied().collect();
        match self.open_or_deleted_queue(queue) {
            Some(served) if index.stream().is_none() => served.queue.blocked_among(&live, held),
            Some(_) | None => live,
        }
    }

    /// Proposes the removal of a queue's lost messages, and returns those that it removes.
    pub fn quarantine(
        &mut self,
        queue: QueueId,
        positions: &BTreeSet<u64>,
        held: HeldMessages,
        step: &mut StepContext<'_>,
    ) -> BTreeSet<u64> {
        let removable = self.removable_among(queue, positions, held, step);
        let term = self.term();
        if let Some(deleted) = self.deleted_queues.get_mut(&queue) {
            let context = &mut QueueContext::new(queue, term, step);
            let removed = deleted.served.queue.quarantine(&removable, held, context);
            self.flush_dead_letters(queue, step);
            return removed;
        }
        if step.state.stream(queue).is_none() {
            let removed = self.with_queue(queue, step, |served, context| {
                served.queue.quarantine(&removable, held, context)
            });
            return removed.unwrap_or_default();
        }
        if let Some(term) = &mut self.term {
            for &position in &removable {
                let change = QueueChange::Removed(position..position + 1, ChangeCause::Damaged);
                term.proposals.add_change(queue, change);
            }
        }
        self.count_discarded(queue, DiscardReason::Damaged, removable.len() as u64, step);
        removable
    }
}
