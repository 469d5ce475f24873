//! Reads a shard's queues for a backup, on a running or a stopped node.
//!
//! A [`ShardCopy`] captures a replica's state and pins its data. Once it has caught up
//! with the backup's instant, it becomes a [`BackupReader`], which yields frames. Only
//! [`ShardCopy::new`] does not block on the disk.
//!
//! For a continuous backup, the reader yields only the `changes` since a [`KeptCopy`].
//!
//! Cost: a copy of the queue indexes, which shares their keys, and one chunk or log entry at a time.

mod changes;
mod frames;
mod lookup;
mod reader;
mod shared_records;

pub use changes::{Baseline, KeptCopy};
pub use frames::queue_frame;
pub use reader::{BackupReader, Pass};
pub use warren_backup::SelectedKind;

use crate::chunk::ChunkSummary;
use crate::failed_reads::FailedReads;
use crate::reclaim::jobs::read_entry;
use crate::snapshot::pins::{PinnedData, SnapshotPin};
use crate::{Generation, LogReader, ShardReplica, corrupt_messages};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use warren_model::{QueueId, mutant};
use warren_queue::index::QueueIndex;
use warren_queue::shard::ShardState;
use warren_storage::{ChunkId, StorageError};

/// A queue that a backup includes. Its field names are part of the peer protocol.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SelectedQueue {
    /// The queue's id in the routing table.
    pub id: u64,
    /// The name of its virtual host.
    pub vhost: String,
    /// For a history, the name of its exchange.
    pub name: String,
    /// Determines how a restore declares it.
    pub kind: SelectedKind,
}

/// Identifies a replica within this process. It changes when a snapshot or a repair replaces the state.
#[derive(Clone, Debug)]
pub struct ReplicaIdentity(Weak<()>);

impl PartialEq for ReplicaIdentity {
    fn eq(&self, other: &Self) -> bool {
        self.0.ptr_eq(&other.0)
    }
}

/// The state of a replica at one moment, and access to its messages.
pub struct ShardCopy {
    generation: Generation,
    log: LogReader,
    state: ShardState,
    /// In order, so each queue's positions ascend.
    chunks: Vec<Arc<ChunkSummary>>,
    /// The queues that have keyed messages, each with the position at which its chunks begin.
    keyed: Vec<(QueueId, u64)>,
    pin: SnapshotPin,
    replica: ReplicaIdentity,
    failed_reads: Arc<FailedReads>,
}

impl ShardCopy {
    /// Copies a running replica. It keeps the copy's messages, and all later log entries.
    pub fn new(replica: &mut ShardReplica, generation: Generation, log: LogReader) -> Self {
        let copy = Self::of_stopped(replica, generation, log);
        replica.pins.add_backup(copy.pin.clone());
        copy
    }

    /// Copies a replica that does not change.
    pub fn of_stopped(replica: &ShardReplica, generation: Generation, log: LogReader) -> Self {
        let (state, catalog) = (replica.state.clone(), replica.store.catalog.read());
        let keyed = replica
            .store
            .keyed
            .keys()
            .map(|id| (*id, catalog.first_position(*id)));
        let pinned = PinnedData {
            chunks: catalog.summaries().map(|chunk| chunk.number).collect(),
            has_keyed_messages: !replica.store.keyed.is_empty(),
            oldest_entry: Some(state.oldest_entry().unwrap_or(state.applied() + 1)),
            ..PinnedData::default()
        };
        Self {
            generation,
            log,
            state,
            chunks: catalog.summaries().cloned().collect(),
            keyed: keyed.collect(),
            pin: Arc::new(pinned.into()),
            replica: ReplicaIdentity(Arc::downgrade(&replica.pins.identity)),
            failed_reads: replica.pins.failed_reads.clone(),
        }
    }

    /// Returns the index of the last entry that the copy reflects.
    pub fn applied(&self) -> u64 {
        self.state.applied()
    }

    /// Returns the replica that was copied.
    pub fn replica(&self) -> ReplicaIdentity {
        self.replica.clone()
    }

    /// Whether the replica still exists. Its successor may use the same names for other data, so
    /// a read is valid only if this is true afterwards.
    pub fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pin) > 1
    }

    /// Returns the chunks that have failed to read since the last call. They need a repair.
    pub fn take_unreadable_chunks(&self) -> BTreeSet<ChunkId> {
        self.failed_reads.take_chunks()
    }

    /// Returns the number of messages, counting each once per queue.
    pub fn messages(&self) -> u64 {
        self.state.queues().map(|(_, index)| index.live()).sum()
    }

    /// Estimates the memory of the copied indexes and keys.
    pub fn memory_bytes(&self) -> u64 {
        memory_bytes(&self.state)
    }

    /// Adds what has arrived up to the committed entry `through`.
    pub fn catch_up(&mut self, through: u64, queues: &[SelectedQueue]) -> Result<(), StorageError> {
        if mutant!(BackupSkipsCatchUp) {
            return Ok(());
        }
        let histories = queues
            .iter()
            .filter(|queue| matches!(queue.kind, SelectedKind::History | SelectedKind::Retained));
        let histories: BTreeSet<u64> = histories.map(|queue| queue.id).collect();
        for index in self.state.applied() + 1..=through {
            let entry = read_entry(&self.generation, &self.log, index)?;
            self.state
                .apply_without_removals(index, &entry, |id| histories.contains(&id.0))
                .map_err(|error| corrupt_messages(format!("entry {index}: {error}")))?;
        }
        Ok(())
    }

    /// Removes unreadable messages from the copy. The positions are by queue.
    fn remove(&mut self, mut lost: BTreeMap<QueueId, Vec<u64>>) {
        for (id, index) in self.state.queues_mut() {
            for position in lost.remove(&id).unwrap_or_default() {
                index.remove(position, 1);
            }
        }
    }

    /// Drops the indexes of all other queues, and releases the data that only they need.
    fn retain(&mut self, queues: &[SelectedQueue]) {
        self.failed_reads.retain(|queue, positions| {
            let index = self.state.queue(queue);
            index.is_some_and(|index| index.live_in(positions) > 0)
        });
        let (ids, applied) = (
            BTreeSet::from_iter(queues.iter().map(|queue| queue.id)),
            self.applied(),
        );
        let stores = queues
            .iter()
            .filter(|queue| queue.kind == SelectedKind::Retained);
        let stores = BTreeSet::from_iter(stores.map(|queue| queue.id));
        let mut all = std::mem::take(&mut self.state);
        let kept = all.queues_mut().filter(|(id, _)| ids.contains(&id.0));
        let kept = kept.map(|(id, index)| {
            if stores.contains(&id.0) {
                index.remove_unrouted_copies();
            }
            (id, std::mem::take(index))
        });
        self.state = ShardState::restore(kept, [], Default::default(), applied);
        self.keyed.retain(|(id, _)| ids.contains(&id.0));
        self.chunks
            .retain(|chunk| chunk.sections.iter().any(|of| ids.contains(&of.queue.0)));
        let mut pin = self.pin.lock();
        pin.chunks = self.chunks.iter().map(|chunk| chunk.number).collect();
        pin.has_keyed_messages = !self.keyed.is_empty();
        pin.oldest_entry = self.state.oldest_entry();
    }
}

fn memory_bytes(state: &ShardState) -> u64 {
    let usage = state.index_usage();
    let indexes = state.queues().count() * size_of::<QueueIndex>();
    usage.log_bytes + usage.backlog_bytes + state.key_bytes() + indexes as u64
}
