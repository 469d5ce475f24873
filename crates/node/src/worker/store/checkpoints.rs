//! Persistence of a worker's shard state: checkpoints, snapshots for other nodes, and log
//! reclamation.
//!
//! Once enough entries have been applied, [`Worker::reclaim`] tells the shard's Raft group which
//! entries it may purge. If the log is too long, the messages in its oldest entries are first moved
//! to the state store. The group requests a checkpoint before it purges, and a checkpoint writes
//! only the changes since the previous one.
//!
//! Cost: a short-lived message is never written to the state store, because it is gone by the time
//! its entry is purged.

use super::snapshot::ShardSnapshot;
use super::stored_messages::{self, move_to_store};
use crate::worker::ShardReplica;
use crate::worker::WorkerHandles;
use crate::worker::store::state_keys;
use crate::worker::{QueueGroup, Worker};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::oneshot;
use warren_model::planted;
use warren_model::{FeatureLevel, NodeId, QueueId, ShardId};
use warren_storage::{Scan, Space, StateStore, StorageError, StorageLocation, Write};

/// A lagging replica may delay purging until it is behind by this multiple of the log size limit.
const LAG_FACTOR_MAX: u64 = 16;
/// Moving one byte to the state store costs about as much as reading this many bytes from the log.
const MOVE_COST: u64 = 16;
/// Log bytes moved at a time to speed up out-of-order reads.
const MOVE_BYTES: u64 = 1 << 20;

const MOVE_FAILED: &str =
    "failed to move messages from the log to the state store; they remain in the log";

type StorageReply = oneshot::Sender<Result<(), StorageError>>;

impl Worker {
    fn store(&self) -> Arc<dyn StateStore> {
        self.handles.storage.state()
    }

    /// Releases log entries for purging once enough have been applied.
    pub(in crate::worker) fn reclaim(&mut self, shard: ShardId) {
        let handles = self.handles.clone();
        let limits = handles.cluster.settings().logs;
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        if replica.bytes_since_checkpoint < limits.checkpoint_bytes || replica.is_sending_snapshot()
        {
            return;
        }
        replica.bytes_since_checkpoint = 0;
        if let Some(through) = replica.last_excess_entry(limits.log_bytes_max)
            && let Err(error) = move_to_store(&handles, shard, replica, through)
        {
            tracing::error!(shard = shard.0, %error, "{MOVE_FAILED}");
            return;
        }
        let mut oldest = replica.state.oldest_entry();
        if planted!(ReleasedTooEarly) {
            oldest = None;
        }
        let unused = oldest.map_or(replica.state.applied(), |oldest| oldest.saturating_sub(1));
        let unused = (self.leaders.get(&QueueGroup::Shard(shard)))
            .and_then(|_| replica.slowest_match_index(&handles, shard, limits.log_bytes_max))
            .map_or(unused, |matched| unused.min(matched));
        while let Some(&(index, bytes)) = replica.log.front()
            && index <= unused
        {
            replica.log.pop_front();
            replica.log_bytes -= u64::from(bytes);
        }
        handles.shards.release(shard, unused);
    }

