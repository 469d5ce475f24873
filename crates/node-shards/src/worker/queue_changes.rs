//! Passes the changes of queues in the routing table on to the leaders, one slice per iteration. One
//! entry can change a hundred thousand queues, and the other queues of the worker must not wait for that.

use super::Worker;
use std::collections::VecDeque;
use std::sync::Arc;
use warren_model::QueueId;

/// Maximum queues of one slice.
const QUEUES_PER_SLICE: usize = 256;
/// Maximum queues whose settings are marked as outdated one by one, which cannot be sliced.
const MARKED_QUEUES_MAX: usize = 32 * QUEUES_PER_SLICE;

/// An entry's effect on a list of queues.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueueChange {
    Created,
    /// The settings of the queues may have changed.
    Reconfigured,
    Deleted,
    /// The queues were deleted because their node was lost.
    Lost,
}

/// The queues whose changes the leaders have yet to see, oldest first. Each list has the number of its
/// queues that are done.
#[derive(Default)]
pub(super) struct QueueChanges(VecDeque<(QueueChange, Arc<[QueueId]>, usize)>);

impl Worker {
    /// Handles a change. One of a few queues is complete when this returns.
    pub(super) fn queues_changed(&mut self, change: QueueChange, ids: Arc<[QueueId]>) {
        if ids.len() <= QUEUES_PER_SLICE {
            // This may overtake a large creation, which then skips the deleted queues.
            self.apply_queue_change(change, &ids);
        } else {
            if change == QueueChange::Reconfigured {
                self.invalidate_settings(&ids);
            }
            self.queue_changes.0.push_back((change, ids, 0));
        }
    }

    /// Makes the queues look up their settings if they are used before their slice.
    fn invalidate_settings(&mut self, ids: &[QueueId]) {
        for active in self.leaders.values_mut() {
            match ids.len() <= MARKED_QUEUES_MAX {
                true => active.leader.invalidate_settings_of(ids),
                false => active.leader.invalidate_settings(),
            }
        }
    }

    /// Handles one slice. Returns whether any is left.
    pub(super) fn continue_queue_changes(&mut self) -> bool {
        if let Some((change, ids, start)) = self.queue_changes.0.pop_front() {
            let end = ids.len().min(start + QUEUES_PER_SLICE);
            self.apply_queue_change(change, &ids[start..end]);
            if end < ids.len() {
                self.queue_changes.0.push_front((change, ids, end));
            }
        }
        !self.queue_changes.0.is_empty()
    }

    fn apply_queue_change(&mut self, change: QueueChange, ids: &[QueueId]) {
        match change {
            QueueChange::Created | QueueChange::Reconfigured => {
                for &id in ids {
                    if let Ok(group) = self.group_of(id) {
                        self.with_leader(group, |leader, context| {
                            leader.refresh_queue(id, context)
                        });
                    }
                }
            }
            QueueChange::Deleted => self.with_each_leader(|leader, context| {
                ids.iter().for_each(|id| leader.queue_deleted(*id, context));
            }),
            QueueChange::Lost => self.with_each_leader(|leader, context| {
                ids.iter().for_each(|id| leader.queue_lost(*id, context));
            }),
        }
    }
}
