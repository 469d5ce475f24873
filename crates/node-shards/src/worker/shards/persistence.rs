//! Executes the disk work that a worker's replicas plan ([`warren_shard_store`]): loading,
//! checkpoints, background jobs and log purges.
//!
//! Each shard has a serial queue on the blocking threads. Its tasks run one at a time and in order,
//! also across a replacement of the replica, so they need no further synchronisation.

use super::log_retention::entry_needed_by_peers;
use super::snapshots::BaseReply;
use crate::worker::{QueueGroup, ShardMessage, Worker, WorkerHandles};
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use warren_model::ShardId;
use warren_node_core::alarms::disk;
use warren_node_core::streams::chunks::ReplicaVersion;
use warren_shard_store::checkpoint::{self, Checkpoint};
use warren_shard_store::repair::DamagedSource;
use warren_shard_store::{
    ChunkLayout, Generation, JobResult, LogReader, ShardReplica, StoreId, log_group,
};
use warren_storage::StorageError;

/// How often a shard that has changed is checked for garbage.
const TICK_INTERVAL: Duration = Duration::from_secs(5);

pub(in crate::worker) type StorageReply = oneshot::Sender<Result<(), StorageError>>;
/// Receives the log position of a loaded checkpoint.
pub(in crate::worker) type LoadReply = oneshot::Sender<Result<Option<Bytes>, StorageError>>;

/// The waiting tasks of a serial queue, or `None` if no thread is running it.
pub(crate) type SerialQueue = Arc<Mutex<Option<VecDeque<Box<dyn FnOnce() + Send>>>>>;

/// A worker's state for disk work.
#[derive(Default)]
pub(in crate::worker) struct Persistence {
    queues: BTreeMap<ShardId, SerialQueue>,
    stream_reads: BTreeMap<(ShardId, u64), SerialQueue>,
    pub(in crate::worker) replica_version: ReplicaVersion,
    /// The leaders' requests for a snapshot base, which wait while messages move out of the log.
    pub(in crate::worker) base_replies: BTreeMap<ShardId, BaseReply>,
    /// The shards that the next tick checks.
    unchecked: BTreeSet<ShardId>,
    /// The time of the next tick, measured from the node's start.
    tick_at: Option<Duration>,
    /// The shards that the last tick has yet to check.
    due: BTreeSet<ShardId>,
    /// Unwritten bytes that this worker last reported for the disk alarm.
    reported_bytes: u64,
}

impl Worker {
    /// Runs `task` on a blocking thread, after the shard's earlier tasks.
    pub(in crate::worker) fn run_in_order(
        &mut self,
        shard: ShardId,
        task: impl FnOnce() + Send + 'static,
    ) {
        let queue = self.persistence.queues.entry(shard).or_default().clone();
        self.run_serially(queue, task);
    }

    /// Runs `task` on a blocking thread, after the earlier tasks of the shard's read queue with this
    /// `number`. However many readers there are, they occupy one thread per queue and do not wait for writes.
    pub(in crate::worker) fn run_stream_read(
        &mut self,
        shard: ShardId,
        number: u64,
        task: impl FnOnce() + Send + 'static,
    ) {
        let queue = self
            .persistence
            .stream_reads
            .entry((shard, number))
            .or_default()
            .clone();
        self.run_serially(queue, task);
    }

    pub(super) fn run_serially(&self, queue: SerialQueue, task: impl FnOnce() + Send + 'static) {
        let mut waiting = queue.lock();
        let is_running = waiting.is_some();
        waiting.get_or_insert_default().push_back(Box::new(task));
        drop(waiting);
        if !is_running {
            self.handles.cluster.local.spawn_blocking(move || {
                while let Some(task) = next_task(&queue) {
                    task();
                }
            });
        }
    }

    /// Loads a shard's stored state, which replaces any that the worker has.
    pub(in crate::worker) fn load_replica(&mut self, shard: ShardId, done: LoadReply) {
        self.set_replica(shard, None);
        let handles = self.handles.clone();
        self.run_in_order(shard, move || {
            let loaded = checkpoint::load_verified(&*handles.storage, shard);
            let _ = done.send(loaded.map(|(replica, position)| {
                handles
                    .workers
                    .send_to_shard(shard, ShardMessage::Opened(Box::new(replica)));
                position
            }));
        });
    }

