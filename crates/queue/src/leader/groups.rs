//! Tells queues with message groups when their changes have been applied, so that they can deliver
//! the next message of each group. Entries are numbered from 1 within a term.

use super::term::ShardTerm;
use super::{QueueLeader, StepContext};
use crate::queue::Queue;
use std::collections::VecDeque;
use warren_model::QueueId;

#[derive(Debug, Default)]
pub(super) struct GroupReleases {
    /// The number of the last applied entry.
    applied: u64,
    /// Each entry that groups wait for, with their queue, in order.
    waiting: VecDeque<(u64, QueueId)>,
}

impl ShardTerm {
    /// Registers the entry that a queue's groups wait for. Call it after adding the queue's changes.
    #[inline(never)]
    pub(super) fn track_groups(&mut self, id: QueueId, queue: &mut Queue) {
        let last = self.proposals.last_entry();
        if queue.seal_groups(last) {
            if last <= self.group_releases.applied {
                queue.release_groups(last);
            } else {
                self.group_releases.waiting.push_back((last, id));
            }
        }
        if queue.entry_awaited_by_groups() == Some(last) {
            self.proposals.hurry();
        }
    }
}

impl QueueLeader {
    /// Releases the groups that waited for the oldest entry in flight, which has just been applied.
    pub(super) fn release_groups(&mut self, step: &mut StepContext<'_>) {
        let Some(term) = &mut self.term else { return };
        term.group_releases.applied += 1;
        let applied = term.group_releases.applied;
        while let Some(term) = &mut self.term
            && let Some((_, id)) = term
                .group_releases
                .waiting
                .pop_front_if(|(entry, _)| *entry <= applied)
        {
            // A closed queue has no group state.
            if self.queues.contains_key(&id) {
                self.with_queue(id, step, |served, _| served.queue.release_groups(applied));
            }
        }
    }
}
