//! The part of a lane that keeps its shards' states: checkpoints, views for other nodes, and what may go from the log.
//!
//! Flow: when enough was applied ([`Lane::reclaim`]), messages of the oldest entries are moved to
//! the store if the log has grown long, and the shard's group is told what it may purge; it asks
//! for a checkpoint first. Only what has changed is written.
//! Cost: a short-lived message is never written here: its entry is purged when it is gone.

use super::stored_messages::{self, move_to_store};
use super::view::View;
use super::{Lane, Realm};
use crate::lanes::Hosted;
use crate::lanes::state_keys;
use crate::node::Node;
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::oneshot;
use warren_model::planted;
use warren_model::{Level, NodeId, QueueId, ShardId};
use warren_storage::{Place, Scan, Space, StateStore, StorageError, Write};

/// A replica that is behind may hold up so many times what a log may have.
const LAG_LOGS: u64 = 16;
/// Moving a byte to the store costs as much as reading so many from the log.
const MOVE_COST: u64 = 16;
/// Bytes of the log that are moved at once for reads out of order.
const MOVE_BYTES: u64 = 1 << 20;

const NOT_MOVED: &str = "messages could not be moved from the log to the store; the log keeps them";

type Done = oneshot::Sender<Result<(), StorageError>>;

impl Lane {
    fn store(&self) -> Arc<dyn StateStore> {
        self.node.storage().state()
    }

    /// Frees log space when enough has been applied.
    pub(super) fn reclaim(&mut self, shard: ShardId) {
        let node = self.node.clone();
        let limits = node.settings().logs;
        let Some(hosted) = self.shards.get_mut(&shard) else {
            return;
        };
        if hosted.bytes_since_checkpoint < limits.checkpoint_bytes || hosted.is_viewed() {
            return;
        }
        hosted.bytes_since_checkpoint = 0;
        if let Some(through) = hosted.too_old(limits.log_bytes_max)
            && let Err(error) = move_to_store(&node, shard, hosted, through)
        {
            tracing::error!(shard = shard.0, %error, "{NOT_MOVED}");
            return;
        }
        let unused = hosted
            .state
            .oldest_entry()
            .filter(|_| !planted!(ReleasedTooEarly))
            .map_or(hosted.state.applied(), |oldest| oldest.saturating_sub(1));
        let unused = (self.led.get(&Realm::Shard(shard)))
            .and_then(|_| hosted.lagging(&node, shard, limits.log_bytes_max))
            .map_or(unused, |matched| unused.min(matched));
        while let Some(&(index, bytes)) = hosted.log.front()
            && index <= unused
        {
            hosted.log.pop_front();
            hosted.log_bytes -= u64::from(bytes);
        }
        node.shards().release(shard, unused);
    }

    /// A shard's leader has read so many bytes of entries for nothing, since it wanted a few of
    /// their messages. When that has cost as much as moving the oldest entries' messages to the
    /// store, where each is read by itself, they are moved. So no order of reads costs more than a
    /// constant factor beyond the messages' bytes.
    pub(super) fn note_waste(&mut self, shard: ShardId, bytes: u64) {
        let Some(hosted) = self.shards.get_mut(&shard) else {
            return;
        };
        hosted.wasted_bytes += bytes;
        if hosted.wasted_bytes < MOVE_COST * MOVE_BYTES {
            return;
        }
        hosted.wasted_bytes = 0;
        // Recent entries are in memory, and cost nothing to read.
        let oldest = hosted.state.oldest_entry();
        let Some(oldest) = oldest.filter(|oldest| hosted.recent.get(*oldest).is_none()) else {
            return;
        };
        let through = hosted.reaching(oldest, MOVE_BYTES).unwrap_or(oldest);
        match move_to_store(&self.node, shard, hosted, through) {
            Ok(moved) => hosted.bytes_since_checkpoint += moved,
            Err(error) => tracing::error!(shard = shard.0, %error, "{NOT_MOVED}"),
        }
    }

    /// Makes the state durable, together with its position.
    pub(super) fn checkpoint(&mut self, shard: ShardId, position: &[u8], done: Done) {
        let store = self.store();
        let hosted = self.shards.get_mut(&shard);
        let Some(hosted) = hosted.filter(|hosted| !hosted.damaged) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let (state, messages) = hosted.changes(shard, position, self.now.level);
        let written = store.write_spaces(vec![(Space::Message, messages), (Space::Queue, state)]);
        sync_then(&self.node, store, written, done);
    }

    /// Makes a view that stands for the state as it is now.
    pub(super) fn view(
        &mut self,
        shard: ShardId,
        done: oneshot::Sender<Result<Scan, StorageError>>,
    ) {
        let hosted = self.shards.get_mut(&shard);
        let Some(hosted) = hosted.filter(|hosted| !hosted.damaged) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let view = View::of(self.node.clone(), shard, hosted);
        let _ = done.send(Ok(Box::new(view)));
    }