    /// Replaces or removes a shard's replica.
    pub(in crate::worker) fn set_replica(&mut self, shard: ShardId, replica: Option<ShardReplica>) {
        self.step_down(shard);
        self.persistence.replica_version.advance();
        self.persistence.base_replies.remove(&shard);
        match replica {
            Some(mut replica) => {
                replica.store.layout = chunk_layout(&self.handles);
                self.replicas.insert(shard, replica)
            }
            None => self.replicas.remove(&shard),
        };
        self.schedule_tick(shard);
        self.schedule_repairs(shard);
        self.report_unwritten_bytes();
    }

    /// Deletes a shard's state after this node's replica was removed. A future replica starts
    /// empty.
    pub(super) fn delete_replica(&mut self, shard: ShardId, done: StorageReply) {
        self.set_replica(shard, Some(ShardReplica::default()));
        let store = self.handles.storage.state();
        self.run_in_order(shard, move || {
            drop(done.send(checkpoint::delete_shard(&*store, shard)))
        });
    }

    /// Persists the shard's state together with its log position.
    pub(in crate::worker) fn checkpoint(
        &mut self,
        shard: ShardId,
        position: &[u8],
        done: StorageReply,
    ) {
        let is_intact =
            |replica: &&mut ShardReplica| !replica.failed && !replica.store.is_being_replaced;
        let Some(replica) = self.replicas.get_mut(&shard).filter(is_intact) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let generation = generation_of(&self.handles, shard, replica);
        let checkpoint = Checkpoint::new(replica, generation, position);
        self.run_in_order(shard, move || drop(done.send(checkpoint.write())));
    }

    /// Called after entries have been applied. Reclaims the log once there are enough of them.
    pub(in crate::worker) fn reclaim(&mut self, shard: ShardId) {
        self.schedule_tick(shard);
        if let Some(replica) = self.replicas.get_mut(&shard)
            && replica.plan_after_apply(self.handles.cluster.settings().logs)
        {
            self.execute_plan(shard);
        }
    }

    /// See [`ShardReplica::record_wasted_reads`].
    pub(in crate::worker) fn record_wasted_reads(&mut self, shard: ShardId, bytes: u64) {
        if let Some(replica) = self.replicas.get_mut(&shard) {
            replica.record_wasted_reads(bytes, self.handles.cluster.settings().logs);
            self.execute_plan(shard);
        }
    }

    pub(super) fn complete_job(
        &mut self,
        shard: ShardId,
        store: &StoreId,
        result: Result<JobResult, StorageError>,
    ) {
        let is_current = |replica: &&mut ShardReplica| replica.store.has_id(store);
        let Some(replica) = self.replicas.get_mut(&shard).filter(is_current) else {
            return;
        };
        // Installing a snapshot purges the entries that a job may be reading.
        if let Err(error) = &result
            && *error != StorageError::Closed
            && !replica.store.is_being_replaced
        {
            self.handles.workers.report_read_error(shard, error);
            tracing::error!(shard = shard.0, %error, "failed to copy messages to the store; they remain where they are");
        }
        replica.finish_job(result.ok());
        self.schedule_tick(shard);
        self.execute_plan(shard);
    }

    /// Runs the tick if it is due, for one shard per iteration, because a check visits all of a shard's
    /// changed indexes. Returns the delay until the next call is needed.
    pub(in crate::worker) fn tick_replicas(&mut self) -> Option<Duration> {
        let (state, now) = (&mut self.persistence, self.now.monotonic);
        if state.tick_at.take_if(|at| *at <= now).is_some() {
            state.due.append(&mut state.unchecked);
        }
        if let Some(shard) = state.due.pop_first() {
            let log_bytes = self.handles.storage.log().entry_bytes(log_group(shard));
            let limits = self.handles.cluster.settings().logs;
            self.invalidate_index_memory(shard);
            if let Some(replica) = self.replicas.get_mut(&shard)
                && replica.tick(log_bytes, limits)
            {
                self.schedule_tick(shard);
                self.execute_plan(shard);
            }
            self.report_unwritten_bytes();
        }
        if !self.persistence.due.is_empty() {
            return Some(Duration::ZERO);
        }
        Some(self.persistence.tick_at? - now)
    }

