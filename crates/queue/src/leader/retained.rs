//! Enqueues a peer's batch for unreplicated queues once, however often it is sent.
//!
//! Cost: one record for each batch that was in flight when its sender sent the latest one. The records
//! outlive the sender's incarnation, because it resends before it learns that it was marked down.

use super::{QueueLeader, StepContext};
use crate::protocol::RetainedBatch;
use std::collections::BTreeMap;
use warren_model::NodeId;

/// The outcomes that peers may not have received, by sender and worker slot.
#[derive(Debug, Default)]
pub(super) struct RetainedOutcomes(BTreeMap<(NodeId, u8), SenderOutcomes>);

#[derive(Debug, Default)]
struct SenderOutcomes {
    process: u64,
    /// The refused items, by batch number. The highest number alone would not identify duplicates,
    /// because a batch that waits for the routing table is overtaken by those of other sessions.
    refused: BTreeMap<u64, Vec<u32>>,
}

impl RetainedOutcomes {
    /// Returns the outcomes that the sender of a batch may still ask for.
    fn of_sender(&mut self, retained: &RetainedBatch) -> &mut BTreeMap<u64, Vec<u32>> {
        let sender = self
            .0
            .entry((retained.batch.session.node, retained.slot))
            .or_default();
        if std::mem::replace(&mut sender.process, retained.process) != retained.process {
            sender.refused.clear();
        }
        let completed = sender
            .refused
            .extract_if(..retained.completed_below, |_, _| true);
        completed.for_each(drop);
        &mut sender.refused
    }
}

impl QueueLeader {
    /// Like [`Self::publish`], but only repeats the outcome of a batch that has arrived before.
    pub fn publish_once(&mut self, retained: &RetainedBatch, step: &mut StepContext<'_>) {
        let RetainedBatch { number, batch, .. } = retained;
        let known = self.retained_outcomes.of_sender(retained).remove(number);
        let refused = known.unwrap_or_else(|| self.enqueue(batch, step));
        self.retained_outcomes
            .of_sender(retained)
            .insert(*number, refused.clone());
        self.complete_batch(batch, refused, step);
    }
}
