//! Finds the local worker for a session's message.
//!
//! Sessions address one of four slots, while a node has one worker per thread. A slot's
//! non-replicated queues all belong to one worker, but its shards may be spread over several. Most
//! messages name their shard or queue, and go to one worker. The others go to all workers of the
//! slot, which keeps them in order with the session's other messages.

use super::{Worker, WorkerInboxes, WorkerMessage};
use parking_lot::Mutex;
use std::sync::Arc;
use warren_model::command::QueueLocation;
use warren_model::{QueueId, SessionId, ShardId};
use warren_node_core::cluster::Cluster;
use warren_node_core::cluster::directory::assignment::{SLOT_COUNT, slot_of_queue};
use warren_node_core::cluster::messaging::{LocalWorkers, Unreachable};
use warren_node_core::cluster::wire::{QueueRequest, QueueRequestKind, ToQueueLeader};
use warren_transport::ShardThreads;

/// A message that several workers receive, and that must get only one response.
pub struct SharedMessage {
    pub(super) session: SessionId,
    kind: SharedKind,
}

enum SharedKind {
    /// A fence with this request id. The last worker to pass it responds.
    Fence(u64),
    /// A message for a queue that was not found in the routing table. The worker that serves the
    /// queue takes it. If there is none, the last worker refuses it.
    ForQueue(QueueId, Mutex<Option<ToQueueLeader>>),
}

impl SharedMessage {
    pub(super) fn queue(&self) -> Option<QueueId> {
        match self.kind {
            SharedKind::Fence(_) => None,
            SharedKind::ForQueue(queue, _) => Some(queue),
        }
    }
}

impl WorkerInboxes {
    /// Returns the index of a shard's worker, which runs on the shard's thread.
    pub fn index_of_shard(&self, shard: ShardId) -> u8 {
        ShardThreads::index_of(shard, self.count().into()) as u8
    }

    /// Returns the index of the worker that serves a queue if this node is its leader.
    pub fn index_at(&self, queue: QueueId, location: QueueLocation) -> u8 {
        match location {
            QueueLocation::Shard(shard) => self.index_of_shard(shard),
            QueueLocation::Node(..) => slot_of_queue(queue) % self.count(),
        }
    }

    /// Returns the indexes of all workers that can serve a queue of `slot`. They are congruent to it
    /// modulo the greatest common divisor of the two counts.
    fn indexes_of_slot(&self, slot: u8) -> impl ExactSizeIterator<Item = u8> + use<> {
        let count = self.count();
        let divides_both = |n: &u8| count.is_multiple_of(*n) && SLOT_COUNT.is_multiple_of(*n);
        let step = (1..=SLOT_COUNT).rfind(divides_both).unwrap_or(1);
        (slot % step..count).step_by(step.into())
    }

    fn share(&self, slot: u8, session: SessionId, kind: SharedKind) -> Result<(), Unreachable> {
        let indexes = self.indexes_of_slot(slot);
        // Keep no reference here, so that a worker holds the last one.
        let copies = std::iter::repeat_n(Arc::new(SharedMessage { session, kind }), indexes.len());
        indexes
            .zip(copies)
            .try_for_each(|(index, copy)| self.send(index, WorkerMessage::Shared(copy)))
    }
}

impl LocalWorkers for WorkerInboxes {
    fn send_from_session(
        &self,
        cluster: &Cluster,
        slot: u8,
        message: ToQueueLeader,
    ) -> Result<(), Unreachable> {
        let send = |index, message| self.send(index, WorkerMessage::Session(message));
        if self.indexes_of_slot(slot).len() == 1 {
            return send(slot % self.count(), message);
        }
        let session = message.session();
        let queue = match &message {
            ToQueueLeader::Publish(_) | ToQueueLeader::Retained(_) | ToQueueLeader::Settle(_) => {
                return send(slot % self.count(), message);
            }
            ToQueueLeader::Shard(batch) => return send(self.index_of_shard(batch.shard), message),
            ToQueueLeader::Unawaited(unawaited) => {
                return send(self.index_of_shard(unawaited.batch.shard), message);
            }
            ToQueueLeader::SessionGone(_) => {
                let notify = |index| send(index, ToQueueLeader::SessionGone(session));
                return self.indexes_of_slot(slot).try_for_each(notify);
            }
            ToQueueLeader::Request(QueueRequest {
                id,
                kind: QueueRequestKind::Fence,
                ..
            }) => return self.share(slot, session, SharedKind::Fence(*id)),
            ToQueueLeader::Request(request) => request.queue,
            ToQueueLeader::Consumer(control) => control.queue,
        };
        // The caller may hold the table's lock already, so this must not wait for it.
        let table = cluster.metadata().table().try_read();
        match table.and_then(|table| Some(table.queue_by_id(queue)?.place)) {
            Some(location) => send(self.index_at(queue, location), message),
            None => {
                let kind = SharedKind::ForQueue(queue, Mutex::new(Some(message)));
                self.share(slot, session, kind)
            }
        }
    }
}

impl Worker {
    pub(super) fn handle_shared(&mut self, shared: Arc<SharedMessage>) {
        let message = match &shared.kind {
            &SharedKind::Fence(id) => {
                return self.fence(shared.session, id, || Arc::into_inner(shared).is_some());
            }
            SharedKind::ForQueue(queue, message) if self.group_of(*queue).is_ok() => {
                message.lock().take()
            }
            SharedKind::ForQueue(..) => match Arc::into_inner(shared).map(|last| last.kind) {
                Some(SharedKind::ForQueue(_, message)) => message.into_inner(),
                Some(SharedKind::Fence(_)) | None => None,
            },
        };
        if let Some(message) = message {
            self.handle_session_message(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use warren_node_core::cluster::directory::assignment::slot_of_shard;

    #[test]
    fn workers_of_a_slot_are_exactly_those_of_its_shards() {
        for count in 1..=ShardThreads::MAX {
            let (workers, _) = WorkerInboxes::new(count);
            for slot in 0..SLOT_COUNT {
                let shards = (0..1024).map(ShardId).filter(|s| slot_of_shard(*s) == slot);
                let used: BTreeSet<u8> = shards.map(|s| workers.index_of_shard(s)).collect();
                assert_eq!(
                    used,
                    workers.indexes_of_slot(slot).collect(),
                    "{count} workers"
                );
                assert!(used.contains(&(slot % workers.count())));
            }
        }
    }
}