    /// Records log bytes that a shard's leader read but did not need, because it wanted only a few
    /// of the messages in those entries.
    ///
    /// When the waste equals the cost of moving the oldest entries' messages to the state store,
    /// where each can be read individually, they are moved. This keeps the cost of any read order
    /// within a constant factor of the message bytes.
    pub(in crate::worker) fn record_wasted_reads(&mut self, shard: ShardId, bytes: u64) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        replica.wasted_bytes += bytes;
        if replica.wasted_bytes < MOVE_COST * MOVE_BYTES {
            return;
        }
        replica.wasted_bytes = 0;
        // Recent entries are cached in memory, so moving them gains nothing.
        let oldest = replica.state.oldest_entry();
        let Some(oldest) = oldest.filter(|oldest| replica.recent.get(*oldest).is_none()) else {
            return;
        };
        let through = replica
            .entry_after_bytes(oldest, MOVE_BYTES)
            .unwrap_or(oldest);
        match move_to_store(&self.handles, shard, replica, through) {
            Ok(moved) => replica.bytes_since_checkpoint += moved,
            Err(error) => tracing::error!(shard = shard.0, %error, "{MOVE_FAILED}"),
        }
    }

    /// Persists the shard's state together with its log position.
    pub(in crate::worker) fn checkpoint(
        &mut self,
        shard: ShardId,
        position: &[u8],
        done: StorageReply,
    ) {
        let store = self.store();
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| !replica.failed) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let (state, messages) = replica.take_checkpoint_writes(shard, position, self.now.level);
        let written = store.write_spaces(vec![(Space::Message, messages), (Space::Queue, state)]);
        sync_and_complete(&self.handles, store, written, done);
    }

    /// Creates a snapshot of the shard's current state.
    pub(in crate::worker) fn create_snapshot(
        &mut self,
        shard: ShardId,
        done: oneshot::Sender<Result<Scan, StorageError>>,
    ) {
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| !replica.failed) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let snapshot = ShardSnapshot::new(self.handles.clone(), shard, replica);
        let _ = done.send(Ok(Box::new(snapshot)));
    }

    /// Stages records of a snapshot received from another node.
    pub(in crate::worker) fn stage_snapshot(
        &mut self,
        shard: ShardId,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
        done: StorageReply,
    ) {
        let store = self.store();
        let Some(replica) = self.replicas.get_mut(&shard) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let generation = replica.generation + 1;
        let mut batches = Vec::new();
        if first {
            batches = state_keys::delete_generation(shard, generation);
            let applied = records
                .iter()
                .find(|(key, _)| key[..] == [state_keys::APPLIED]);
            replica.staged =
                applied.and_then(|(_, index)| Some(u64::from_be_bytes(*index.first_chunk()?)));
        }
        if replica.staged.is_none() {
            let _ = done.send(Err(incomplete_snapshot()));
            return;
        }
        for (key, value) in records {
            match state_keys::staging_write(shard, generation, &key, value) {
                Some((space, write)) => batches.push((space, vec![write])),
                None => {
                    let detail =
                        format!("unknown record {} in a shard snapshot", key.escape_ascii());
                    let place = StorageLocation::State {
                        space: Space::Queue,
                    };
                    let _ = done.send(Err(StorageError::Corrupt {
                        detail,
                        location: place,
                    }));
                    return;
                }
            }
        }
        let _ = done.send(store.write_spaces(batches));
    }

    /// Replaces the current state with the staged snapshot.
    pub(in crate::worker) fn install_snapshot(
        &mut self,
        shard: ShardId,
        position: &[u8],
        done: StorageReply,
    ) {
        let store = self.store();
        let Some(replica) = self
            .replicas
            .get(&shard)
            .filter(|replica| replica.staged.is_some())
        else {
            let _ = done.send(Err(incomplete_snapshot()));
            return;
        };
        let before = replica.generation;
        let generation = before + 1;
        let install = || {
            let applied = state_keys::staged_applied(&*store, shard, generation)?;
            let mut batches = state_keys::delete_generation(shard, before);
            batches.push((
                Space::Queue,
                state_keys::put_position(shard, generation, applied, position),
            ));
            store.write_spaces(batches)?;
            state_keys::load(&*store, shard)
        };
        let installed = install();
        let written = match installed {
            Ok(Some((replica, _))) => {
                self.step_down(shard);
                self.replicas.insert(shard, replica);
                Ok(())
            }
            Ok(None) => Err(StorageError::Closed),
            Err(error) => Err(error),
        };
        sync_and_complete(&self.handles, store, written, done);
    }

    /// Deletes a staged snapshot that log replication has made obsolete.
    pub(in crate::worker) fn drop_obsolete_snapshot(&mut self, shard: ShardId) {
        let store = self.store();
        if let Some(replica) = self.replicas.get_mut(&shard)
            && replica.take_obsolete_snapshot()
            && let Err(error) =
                store.write_spaces(state_keys::delete_generation(shard, replica.generation + 1))
        {
            tracing::warn!(shard = shard.0, %error, "failed to delete an obsolete staged snapshot");
        }
    }

    /// Deletes a shard's state after this node's replica was removed. A future replica starts
    /// empty.
    pub(in crate::worker) fn delete_replica(&mut self, shard: ShardId, done: StorageReply) {
        self.replicas.insert(shard, ShardReplica::default());
        let store = self.store();
        let written = store.write_spaces(state_keys::delete_shard(shard));
        sync_and_complete(&self.handles, store, written, done);
    }
}

/// Returns the error for a snapshot whose first part was dropped or never arrived. The sender then
/// restarts the transfer.
fn incomplete_snapshot() -> StorageError {
    StorageError::Corrupt {
        detail: "incomplete shard snapshot".into(),
        location: StorageLocation::State {
            space: Space::Queue,
        },
    }
}

