//! The part of a lane that keeps its shards' states: checkpoints, views for other nodes, and what may go from the log.
//!
//! Flow: when enough was applied ([`Worker::reclaim`]), messages of the oldest entries are moved to
//! the store if the log has grown long, and the shard's group is told what it may purge; it asks
//! for a checkpoint first. Only what has changed is written.
//! Cost: a short-lived message is never written here: its entry is purged when it is gone.

use super::stored_messages::{self, move_to_store};
use super::view::ShardSnapshot;
use super::{QueueGroup, Worker};
use crate::lanes::ShardReplica;
use crate::lanes::state_keys;
use crate::node::Node;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::oneshot;
use warren_model::planted;
use warren_model::{FeatureLevel, NodeId, QueueId, ShardId};
use warren_storage::{Scan, Space, StateStore, StorageError, StorageLocation, Write};

/// A replica that is behind may hold up so many times what a log may have.
const LAG_FACTOR_MAX: u64 = 16;
/// Moving a byte to the store costs as much as reading so many from the log.
const MOVE_COST: u64 = 16;
/// Bytes of the log that are moved at once for reads out of order.
const MOVE_BYTES: u64 = 1 << 20;

const MOVE_FAILED: &str =
    "messages could not be moved from the log to the store; the log keeps them";

type StorageReply = oneshot::Sender<Result<(), StorageError>>;

impl Worker {
    fn store(&self) -> Arc<dyn StateStore> {
        self.node.storage().state()
    }

    /// Frees log space when enough has been applied.
    pub(super) fn reclaim(&mut self, shard: ShardId) {
        let node = self.node.clone();
        let limits = node.settings().logs;
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        if replica.bytes_since_checkpoint < limits.checkpoint_bytes || replica.is_sending_snapshot()
        {
            return;
        }
        replica.bytes_since_checkpoint = 0;
        if let Some(through) = replica.last_excess_entry(limits.log_bytes_max)
            && let Err(error) = move_to_store(&node, shard, replica, through)
        {
            tracing::error!(shard = shard.0, %error, "{MOVE_FAILED}");
            return;
        }
        let unused = replica
            .state
            .oldest_entry()
            .filter(|_| !planted!(ReleasedTooEarly))
            .map_or(replica.state.applied(), |oldest| oldest.saturating_sub(1));
        let unused = (self.leaders.get(&QueueGroup::Shard(shard)))
            .and_then(|_| replica.slowest_match_index(&node, shard, limits.log_bytes_max))
            .map_or(unused, |matched| unused.min(matched));
        while let Some(&(index, bytes)) = replica.log.front()
            && index <= unused
        {
            replica.log.pop_front();
            replica.log_bytes -= u64::from(bytes);
        }
        node.shards().release(shard, unused);
    }

