//! Holds back a shard's dead letters while its leader may be unable to log their removal.
//!
//! The next leader resends every dead letter whose removal is not in the log. A forwarder therefore
//! begins no dead letter during a transfer of its shard, while its node is stopping, or while the
//! shard's majority is missing or about to stop. A *drain* waits until the dead letters that it has
//! begun are finished, and their removals are committed.
//!
//! The ordered publishes of stores are held and drained alike. In-memory queues are never held: they have
//! no next leader.

use crate::worker::{QueueGroup, ShardMessage, Worker, WorkerHandles};
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::oneshot;
use warren_model::{ShardId, mutant};
use warren_node_core::tasks;
use warren_queue::leader::QueueLeader;

/// Decides whether one leader's dead letters are held. The worker shares it with the forwarder.
#[derive(Clone, Default)]
pub(in crate::worker) struct DeadLetterHold {
    is_transferring: Arc<AtomicBool>,
}

impl DeadLetterHold {
    pub(in crate::worker) fn applies(&self, handles: &WorkerHandles, source: QueueGroup) -> bool {
        if mutant!(DeadLettersNotHeld) {
            return false;
        }
        let keeps_majority = |shard| {
            let status = handles.shards.status(shard);
            let mut voter_sets = status.iter().flat_map(|status| &status.voter_sets);
            voter_sets.all(|voters| handles.cluster.majority_stays(voters))
        };
        source.shard().is_some_and(|shard| {
            self.is_transferring.load(Ordering::Acquire)
                || handles.cluster.local.is_stopping()
                || !keeps_majority(shard)
        })
    }
}

impl Worker {
    /// Sets whether the shard's leader of `term` is about to be replaced.
    pub(in crate::worker) fn set_transferring(&self, shard: ShardId, term: u64, value: bool) {
        let active = self.leaders.get(&QueueGroup::Shard(shard));
        if let Some(active) = active.filter(|active| active.leader.term() == term) {
            active.hold.is_transferring.store(value, Ordering::Release);
        }
    }

    /// Starts a drain. If there is nothing to wait for, `done` is dropped.
    pub(in crate::worker) fn drain_dead_letters(&self, shard: ShardId, done: oneshot::Sender<()>) {
        let Some(active) = self.leaders.get(&QueueGroup::Shard(shard)) else {
            return;
        };
        let (routers, forwarder) = (active.routers.drain(), active.forwarder.clone());
        if routers.is_empty() && forwarder.is_none() {
            return;
        }
        let handles = self.handles.clone();
        tasks::spawn(async move {
            join_all(routers).await;
            match forwarder {
                Some(forwarder) => forwarder.drain(done),
                None => {
                    (handles.workers).send_to_shard(shard, ShardMessage::DeadLettersDrained(done))
                }
            }
        });
    }

    /// Completes a drain, once the removals of the dead letters are committed.
    pub(in crate::worker) fn commit_drain(&mut self, shard: ShardId, done: oneshot::Sender<()>) {
        let group = QueueGroup::Shard(shard);
        if let Some(active) = self.leaders.get_mut(&group) {
            active.flushes.push_back(done);
        }
        self.with_leader(group, QueueLeader::flush);
    }
}