    pub(in crate::worker) fn schedule_tick(&mut self, shard: ShardId) {
        self.persistence.unchecked.insert(shard);
        self.persistence
            .tick_at
            .get_or_insert(self.now.monotonic + TICK_INTERVAL);
    }

    /// Starts the shard's next job, and lets its Raft group checkpoint and purge if that is due.
    pub(in crate::worker) fn execute_plan(&mut self, shard: ShardId) {
        let handles = self.handles.clone();
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        let job = replica.next_job(handles.cluster.settings().logs, |request| {
            handles
                .storage
                .budget()
                .try_reserve(request.space, request.purpose)
        });
        if let Entry::Occupied(reply) = self.persistence.base_replies.entry(shard)
            && let Some(base) = replica.report_base()
        {
            let _ = reply.remove().send(Ok(base));
        }
        let leads = self.leaders.contains_key(&QueueGroup::Shard(shard));
        let slowest = |replica: &mut ShardReplica| {
            leads.then(|| entry_needed_by_peers(&handles, shard, replica))?
        };
        if let Some(through) = replica.take_release(handles.cluster.settings().logs, slowest) {
            handles.shards.release(shard, through);
        }
        if let Some((job, reservation)) = job {
            let (generation, store) = (generation_of(&handles, shard, replica), replica.store.id());
            let log = log_reader(&handles, shard, replica);
            self.run_in_order(shard, move || {
                let result = job.run(&generation, &log);
                drop(reservation);
                handles
                    .workers
                    .send_to_shard(shard, ShardMessage::JobCompleted(store, Box::new(result)));
            });
        }
        self.report_unwritten_bytes();
    }

    fn report_unwritten_bytes(&mut self) {
        let bytes = self
            .replicas
            .values()
            .map(ShardReplica::unwritten_bytes)
            .sum();
        let before = std::mem::replace(&mut self.persistence.reported_bytes, bytes);
        disk::account_unwritten(&self.handles.alarms, before, bytes);
    }
}

fn next_task(queue: &SerialQueue) -> Option<Box<dyn FnOnce() + Send>> {
    let mut waiting = queue.lock();
    let task = waiting.as_mut()?.pop_front();
    if task.is_none() {
        *waiting = None;
    }
    task
}

pub(in crate::worker) fn generation_of(
    handles: &WorkerHandles,
    shard: ShardId,
    replica: &ShardReplica,
) -> Generation {
    Generation {
        store: handles.storage.state(),
        shard,
        number: replica.generation,
    }
}

/// Returns the layout that follows the queues' settings in the routing table.
fn chunk_layout(handles: &WorkerHandles) -> ChunkLayout {
    let cluster = handles.cluster.clone();
    ChunkLayout::by_delivery(move |queue| {
        let table = cluster.metadata().table().read();
        Some(table.queue_settings(&table.queue_by_id(queue)?))
    })
}

/// Returns a reader for the entries that hold the replica's messages as of now. It has a damaged
/// entry repaired, and returns its stand-in if there is one.
pub(super) fn log_reader(
    handles: &Arc<WorkerHandles>,
    shard: ShardId,
    replica: &ShardReplica,
) -> LogReader {
    let (handles, stand_ins) = (handles.clone(), replica.store.damage.stand_ins());
    Box::new(move |index| {
        if let Some(stand_in) = stand_ins.get(&index) {
            return Ok(Some(stand_in.clone()));
        }
        let read = handles.shards.read(shard, index);
        if !matches!(read, Ok(Some(_)) | Err(StorageError::Closed)) {
            handles
                .workers
                .report_damage(shard, DamagedSource::Entry(index));
        }
        read
    })
}

/// Returns a reader for the entries as the log has them.
pub(in crate::worker) fn stored_entries(handles: &Arc<WorkerHandles>, shard: ShardId) -> LogReader {
    let handles = handles.clone();
    Box::new(move |index| handles.shards.read(shard, index))
}