    /// A shard's leader has read so many bytes of entries for nothing, since it wanted a few of
    /// their messages. When that has cost as much as moving the oldest entries' messages to the
    /// store, where each is read by itself, they are moved. So no order of reads costs more than a
    /// constant factor beyond the messages' bytes.
    pub(super) fn record_wasted_reads(&mut self, shard: ShardId, bytes: u64) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        replica.wasted_bytes += bytes;
        if replica.wasted_bytes < MOVE_COST * MOVE_BYTES {
            return;
        }
        replica.wasted_bytes = 0;
        // Recent entries are in memory, and cost nothing to read.
        let oldest = replica.state.oldest_entry();
        let Some(oldest) = oldest.filter(|oldest| replica.recent.get(*oldest).is_none()) else {
            return;
        };
        let through = replica
            .entry_after_bytes(oldest, MOVE_BYTES)
            .unwrap_or(oldest);
        match move_to_store(&self.node, shard, replica, through) {
            Ok(moved) => replica.bytes_since_checkpoint += moved,
            Err(error) => tracing::error!(shard = shard.0, %error, "{MOVE_FAILED}"),
        }
    }

    /// Makes the state durable, together with its position.
    pub(super) fn checkpoint(&mut self, shard: ShardId, position: &[u8], done: StorageReply) {
        let store = self.store();
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| !replica.failed) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let (state, messages) = replica.take_checkpoint_writes(shard, position, self.now.level);
        let written = store.write_spaces(vec![(Space::Message, messages), (Space::Queue, state)]);
        sync_and_complete(&self.node, store, written, done);
    }

    /// Makes a view that stands for the state as it is now.
    pub(super) fn create_snapshot(
        &mut self,
        shard: ShardId,
        done: oneshot::Sender<Result<Scan, StorageError>>,
    ) {
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| !replica.failed) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let snapshot = ShardSnapshot::new(self.node.clone(), shard, replica);
        let _ = done.send(Ok(Box::new(snapshot)));
    }

    /// Records of another node's view.
    pub(super) fn stage_snapshot(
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
                    let what = format!("unknown record {} of a shard's view", key.escape_ascii());
                    let place = StorageLocation::State {
                        space: Space::Queue,
                    };
                    let _ = done.send(Err(StorageError::Corrupt {
                        detail: what,
                        location: place,
                    }));
                    return;
                }
            }
        }
        let _ = done.send(store.write_spaces(batches));
    }

    /// Makes the staged view the current state.
    pub(super) fn install_snapshot(&mut self, shard: ShardId, position: &[u8], done: StorageReply) {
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
        sync_and_complete(&self.node, store, written, done);
    }

    /// Deletes a staged view that the log has caught up with.
    pub(super) fn drop_obsolete_snapshot(&mut self, shard: ShardId) {
        let store = self.store();
        if let Some(replica) = self.replicas.get_mut(&shard)
            && replica.take_obsolete_snapshot()
            && let Err(error) =
                store.write_spaces(state_keys::delete_generation(shard, replica.generation + 1))
        {
            tracing::warn!(shard = shard.0, %error, "what was sent of a state that is not used could not be deleted");
        }
    }

    /// This node is no replica any more. Should it become one again, it begins with nothing.
    pub(super) fn delete_replica(&mut self, shard: ShardId, done: StorageReply) {
        self.replicas.insert(shard, ShardReplica::default());
        let store = self.store();
        let written = store.write_spaces(state_keys::delete_shard(shard));
        sync_and_complete(&self.node, store, written, done);
    }
}

/// The beginning of a view was dropped, or never came: its sender starts over.
fn incomplete_snapshot() -> StorageError {
    StorageError::Corrupt {
        detail: "parts of a shard's view are missing".into(),
        location: StorageLocation::State {
            space: Space::Queue,
        },
    }
}

/// Syncs the store where that holds up nobody, and answers.
fn sync_and_complete(
    node: &Arc<Node>,
    store: Arc<dyn StateStore>,
    written: Result<(), StorageError>,
    done: StorageReply,
) {
    match written {
        Ok(()) => node.spawn_blocking(move || drop(done.send(store.sync()))),
        // The requester has gone, or stops the group.
        Err(error) => drop(done.send(Err(error))),
    }
}

impl ShardReplica {
    /// The entry through which messages are to move to the store, if the log has grown too long.
    fn last_excess_entry(&self, log_bytes_max: u64) -> Option<u64> {
        self.entry_after_bytes(0, self.log_bytes.checked_sub(log_bytes_max)?)
    }

    /// The entry with which those from `first` on come to so many bytes.
    fn entry_after_bytes(&self, first: u64, mut left: u64) -> Option<u64> {
        for &(index, bytes) in self.log.iter().skip_while(|(index, _)| *index < first) {
            left = left.saturating_sub(u64::from(bytes));
            if left == 0 {
                return Some(index);
            }
        }
        None
    }

    /// Where the log of a replica ends that is linked and behind, if this node leads: what it lacks stays, or it would have to be sent the whole state again and
    /// again, since more is purged while that is on its way. One that is very far behind holds up nothing, nor does one that counts as down: its storage may
    /// have failed, for example, while its links still carry.
    fn slowest_match_index(&self, node: &Node, shard: ShardId, log_bytes_max: u64) -> Option<u64> {
        let (status, linked) = (node.shards().status(shard)?, node.linked_peers());
        let table = node.metadata().table().read();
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
        // To send the whole state instead pays only where that is smaller.
        let state: u64 = self.state.queues().map(|(_, index)| index.bytes()).sum();
        (bytes <= log_bytes_max.saturating_mul(LAG_FACTOR_MAX).max(state)).then_some(least)
    }

    /// The changes since the last checkpoint, for the spaces of state and of messages.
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
        // A view that is being sent may have the queue still.
        let is_dropped = |id: &QueueId, _: &mut _| may_delete && self.state.queue(*id).is_none();
        for (id, _) in self.stored.extract_if(.., is_dropped) {
            stored_messages::delete((shard, generation, id), 0..u64::MAX, &mut messages);
        }
        let applied = self.state.applied();
        for (id, index) in self.state.queues_mut() {
            if !index.take_dirty() || planted!(CheckpointBeforeIndexes) {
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