/// Syncs the store on a blocking thread and sends the result to `done`.
fn sync_and_complete(
    handles: &Arc<WorkerHandles>,
    store: Arc<dyn StateStore>,
    written: Result<(), StorageError>,
    done: StorageReply,
) {
    match written {
        Ok(()) => handles
            .cluster
            .local
            .spawn_blocking(move || drop(done.send(store.sync()))),
        // The requester either has gone or will stop the Raft group.
        Err(error) => drop(done.send(Err(error))),
    }
}

impl ShardReplica {
    /// If the log exceeds its size limit, returns the last entry whose messages should move to the
    /// state store.
    fn last_excess_entry(&self, log_bytes_max: u64) -> Option<u64> {
        self.entry_after_bytes(0, self.log_bytes.checked_sub(log_bytes_max)?)
    }

    /// Returns the entry at which the total size of the entries from `first` reaches `left` bytes.
    fn entry_after_bytes(&self, first: u64, mut left: u64) -> Option<u64> {
        for &(index, bytes) in self.log.iter().skip_while(|(index, _)| *index < first) {
            left = left.saturating_sub(u64::from(bytes));
            if left == 0 {
                return Some(index);
            }
        }
        None
    }

    /// Returns the match index of the slowest linked replica, if this node is the leader.
    ///
    /// Later entries are retained. Otherwise the replica could need one snapshot after another,
    /// because more of the log is purged during each transfer. A replica that is very far behind
    /// does not delay purging. Neither does one that is marked down: its storage may have failed
    /// while its link still works.
    fn slowest_match_index(
        &self,
        handles: &WorkerHandles,
        shard: ShardId,
        log_bytes_max: u64,
    ) -> Option<u64> {
        let (status, linked) = (
            handles.shards.status(shard)?,
            handles.cluster.linked_peers(),
        );
        let table = handles.cluster.metadata().table().read();
        let is_up = |node: &NodeId| table.node(*node).is_some_and(|record| record.up);
        let least = status
            .replicas
            .iter()
            .filter(|replica| linked.contains(&replica.node) && is_up(&replica.node))
            .map(|replica| replica.matched.unwrap_or(0))
            .min()?;
        drop(table);
        let missing = self
            .log
            .iter()
            .rev()
            .take_while(|(index, _)| *index > least);
        let bytes: u64 = missing.map(|(_, bytes)| u64::from(*bytes)).sum();
        // Sending a snapshot instead pays off only if it is smaller than the missing entries.
        let state: u64 = self.state.queues().map(|(_, index)| index.bytes()).sum();
        (bytes <= log_bytes_max.saturating_mul(LAG_FACTOR_MAX).max(state)).then_some(least)
    }

    /// Returns the writes for all changes since the last checkpoint: those for the queue space, and
    /// those for the message space.
    fn take_checkpoint_writes(
        &mut self,
        shard: ShardId,
        position: &[u8],
        level: FeatureLevel,
    ) -> (Vec<Write>, Vec<Write>) {
        let generation = self.generation;
        let may_delete = !self.is_sending_snapshot();
        let (mut state, mut messages) = (Vec::new(), Vec::new());
        for id in self.state.take_dropped() {
            state.push(state_keys::delete_queue(shard, generation, id));
        }
        // A snapshot in transfer may still refer to a dropped queue.
        let is_dropped = |id: &QueueId, _: &mut _| may_delete && self.state.queue(*id).is_none();
        for (id, _) in self.stored.extract_if(.., is_dropped) {
            stored_messages::delete((shard, generation, id), 0..u64::MAX, &mut messages);
        }
        let applied = self.state.applied();
        for (id, index) in self.state.queues_mut() {
            if planted!(CheckpointBeforeIndexes) {
                index.take_dirty();
                continue;
            }
            if !index.take_dirty() {
                continue;
            }
            state.push(state_keys::put_queue(
                shard,
                generation,
                id,
                index.encode(level).into(),
            ));
            if let Some(occupied) = self.stored.get_mut(&id).filter(|_| may_delete) {
                for run in occupied.take_deletable(index) {
                    stored_messages::delete((shard, generation, id), run, &mut messages);
                }
            }
        }
        let sessions = state_keys::encode_sessions(self.state.sessions());
        state.push(state_keys::put_sessions(shard, generation, sessions.into()));
        state.push(state_keys::put_refusals(
            shard,
            generation,
            self.state.refusals(),
        ));
        state.extend(state_keys::put_position(
            shard, generation, applied, position,
        ));
        (state, messages)
    }
}
