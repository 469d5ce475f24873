//! Handles a Raft group's snapshot requests. All disk work runs on the shard's serial queue.

use super::log_retention::is_snapshot_urgent;
use super::persistence::{StorageReply, generation_of, log_reader};
use crate::worker::{QueueGroup, ShardMessage, Worker, WorkerInboxes};
use bytes::Bytes;
use tokio::sync::oneshot;
use warren_consensus::{IncrementalSnapshot, ShardSnapshot};
use warren_model::ShardId;
use warren_queue::removed::RemovedSet;
use warren_shard_store::snapshot::SnapshotReader;
use warren_shard_store::snapshot::base::SnapshotBase;
use warren_shard_store::snapshot::incoming::SnapshotRefusal;
use warren_shard_store::snapshot::staging::{self, StagingTask};
use warren_shard_store::{ShardReplica, StoreId, log_group};
use warren_storage::{Scan, StorageError};

/// A leader repeats a refused snapshot at growing intervals. The first refusals are normal, because
/// freeing the space of pruned messages takes a moment.
const REFUSALS_BEFORE_WARNING: u64 = 15;
const REFUSALS_PER_WARNING: u64 = 30;

pub(in crate::worker) type BaseReply = oneshot::Sender<Result<Bytes, StorageError>>;

/// A snapshot whose receiver has yet to report its base.
struct OutgoingSnapshot {
    reader: SnapshotReader,
    is_urgent: bool,
    workers: WorkerInboxes,
    shard: ShardId,
}

impl IncrementalSnapshot for OutgoingSnapshot {
    fn offer(&self) -> Option<Bytes> {
        self.reader.offer()
    }

    fn records(self: Box<Self>, base: &[u8]) -> Scan {
        // Without a valid base, the snapshot is complete.
        let base = SnapshotBase::decode(base).unwrap_or_default();
        let records = self.reader.for_receiver(base, self.is_urgent);
        self.workers.report_read_errors(self.shard, records)
    }
}

