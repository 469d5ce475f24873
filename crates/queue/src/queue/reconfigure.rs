//! Adapts a queue's messages and consumers to the settings that only an update of its arguments
//! changes. The queue ends up as a new leader would restore it, so a failover changes nothing.
//!
//! Cost: a change of priorities takes up to two units of the work budget for each run of ready messages
//! with equal priority, and reads nothing from disk. Until it ends, the queue delivers and drops nothing.

use super::{Queue, QueueEnv};
use crate::protocol::BrowseCursor;
use std::ops::Range;
use warren_model::QueueSettings;
use warren_model::metadata::RecordMetadata;
use warren_model::queue_settings::PriorityScale;

/// The progress of moving the ready messages to their new ranks.
#[derive(Debug)]
pub(super) struct Rerank {
    /// The last message that was visited, in its old rank.
    cursor: Option<BrowseCursor>,
    /// Messages from this position on have arrived with the new priorities.
    end: u64,
}

impl Queue {
    /// Completes a call of [`Self::set_settings`] that has replaced `before`.
    pub(crate) fn reconfigure(&mut self, before: &QueueSettings, context: &mut impl QueueEnv) {
        if before.priority_scale() != self.settings.priority_scale() {
            self.rescale_horizon(before.priority_scale());
            self.rerank = Some(Box::new(Rerank {
                cursor: None,
                end: self.next,
            }));
            self.advance_rerank(context);
        }
        if before.single_active_consumer != self.settings.single_active_consumer
            || before.quorum != self.settings.quorum
        {
            self.consumers.reconfigure(before, &self.settings, context);
            self.dispatch(context);
        }
    }

    pub(super) fn is_reranking(&self) -> bool {
        self.rerank.is_some()
    }

    /// Moves ready messages to their new ranks, until all are there or the work budget is used up.
    pub(super) fn advance_rerank(&mut self, context: &impl QueueEnv) {
        let Some(mut rerank) = self.rerank.take() else {
            return;
        };
        let scale = self.settings.priority_scale();
        while let Some((found, run_end)) = self.ready.run_after(rerank.cursor, rerank.end) {
            if !self.spend_budget() {
                (self.rerank, self.is_behind) = (Some(rerank), true);
                return;
            }
            let (rank, end) = self.priority_run(scale, found.position..run_end, context);
            if rank != found.rank {
                self.ready.rerank_run(rank, found, end);
            }
            rerank.cursor = Some(BrowseCursor {
                position: end - 1,
                ..found
            });
        }
        self.has_priorities = false;
        if self
            .ready
            .ranks
            .iter()
            .any(|queue| queue.rank != 0 && queue.len() > 0)
        {
            self.enable_priorities();
        }
    }

    /// Returns the priority of a prefix of `positions`, and the end of that prefix.
    pub(super) fn priority_run(
        &mut self,
        scale: PriorityScale,
        positions: Range<u64>,
        context: &impl QueueEnv,
    ) -> (i16, u64) {
        let (property, end) = if let Some(info) = self.lookup_early(positions.start) {
            (info.metadata.priority, positions.start + 1)
        } else if self.replicated.is_some() {
            context.priority_run(positions)
        } else if let Some(paged) = self
            .pages
            .as_ref()
            .and_then(|pages| pages.priority_run(&positions))
        {
            paged
        } else {
            let record = self.records.get(positions.start);
            let property = record.and_then(|record| RecordMetadata::of(record.bytes()).priority);
            (property, positions.start + 1)
        };
        (scale.priority(property), end)
    }
}
