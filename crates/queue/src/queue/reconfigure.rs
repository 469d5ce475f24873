//! Adapts a queue's messages and consumers to the settings that only an update of its arguments
//! changes. The queue ends up as a new leader would restore it, so a failover changes nothing.
//!
//! Cost: a change of priorities takes one step for each run of ready messages with equal priority, as
//! opening the queue does, and reads nothing from disk.

use super::{Queue, QueueEnv};
use std::ops::Range;
use warren_model::QueueSettings;
use warren_model::metadata::RecordMetadata;

impl Queue {
    /// Completes a call of [`Self::set_settings`] that has replaced `before`.
    pub(crate) fn reconfigure(&mut self, before: &QueueSettings, context: &mut impl QueueEnv) {
        if before.priority_scale() != self.settings.priority_scale() {
            self.rescale_horizon(before.priority_scale());
            self.rerank_ready(context);
        }
        if before.single_active_consumer != self.settings.single_active_consumer
            || before.quorum != self.settings.quorum
        {
            self.consumers.reconfigure(before, &self.settings, context);
            self.dispatch(context);
        }
    }

    fn rerank_ready(&mut self, context: &impl QueueEnv) {
        let before = std::mem::take(&mut self.ready);
        self.ready.bytes = before.bytes;
        for queue in before.ranks {
            for &(due_ms, position) in queue.due() {
                let (rank, _) = self.priority_run(position..position + 1, context);
                self.ready.insert_due(rank, due_ms, position, 0);
            }
            for mut run in queue.undelayed_runs() {
                while !run.is_empty() {
                    let (rank, end) = self.priority_run(run.clone(), context);
                    self.ready.insert(rank, run.start..end, 0);
                    run.start = end;
                }
            }
        }
        self.has_priorities = false;
        if self.ready.ranks.iter().any(|queue| queue.rank != 0) {
            self.enable_priorities();
        }
    }

    /// Returns the priority of a prefix of `positions`, and the end of that prefix.
    fn priority_run(&mut self, positions: Range<u64>, context: &impl QueueEnv) -> (i16, u64) {
        let (property, end) = if self.replicated.is_some() {
            context.priority_run(positions)
        } else {
            let record = self.records.get(positions.start);
            let property = record.and_then(|record| RecordMetadata::of(record.bytes()).priority);
            (property, positions.start + 1)
        };
        (self.settings.priority(property), end)
    }
}
