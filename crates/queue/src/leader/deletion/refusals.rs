//! Flags the refused items whose queue was deleted, so that they do not fail a message that another
//! queue has. The publisher's node may apply the deletion only after it has received the outcome.
//!
//! An unreplicated queue already refuses publishes while its deletion is in flight. The batch's
//! outcome waits until that is applied. In a shard, the whole batch waits instead.
//!
//! Cost: one lookup for each queue that refuses. The publishers' windows bound the waiting outcomes.

use crate::leader::{QueueLeader, StepContext};
use crate::protocol::{DELETED_QUEUE_FLAG, PublishBatch, PublishItem};
use std::collections::BTreeMap;
use warren_model::{QueueId, SessionId};

/// The refusals in one batch.
#[derive(Debug)]
pub(in crate::leader) struct BatchRefusals {
    indexes: Vec<u32>,
    /// The refused items of the queues that have not been looked up yet.
    unchecked: BTreeMap<QueueId, Vec<u32>>,
}

/// The outcome of a batch that has not been sent yet.
#[derive(Debug)]
pub(in crate::leader) struct PendingOutcome {
    session: SessionId,
    number: u64,
    refusals: BatchRefusals,
}

impl PendingOutcome {
    /// Returns the outcome of a shard's batch, whose `refused` items are final.
    pub(in crate::leader) fn committed(session: SessionId, number: u64, refused: Vec<u32>) -> Self {
        let refusals = BatchRefusals {
            indexes: refused,
            unchecked: BTreeMap::new(),
        };
        Self {
            session,
            number,
            refusals,
        }
    }

    /// Returns the session and the number of the batch.
    pub(in crate::leader) fn batch(&self) -> (SessionId, u64) {
        (self.session, self.number)
    }
}

impl BatchRefusals {
    pub(in crate::leader) fn new(items: &[PublishItem], indexes: Vec<u32>) -> Self {
        let mut unchecked = BTreeMap::<QueueId, Vec<u32>>::new();
        for &index in &indexes {
            // Higher indexes are those of settlements.
            if let Some(item) = items.get(index as usize) {
                unchecked.entry(item.queue).or_default().push(index);
            }
        }
        Self { indexes, unchecked }
    }

    /// Returns the sorted indexes for the batch's outcome.
    pub(in crate::leader) fn finish(mut self, step: &StepContext<'_>) -> Vec<u32> {
        self.check_until(|_| false, step);
        self.indexes.sort_unstable();
        self.indexes
    }

    /// Flags the items of deleted queues. Stops at the first queue that `is_undecided`, and returns it.
    fn check_until(
        &mut self,
        is_undecided: impl Fn(QueueId) -> bool,
        step: &StepContext<'_>,
    ) -> Option<QueueId> {
        while let Some(entry) = self.unchecked.first_entry() {
            let id = *entry.key();
            if step.now.has_applied_declaration(id) && step.env.definition(id).is_none() {
                self.indexes
                    .extend(entry.get().iter().map(|index| index | DELETED_QUEUE_FLAG));
            } else if is_undecided(id) {
                return Some(id);
            }
            entry.remove();
        }
        None
    }
}

impl QueueLeader {
    /// Sends the outcome of a batch for unreplicated queues, once no deletion can change it.
    pub(in crate::leader) fn complete_batch(
        &mut self,
        batch: &PublishBatch,
        refused: Vec<u32>,
        step: &mut StepContext<'_>,
    ) {
        let outcome = PendingOutcome {
            session: batch.session,
            number: batch.number,
            refusals: BatchRefusals::new(&batch.items, refused),
        };
        let queue = self.pacing_queue((&batch.items, &batch.block), step);
        let Some(outcome) = self.pace(queue, outcome, step) else {
            return;
        };
        let outcome = match &mut self.paging {
            Some(paging) => paging.hold(&batch.items, outcome, step.now.monotonic),
            None => Some(outcome),
        };
        if let Some(outcome) = outcome {
            self.send_or_hold(outcome, step);
        }
    }

    /// Continues with the outcomes that wait for a queue, after its deletion was applied or refused.
    pub(super) fn resume_outcomes(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        for outcome in self.pending_outcomes.remove(&id).unwrap_or_default() {
            self.send_or_hold(outcome, step);
        }
    }

    pub(in crate::leader) fn send_or_hold(
        &mut self,
        mut outcome: PendingOutcome,
        step: &mut StepContext<'_>,
    ) {
        let is_deleting = |id| {
            self.queues
                .get(&id)
                .is_some_and(|served| served.deletions > 0)
        };
        if let Some(id) = outcome.refusals.check_until(is_deleting, step) {
            self.pending_outcomes.entry(id).or_default().push(outcome);
        } else {
            let refused = outcome.refusals.finish(step);
            self.send_outcome(outcome.session, outcome.number, refused, step);
        }
    }
}
