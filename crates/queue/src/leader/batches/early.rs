//! Passes the messages of an [unawaited](crate::protocol::UnawaitedBatch) batch to their queues on
//! admission. The leader to which the batch was first sent may deliver them before their commit, and
//! any other leader flags them as redelivered.
//!
//! No client waits for the entry of a batch that was delivered completely, so later batches may share it.
//! That delay also bounds how many messages a failover repeats.

use crate::format::entry::SHARED_BYTES_MIN;
use crate::leader::{QueueLeader, StepContext};
use crate::protocol::PublishItem;
use crate::queue::Record;
use bytes::Bytes;
use warren_model::mutant;

/// An entry of this size waits for no further batch.
const SHARED_ENTRY_BYTES: usize = 64 << 10;

impl QueueLeader {
    /// Handles the items that a batch has just added to the pending entry, which are grouped by queue.
    /// Returns whether the entry may wait.
    pub(super) fn handle_unawaited(
        &mut self,
        (logged, block): (&[PublishItem], &Bytes),
        first_term: u64,
        step: &mut StepContext<'_>,
    ) -> bool {
        let runs = logged.chunk_by(|a, b| a.queue == b.queue);
        if first_term != self.term() {
            runs.for_each(|run| self.flag_resent((run, block), first_term, step));
            return false;
        }
        let (mut are_delivered, mut kept) = (!logged.is_empty(), None);
        for run in runs {
            let (id, arrived_ms) = (run[0].queue, step.now.wall_ms);
            if !self
                .queues
                .get(&id)
                .is_some_and(|served| served.queue.may_deliver_early())
            {
                are_delivered = false;
                continue;
            }
            let block = &*kept.get_or_insert_with(|| unpinned(block));
            let records = run.iter().map(|&PublishItem { offset, len, .. }| Record {
                block,
                offset,
                len,
                arrived_ms,
            });
            let offered = self.with_queue(id, step, |served, context| {
                served.queue.offer_early(records, context)
            });
            are_delivered &= offered == Some(true);
        }
        let term = self.term.as_mut();
        are_delivered && term.is_some_and(|term| term.proposals.lazily().len() < SHARED_ENTRY_BYTES)
    }

    /// Flags one queue's items, if the leader of `first_term` may have delivered them.
    fn flag_resent(
        &mut self,
        (run, block): (&[PublishItem], &Bytes),
        first_term: u64,
        step: &mut StepContext<'_>,
    ) {
        let id = run[0].queue;
        if let Some(term) = &self.term
            && term.may_have_lost_deliveries(id, first_term)
            && !mutant!(ResendUnflagged)
        {
            let records = run
                .iter()
                .map(|item| &block[item.offset as usize..][..item.len as usize]);
            self.with_queue(id, step, |served, _| served.queue.flag_resent(records));
        }
    }
}

/// Copies a small block, because its deliveries would otherwise pin a much larger receive buffer.
fn unpinned(block: &Bytes) -> Bytes {
    match block.len() < SHARED_BYTES_MIN {
        true => Bytes::copy_from_slice(block),
        false => block.clone(),
    }
}
