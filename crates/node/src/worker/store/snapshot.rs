//! A snapshot of a shard's state, for a replica that needs entries that the log no longer has. The
//! Raft group iterates over its key-value records while sending them.

use super::state_keys;
use super::stored_messages::{read_entry, records_of};
use crate::worker::ShardReplica;
use crate::worker::WorkerHandles;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use warren_model::{QueueId, ShardId, planted};
use warren_queue::index::{Extent, ExtentLocation, QueueIndex};
use warren_storage::{Space, StorageError, StorageLocation};

/// An iterator over a shard's state. Message records are read lazily.
pub(in crate::worker) struct ShardSnapshot {
    handles: Arc<WorkerHandles>,
    shard: ShardId,
    generation: u32,
    queues: VecDeque<(QueueId, QueueIndex)>,
    /// The remaining extents of the current queue.
    extents: VecDeque<Extent>,
    queue: QueueId,
    ready: VecDeque<Result<(Bytes, Bytes), StorageError>>,
    /// The log entry read last, cached because a fanout can put many extents of a queue in one
    /// entry.
    entry: Option<(u64, Bytes)>,
    /// Prevents deletion of the log entries and stored messages that the snapshot refers to.
    _pin: Arc<()>,
}

impl ShardSnapshot {
    /// Captures the replica's current state.
    pub(in crate::worker) fn new(
        handles: Arc<WorkerHandles>,
        shard: ShardId,
        replica: &mut ShardReplica,
    ) -> Self {
        let pin = Arc::new(());
        replica.snapshot_pins.push(Arc::downgrade(&pin));
        let mut sessions = state_keys::encode_sessions(replica.state.sessions());
        if planted!(DedupLostInView) {
            sessions = state_keys::encode_sessions(std::iter::empty());
        }
        let mut first = VecDeque::new();
        let applied = replica.state.applied().to_be_bytes();
        first.push_back(Ok((
            Bytes::from_static(&[state_keys::APPLIED]),
            Bytes::copy_from_slice(&applied),
        )));
        first.push_back(Ok((
            Bytes::from_static(&[state_keys::SESSIONS]),
            sessions.into(),
        )));
        if !replica.state.refusals().is_empty() {
            let refusals = replica.state.refusals().encode();
            first.push_back(Ok((
                Bytes::from_static(&[state_keys::REFUSALS]),
                refusals.into(),
            )));
        }
        Self {
            handles,
            shard,
            generation: replica.generation,
            queues: replica
                .state
                .queues()
                .map(|(id, index)| (id, index.clone()))
                .collect(),
            extents: VecDeque::new(),
            queue: QueueId::default(),
            ready: first,
            entry: None,
            _pin: pin,
        }
    }

    fn message(&self, position: u64, record: Bytes) -> (Bytes, Bytes) {
        let mut key = vec![state_keys::MESSAGE];
        key.extend_from_slice(&self.queue.0.to_be_bytes());
        key.extend_from_slice(&position.to_be_bytes());
        (key.into(), record)
    }

    fn read(&mut self, extent: &Extent) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        if let ExtentLocation::Entry { index, .. } = extent.location {
            let payload = match self.entry.take() {
                Some((cached, payload)) if cached == index => payload,
                Some(_) | None => read_entry(&self.handles, self.shard, index)?,
            };
            self.entry = Some((index, payload.clone()));
            return Ok(records_of(extent, &payload)
                .map(|(position, record)| self.message(position, record))
                .collect());
        }
        let store = self.handles.storage.state();
        let mut records = Vec::new();
        for n in (0..extent.count).filter(|n| extent.is_live(*n)) {
            let position = extent.first + u64::from(n);
            let key = state_keys::message_key(self.shard, self.generation, self.queue, position);
            let record = store
                .get(Space::Message, &key)?
                .ok_or_else(|| StorageError::Corrupt {
                    detail: format!(
                        "message {position} of queue {} of shard {} is missing",
                        self.queue.0, self.shard.0
                    ),
                    location: StorageLocation::State {
                        space: Space::Message,
                    },
                })?;
            records.push(self.message(position, record));
        }
        Ok(records)
    }
}

impl Iterator for ShardSnapshot {
    type Item = Result<(Bytes, Bytes), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Some(record);
            }
            if let Some(extent) = self.extents.pop_front() {
                match self.read(&extent) {
                    Ok(records) => self.ready.extend(records.into_iter().map(Ok)),
                    Err(error) => {
                        self.queues.clear();
                        self.extents.clear();
                        return Some(Err(error));
                    }
                }
                continue;
            }
            let (queue, index) = self.queues.pop_front()?;
            self.queue = queue;
            let mut key = vec![state_keys::QUEUE];
            key.extend_from_slice(&queue.0.to_be_bytes());
            let level = self.handles.cluster.metadata().table().level();
            let stored = index.all_stored().encode(level);
            self.ready.push_back(Ok((key.into(), stored.into())));
            self.extents = index.extents_from(0).cloned().collect();
        }
    }
}
