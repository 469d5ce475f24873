//! Compares a leader's queues with the routing table, after an election and whenever any queue may
//! have changed.
//!
//! A *pass* first visits the queues that the leader knows, and then looks in the table for unused
//! ones that expire. It takes one slice per iteration. Requests do not wait for it: a leader opens a
//! queue, and updates its settings, before any use.

use super::{QueueGroup, Worker};
use warren_model::QueueId;

/// Maximum queues that one slice refreshes.
const QUEUES_PER_SLICE: usize = 256;
/// Maximum queues of the table that one slice examines. Most belong to other leaders.
const TABLE_ROWS_PER_SLICE: usize = 4096;

/// The progress of one leader's reconciliation.
#[derive(Default)]
pub(super) struct Reconciliation {
    /// Where the running pass continues.
    cursor: Option<Cursor>,
    /// Whether another pass must follow. Starting over instead could starve the last queues.
    is_repeated: bool,
    /// Whether a new leader has yet to open some queues, so that its totals are incomplete.
    pub(super) is_taking_over: bool,
}

enum Cursor {
    /// At this queue among those that the leader knows.
    Known(QueueId),
    /// After this queue of the table.
    Table { vhost: String, after: String },
}

impl Worker {
    /// Starts to open the queues of a shard that this node has just won.
    pub(super) fn take_over(&mut self, group: QueueGroup) {
        if let Some(active) = self.leaders.get_mut(&group) {
            active.reconciliation.is_taking_over = true;
        }
        self.report_takeovers();
        self.reconcile(group);
        self.with_leader(group, |leader, context| {
            leader.open_queues_with_dead_letters(context)
        });
    }

    /// Starts a pass. For a leader with few queues, it is complete when this returns.
    pub(super) fn reconcile(&mut self, group: QueueGroup) {
        let Some(active) = self.leaders.get_mut(&group) else {
            return;
        };
        active.leader.invalidate_settings();
        let state = &mut active.reconciliation;
        state.is_repeated = state.cursor.is_some();
        state.cursor.get_or_insert(Cursor::Known(QueueId(0)));
        self.reconcile_slice(group);
    }

    /// Continues one running pass, preferably a takeover. Returns whether any is left.
    pub(super) fn continue_reconciling(&mut self) -> bool {
        let next = |worker: &Self| {
            let states = worker
                .leaders
                .iter()
                .map(|(group, a)| (*group, &a.reconciliation));
            let running = states.filter(|(_, state)| state.cursor.is_some());
            Some(running.min_by_key(|(_, state)| !state.is_taking_over)?.0)
        };
        let Some(group) = next(self) else {
            return false;
        };
        self.reconcile_slice(group);
        next(self).is_some()
    }

    /// Records, for the thread monitor, whether this thread is opening queues.
    pub(super) fn report_takeovers(&self) {
        let mut leaders = self.leaders.values();
        let is_opening = leaders.any(|active| active.reconciliation.is_taking_over);
        self.handles
            .cluster
            .local
            .set_opening_queues(self.index.into(), is_opening);
    }

    fn reconcile_slice(&mut self, group: QueueGroup) {
        let active = self.leaders.get_mut(&group);
        let mut cursor = active.and_then(|active| active.reconciliation.cursor.take());
        if let Some(Cursor::Known(first)) = cursor {
            cursor = Some(self.refresh_known_queues(group, first));
        }
        if let Some(Cursor::Table { vhost, after }) = &cursor {
            cursor = self.refresh_unused_queues(group, vhost, after);
        }
        let Some(active) = self.leaders.get_mut(&group) else {
            return;
        };
        let state = &mut active.reconciliation;
        state.is_taking_over &= matches!(cursor, Some(Cursor::Known(_)));
        state.cursor = cursor.or_else(|| {
            std::mem::take(&mut state.is_repeated).then_some(Cursor::Known(QueueId(0)))
        });
        self.report_takeovers();
    }

    /// Refreshes or deletes one slice of the queues that the leader knows.
    fn refresh_known_queues(&mut self, group: QueueGroup, first: QueueId) -> Cursor {
        let (handles, worker) = (self.handles.clone(), self.index);
        let (metadata, location) = (handles.cluster.metadata(), group.location(&handles));
        let mut next = None;
        self.with_leader(group, |leader, context| {
            let mut ids = leader.known_queues(first, QUEUES_PER_SLICE + 1, context);
            next = ids.get(QUEUES_PER_SLICE).copied();
            ids.truncate(QUEUES_PER_SLICE);
            let table = metadata.table().read();
            let (present, missing): (Vec<_>, Vec<_>) = ids.into_iter().partition(|id| {
                table
                    .queue_by_id(*id)
                    .is_some_and(|queue| queue.place == location)
                    && handles.workers.index_at(*id, location) == worker
            });
            let index = table.index();
            // A snapshot does not record why a queue is gone, but no client could reach this node.
            let is_up = table.node(handles.cluster.id()).is_some_and(|node| node.up);
            let are_lost = group == QueueGroup::Memory && !is_up;
            drop(table);
            // A wrong table must not cost all replicas a queue's messages. The worker reconciles
            // again once the table is confirmed.
            let may_delete = metadata.is_table_confirmed();
            for id in missing {
                if may_delete && id.created_at() <= index {
                    match are_lost {
                        true => leader.queue_lost(id, context),
                        false => leader.queue_deleted(id, context),
                    }
                }
            }
            for id in present {
                leader.refresh_queue(id, context);
            }
        });
        let table_start = || Cursor::Table {
            vhost: String::new(),
            after: String::new(),
        };
        next.map_or_else(table_start, Cursor::Known)
    }

    /// Refreshes the queues in one slice of the table that the leader does not serve.
    fn refresh_unused_queues(
        &mut self,
        group: QueueGroup,
        first_vhost: &str,
        after: &str,
    ) -> Option<Cursor> {
        let (handles, worker) = (self.handles.clone(), self.index);
        let (location, mut next) = (group.location(&handles), None);
        self.with_leader(group, |leader, context| {
            let mut unused = Vec::new();
            {
                let table = handles.cluster.metadata().table().read();
                let vhosts = table.vhosts().skip_while(|vhost| *vhost < first_vhost);
                let queues = vhosts.flat_map(|vhost| {
                    table.queues_after(vhost, if vhost == first_vhost { after } else { "" })
                });
                for (row, queue) in (1..).zip(queues) {
                    if queue.place == location
                        && handles.workers.index_at(queue.id, location) == worker
                        && !leader.serves(queue.id)
                    {
                        unused.push(queue.id);
                    }
                    if row == TABLE_ROWS_PER_SLICE || unused.len() == QUEUES_PER_SLICE {
                        next = Some(Cursor::Table {
                            vhost: queue.vhost.to_owned(),
                            after: queue.name.to_owned(),
                        });
                        break;
                    }
                }
            }
            for id in unused {
                leader.refresh_queue(id, context);
            }
        });
        next
    }
}