    /// Records of another node's view.
    pub(super) fn stage(
        &mut self,
        shard: ShardId,
        records: Vec<(Bytes, Bytes)>,
        first: bool,
        done: Done,
    ) {
        let store = self.store();
        let Some(hosted) = self.shards.get_mut(&shard) else {
            let _ = done.send(Err(StorageError::Closed));
            return;
        };
        let generation = hosted.generation + 1;
        let mut batches = Vec::new();
        if first {
            batches = state_keys::delete_generation(shard, generation);
            let applied = records
                .iter()
                .find(|(key, _)| key[..] == [state_keys::APPLIED]);
            hosted.staged =
                applied.and_then(|(_, index)| Some(u64::from_be_bytes(*index.first_chunk()?)));
        }
        if hosted.staged.is_none() {
            let _ = done.send(Err(incomplete()));
            return;
        }
        for (key, value) in records {
            match state_keys::staged(shard, generation, &key, value) {
                Some((space, write)) => batches.push((space, vec![write])),
                None => {
                    let what = format!("unknown record {} of a shard's view", key.escape_ascii());
                    let place = Place::State {
                        space: Space::Queue,
                    };
                    let _ = done.send(Err(StorageError::Corrupt { what, place }));
                    return;
                }
            }
        }
        let _ = done.send(store.write_spaces(batches));
    }

    /// Makes the staged view the current state.
    pub(super) fn install(&mut self, shard: ShardId, position: &[u8], done: Done) {
        let store = self.store();
        let Some(hosted) = self
            .shards
            .get(&shard)
            .filter(|hosted| hosted.staged.is_some())
        else {
            let _ = done.send(Err(incomplete()));
            return;
        };
        let before = hosted.generation;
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
            Ok(Some((hosted, _))) => {
                self.follow(shard);
                self.shards.insert(shard, hosted);
                Ok(())
            }
            Ok(None) => Err(StorageError::Closed),
            Err(error) => Err(error),
        };
        sync_then(&self.node, store, written, done);
    }

    /// Deletes a staged view that the log has caught up with.
    pub(super) fn drop_overtaken_view(&mut self, shard: ShardId) {
        let store = self.store();
        if let Some(hosted) = self.shards.get_mut(&shard)
            && hosted.take_overtaken_view()
            && let Err(error) =
                store.write_spaces(state_keys::delete_generation(shard, hosted.generation + 1))
        {
            tracing::warn!(shard = shard.0, %error, "what was sent of a state that is not used could not be deleted");
        }
    }

    /// This node is no replica any more. Should it become one again, it begins with nothing.
    pub(super) fn forget(&mut self, shard: ShardId, done: Done) {
        self.shards.insert(shard, Hosted::default());
        let store = self.store();
        let written = store.write_spaces(state_keys::delete_shard(shard));
        sync_then(&self.node, store, written, done);
    }
}

/// The beginning of a view was dropped, or never came: its sender starts over.
fn incomplete() -> StorageError {
    StorageError::Corrupt {
        what: "parts of a shard's view are missing".into(),
        place: Place::State {
            space: Space::Queue,
        },
    }
}

/// Syncs the store where that holds up nobody, and answers.
fn sync_then(
    node: &Arc<Node>,
    store: Arc<dyn StateStore>,
    written: Result<(), StorageError>,
    done: Done,
) {
    match written {
        Ok(()) => node.in_background(move || drop(done.send(store.sync()))),
        // The requester has gone, or stops the group.
        Err(error) => drop(done.send(Err(error))),
    }
}

impl Hosted {
    /// The entry through which messages are to move to the store, if the log has grown too long.
    fn too_old(&self, log_bytes_max: u64) -> Option<u64> {
        self.reaching(0, self.log_bytes.checked_sub(log_bytes_max)?)
    }

    /// The entry with which those from `first` on come to so many bytes.
    fn reaching(&self, first: u64, mut left: u64) -> Option<u64> {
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
    fn lagging(&self, node: &Node, shard: ShardId, log_bytes_max: u64) -> Option<u64> {
        let (status, linked) = (node.shards().status(shard)?, node.linked());
        let table = node.metadata().table().read();
        let is_up = |node: &NodeId| table.node(*node).is_some_and(|known| known.up);
        let least = status
            .replicas
            .iter()
            .filter(|replica| linked.contains(&replica.node) && is_up(&replica.node))
            .map(|replica| replica.matched.unwrap_or(0))
            .min()?;
        drop(table);
        let lacks = self
            .log
            .iter()
            .rev()
            .take_while(|(index, _)| *index > least);
        let bytes: u64 = lacks.map(|(_, bytes)| u64::from(*bytes)).sum();
        // To send the whole state instead pays only where that is smaller.
        let state: u64 = self.state.queues().map(|(_, index)| index.bytes()).sum();
        (bytes <= log_bytes_max.saturating_mul(LAG_LOGS).max(state)).then_some(least)
    }

    /// The changes since the last checkpoint, for the spaces of state and of messages.
    fn changes(
        &mut self,
        shard: ShardId,
        position: &[u8],
        level: Level,
    ) -> (Vec<Write>, Vec<Write>) {
        let generation = self.generation;
        let may_delete = !self.is_viewed();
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
                for run in occupied.take_gone(index) {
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