impl Worker {
    /// Creates a snapshot of the shard's current state.
    pub(super) fn create_snapshot(
        &mut self,
        shard: ShardId,
        done: oneshot::Sender<Result<ShardSnapshot, StorageError>>,
    ) {
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| !replica.failed) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let generation = generation_of(&self.handles, shard, replica);
        let status = self.handles.shards.status(shard);
        let is_urgent = is_snapshot_urgent(replica, status.as_ref(), self.now.monotonic);
        let limits = self.handles.cluster.settings().logs;
        let log = log_reader(&self.handles, shard, replica);
        let reader = SnapshotReader::new(replica, generation, log, limits);
        let snapshot = OutgoingSnapshot {
            reader,
            is_urgent,
            workers: self.handles.workers.clone(),
            shard,
        };
        let _ = done.send(Ok(ShardSnapshot::Incremental(Box::new(snapshot))));
        self.schedule_tick(shard);
    }

    /// Purges the log through an entry for which a follower has no room, so that it gets a snapshot.
    pub(super) fn replace_entries_by_snapshot(&mut self, shard: ShardId, index: u64) {
        let limits = self.handles.cluster.settings().logs;
        if let Some(replica) = self.replicas.get_mut(&shard)
            && index <= replica.state.applied()
        {
            replica.plan_release_despite_peers(index, limits);
            self.schedule_tick(shard);
            self.execute_plan(shard);
        }
    }

    /// Prepares the replica for a snapshot. The response describes the messages that it may omit.
    pub(super) fn prepare_for_snapshot(
        &mut self,
        shard: ShardId,
        offer: Option<&[u8]>,
        done: BaseReply,
    ) {
        // A deposed leader may not know it yet, and its queues still refer to all messages.
        let leads = self.leaders.contains_key(&QueueGroup::Shard(shard));
        let replica = self.replicas.get_mut(&shard).filter(|_| !leads);
        let Some(replica) = replica.filter(can_receive) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let removed = offer.and_then(RemovedSet::decode);
        if offer.is_some() && removed.is_none() {
            let _ = done.send(Err(SnapshotRefusal::Malformed.into()));
            return;
        }
        let storage = &self.handles.storage;
        let task = replica.prepare_for_snapshot(
            removed.as_ref(),
            storage.log().entry_bytes(log_group(shard)),
            self.handles.cluster.settings().logs,
            storage.budget(),
        );
        self.persistence.base_replies.insert(shard, done);
        self.run_staging_task(shard, task, None);
        self.schedule_tick(shard);
        self.execute_plan(shard);
    }

    /// Stages records of a snapshot received from another node.
    pub(super) fn stage_snapshot(
        &mut self,
        shard: ShardId,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
        done: StorageReply,
    ) {
        let Some(replica) = self.replicas.get_mut(&shard).filter(can_receive) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let limits = self.handles.cluster.settings().logs;
        let (is_passive, budget) = (
            self.handles.alarms.is_passive_in(shard),
            self.handles.storage.budget(),
        );
        match replica.receive_part(records, first, is_passive, limits, budget) {
            Ok(task) => self.run_staging_task(shard, task, Some(done)),
            Err(refusal) => {
                if let SnapshotRefusal::NoSpace { bytes } = refusal {
                    replica.refused_snapshots += 1;
                    let (me, status) =
                        (self.handles.cluster.id(), self.handles.shards.status(shard));
                    if status.is_some_and(|status| status.voters.contains(&me)) {
                        self.handles.alarms.record_lack_of_room(shard);
                    }
                    if replica.refused_snapshots % REFUSALS_PER_WARNING == REFUSALS_BEFORE_WARNING {
                        tracing::warn!(
                            shard = shard.0,
                            needed_bytes = bytes,
                            "no disk space to catch up a shard replica; it stays behind until the backlog shrinks or the disk has room"
                        );
                    }
                }
                self.discard_snapshot(shard);
                let _ = done.send(Err(refusal.into()));
            }
        }
    }

    /// Starts replacing the current state with the staged snapshot. The Raft group applies no entry
    /// until it has the response.
    pub(super) fn install_snapshot(&mut self, shard: ShardId, position: Bytes, done: StorageReply) {
        let replica = self.replicas.get_mut(&shard);
        let begun = replica.and_then(|replica| Some((replica.begin_installation()?, &*replica)));
        let Some((chunks, replica)) = begun else {
            let _ = done.send(Err(SnapshotRefusal::Incomplete.into()));
            return;
        };
        let (handles, replaces) = (self.handles.clone(), replica.store.id());
        let staged = generation_of(&handles, shard, replica).next();
        self.step_down(shard);
        let install = move || {
            chunks.stage(&staged)?;
            let replica = staging::install(&staged, &position)?;
            staged.add_checksum().map(|()| replica)
        };
        self.run_in_order(shard, move || match install() {
            Ok(replica) => {
                let replica = Box::new(replica);
                handles.workers.send_to_shard(
                    shard,
                    ShardMessage::Installed {
                        replaces,
                        replica,
                        done,
                    },
                );
            }
            Err(error) => drop(done.send(Err(error))),
        });
    }

    /// Switches to an installed snapshot, unless the shard was closed meanwhile.
    pub(super) fn complete_install(
        &mut self,
        shard: ShardId,
        (replaces, replica): (StoreId, ShardReplica),
        done: StorageReply,
    ) {
        let current = self.replicas.get(&shard);
        if !current.is_some_and(|current| current.store.has_id(&replaces)) {
            let _ = done.send(Err(StorageError::Closed));
            return;
        }
        self.report_damaged_chunks_again(shard);
        self.handles.alarms.record_catch_up(shard);
        self.set_replica(shard, Some(replica));
        let _ = done.send(Ok(()));
    }

    /// Deletes a staged snapshot that log replication has made obsolete.
    pub(super) fn drop_obsolete_snapshot(&mut self, shard: ShardId) {
        if self
            .replicas
            .get(&shard)
            .is_some_and(ShardReplica::has_obsolete_snapshot)
        {
            self.discard_snapshot(shard);
        }
    }

    /// Deletes the staged data, and lets the replica move messages out of its log again.
    pub(super) fn discard_snapshot(&mut self, shard: ShardId) {
        if let Some(replica) = self.replicas.get_mut(&shard).filter(can_receive) {
            let task = replica.incoming.discard();
            self.run_staging_task(shard, task, None);
            self.schedule_tick(shard);
        }
    }

    fn run_staging_task(&mut self, shard: ShardId, task: StagingTask, done: Option<StorageReply>) {
        let Some(replica) = self.replicas.get(&shard) else {
            return;
        };
        let staged = generation_of(&self.handles, shard, replica).next();
        let limits = self.handles.cluster.settings().logs;
        self.run_in_order(shard, move || match (task.run(&staged, limits), done) {
            (result, Some(done)) => drop(done.send(result)),
            (Ok(()) | Err(StorageError::Closed), None) => {}
            (Err(error), None) => {
                tracing::warn!(shard = shard.0, %error, "failed to delete an obsolete staged snapshot");
            }
        });
    }
}

/// During an installation, the next generation is about to become the current one.
fn can_receive(replica: &&mut ShardReplica) -> bool {
    !replica.store.is_being_replaced && !replica.failed
}
