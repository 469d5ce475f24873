//! Snapshots, for a replica that needs entries that the log no longer has: reading one from the
//! current state, and staging and installing a received one. Everything here blocks on the disk,
//! except [`SnapshotReader::new`].
//!
//! A snapshot is a sequence of key-value records, which [`state_keys`] describes. From feature
//! level 7, messages travel as whole chunks, so a body is sent and stored once.
//! From level 8, a shard with a stream sends only what the receiver [lacks](super::base).

use super::base::SnapshotBase;
use super::checkpoint;
use super::chunk::{ChunkBuilder, ChunkSummary};
use super::chunk_io::{list_chunks, remove_chunks};
use super::jobs::{ExtentsByEntry, extents_by_entry, read_entry, records_of, value_of};
use super::packer::ChunkPacker;
use super::rewrite::LiveChunk;
use super::{Generation, LogReader, corrupt_messages, state_keys};
use crate::config::ShardLogLimits;
use crate::worker::ShardReplica;
use bytes::Bytes;
use std::collections::VecDeque;
use std::sync::Arc;
use warren_model::{FeatureLevel, QueueId, mutant};
use warren_queue::index::ExtentLocation;
use warren_queue::shard::ShardState;
use warren_storage::{Space, StorageError, StorageLocation};

/// The streams' copies of the log may take this multiple of the log size limit.
const STREAM_COPIES_FACTOR_MAX: u64 = 4;

type Record = (Bytes, Bytes);

/// An iterator over a snapshot's records. Each call reads at most one chunk's worth of messages.
pub(crate) struct SnapshotReader {
    generation: Generation,
    log: LogReader,
    level: FeatureLevel,
    /// The size of the chunks into which log entries are packed, or `None` if the receiver cannot
    /// read chunks.
    chunk_bytes: Option<u64>,
    state: ShardState,
    /// The messages that the receiver has, which are omitted.
    base: SnapshotBase,
    has_keyed_messages: bool,
    /// The streams whose messages in the log get chunks of their own.
    streams: Vec<QueueId>,
    steps: VecDeque<Step>,
    ready: VecDeque<Record>,
    next_chunk: u64,
    /// The log entry read last, cached because it can hold many extents of a queue.
    entry: Option<(u64, Bytes)>,
    /// Prevents deletion of the log entries and stored messages that the snapshot refers to.
    _pin: Arc<()>,
}

enum Step {
    Index(QueueId),
    /// Sends the messages of a queue in `from..until` one by one.
    Messages {
        queue: QueueId,
        from: u64,
        until: u64,
    },
    Chunk(Arc<ChunkSummary>),
    /// Packs the messages in the log into chunks. The entries are listed when the step starts.
    Log(Option<ExtentsByEntry>),
    /// Sends one of those chunks.
    Packed(ChunkBuilder),
}

impl SnapshotReader {
    /// Captures the replica's current state.
    pub(crate) fn new(
        replica: &mut ShardReplica,
        generation: Generation,
        log: LogReader,
        (limits, level): (ShardLogLimits, FeatureLevel),
    ) -> Self {
        let pin = Arc::new(());
        replica.snapshot_pins.push(Arc::downgrade(&pin));
        let uses_chunks = replica.store.uses_chunks(level);
        let (state, catalog) = (replica.state.clone(), replica.store.catalog.read());
        let mut steps = VecDeque::new();
        for (queue, _) in state.queues() {
            let (from, until) = (0, catalog.first_position(queue));
            steps.extend([Step::Index(queue), Step::Messages { queue, from, until }]);
        }
        steps.extend(catalog.summaries().cloned().map(Step::Chunk));
        steps.extend(uses_chunks.then_some(Step::Log(None)));
        Self {
            generation,
            log,
            level,
            chunk_bytes: uses_chunks.then(|| limits.chunk_bytes()),
            ready: first_records(&state),
            streams: separable_streams(&state, limits),
            state,
            steps,
            base: SnapshotBase::default(),
            has_keyed_messages: !replica.store.keyed.is_empty(),
            next_chunk: 0,
            entry: None,
            _pin: pin,
        }
    }

    /// Whether to ask the receiver for its base. Streams keep their messages for long, so a
    /// returning replica has most of them. A stream also proves that the cluster is at level 8.
    pub(crate) fn wants_base(&self) -> bool {
        (self.state.queues()).any(|(_, index)| index.stream().is_some())
    }

    /// Omits the messages that the receiver has. Must be called before the first record is read.
    pub(crate) fn with_base(mut self, base: SnapshotBase) -> Self {
        // A queue's keyed messages must precede all its chunks, including those that are kept.
        if base.is_empty() || self.has_keyed_messages || self.chunk_bytes.is_none() {
            return self;
        }
        (self.steps).retain(|step| !matches!(step, Step::Chunk(chunk) if !base.lacks_any(chunk)));
        (self.ready).push_back(record(state_keys::BASE, &[], base.encode()));
        (self.next_chunk, self.base) = (base.next_order, base);
        self
    }

    fn run(&mut self, step: Step) -> Result<(), StorageError> {
        let mut builder = ChunkBuilder::default();
        match step {
            Step::Index(queue) => {
                let index = self
                    .state
                    .queue(queue)
                    .map(|index| index.all_stored().encode(self.level));
                (self.ready)
                    .extend(index.map(|index| record(state_keys::QUEUE, &[queue.0], index)));
            }
            Step::Messages { queue, from, until } => {
                if let Some(from) = self.read_messages(queue, from, until)? {
                    self.steps.push_front(Step::Messages { queue, from, until });
                }
            }
            Step::Chunk(summary) => {
                let chunk = LiveChunk::new(summary, &self.state);
                let mut messages = chunk.live_messages(&self.generation)?;
                messages.retain(|message| self.base.lacks(message.queue, message.position));
                chunk.copy_to(&mut builder, &self.generation, &messages)?;
            }
            Step::Log(entries) => {
                self.pack_log(entries.unwrap_or_else(|| extents_by_entry(&self.state, u64::MAX)))?;
            }
            Step::Packed(packed) => builder = packed,
        }
        if let Some((_, chunk)) = builder.finish(self.next_chunk) {
            self.ready
                .push_back(record(state_keys::CHUNK, &[self.next_chunk], chunk));
            self.next_chunk += 1;
        }
        Ok(())
    }

    /// Packs about one chunk's worth of the oldest entries, and schedules the rest.
    fn pack_log(&mut self, mut entries: ExtentsByEntry) -> Result<(), StorageError> {
        let (mut packer, mut bytes) = (ChunkPacker::new(self.streams.iter().copied()), 0);
        while let Some((entry, mut extents)) = entries.pop_first() {
            // Entries move to chunks whole, so the receiver has all of an extent or none.
            extents.retain(|(queue, extent)| self.base.lacks(*queue, extent.first));
            bytes += packer.add_entry(&read_entry(&self.generation, &self.log, entry)?, &extents);
            if Some(bytes) >= self.chunk_bytes {
                self.steps.push_front(Step::Log(Some(entries)));
                break;
            }
        }
        for builder in packer.into_builders() {
            self.steps.push_front(Step::Packed(builder));
        }
        Ok(())
    }

    /// Reads the next keyed message, or the next extent in the log unless chunks will carry it.
    /// Returns the position at which to continue.
    fn read_messages(
        &mut self,
        queue: QueueId,
        from: u64,
        until: u64,
    ) -> Result<Option<u64>, StorageError> {
        let extent = self
            .state
            .queue(queue)
            .and_then(|index| index.extents_from(from).next());
        let Some(extent) = extent else {
            return Ok(None);
        };
        let message = |position, value| record(state_keys::MESSAGE, &[queue.0, position], value);
        if let ExtentLocation::Entry { index, .. } = extent.location {
            if self.chunk_bytes.is_some() {
                return Ok(None);
            }
            let payload = match self.entry.take() {
                Some((cached, payload)) if cached == index => payload,
                Some(_) | None => read_entry(&self.generation, &self.log, index)?,
            };
            for (position, range) in records_of(extent, &payload) {
                self.ready
                    .push_back(message(position, value_of(extent, &payload, range)));
            }
            self.entry = Some((index, payload));
            return Ok(Some(extent.end()));
        }
        let is_live = |position: &u64| extent.is_live((position - extent.first) as u32);
        let Some(position) = (from.max(extent.first)..extent.end().min(until)).find(is_live) else {
            return Ok(Some(extent.end()).filter(|end| *end < until));
        };
        let Generation {
            store,
            shard,
            number,
        } = &self.generation;
        let key = state_keys::message_key(*shard, *number, queue, position);
        let value = store.get(Space::Message, &key)?.ok_or_else(|| {
            let (queue, shard) = (queue.0, shard.0);
            corrupt_messages(format!(
                "message {position} of queue {queue} of shard {shard} is missing"
            ))
        })?;
        self.ready.push_back(message(position, value));
        Ok(Some(position + 1))
    }
}

impl Iterator for SnapshotReader {
    type Item = Result<Record, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(record) = self.ready.pop_front() {
                return Some(Ok(record));
            }
            let step = self.steps.pop_front()?;
            if let Err(error) = self.run(step) {
                self.steps.clear();
                return Some(Err(error));
            }
        }
    }
}

/// Returns the shard's streams, or none if they share so many messages in the log that a copy for
/// each could fill the receiver's disk.
fn separable_streams(state: &ShardState, limits: ShardLogLimits) -> Vec<QueueId> {
    let streams = || state.queues().filter(|(_, index)| index.stream().is_some());
    let extents = streams().flat_map(|(_, index)| index.in_log(u64::MAX));
    let copies: u64 = extents.map(|(_, extent)| extent.live_bytes()).sum();
    if copies
        > limits
            .log_bytes_max
            .saturating_mul(STREAM_COPIES_FACTOR_MAX)
    {
        return Vec::new();
    }
    streams().map(|(id, _)| id).collect()
}

fn first_records(state: &ShardState) -> VecDeque<Record> {
    let mut sessions = state_keys::encode_sessions(state.sessions());
    if mutant!(DedupLostInView) {
        sessions = state_keys::encode_sessions(std::iter::empty());
    }
    let mut records = VecDeque::from([
        record(
            state_keys::APPLIED,
            &[],
            state.applied().to_be_bytes().to_vec(),
        ),
        record(state_keys::SESSIONS, &[], sessions),
    ]);
    if !state.refusals().is_empty() {
        records.push_back(record(state_keys::REFUSALS, &[], state.refusals().encode()));
    }
    records
}

fn record(kind: u8, numbers: &[u64], value: impl Into<Bytes>) -> Record {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    (std::iter::once(kind).chain(numbers).collect(), value.into())
}

/// Returns the applied index of a snapshot, given its first records.
pub(crate) fn applied_index(records: &[Record]) -> Option<u64> {
    let (_, index) = records
        .iter()
        .find(|(key, _)| key[..] == [state_keys::APPLIED])?;
    Some(u64::from_be_bytes(*index.first_chunk()?))
}

/// Deletes whatever is staged in a generation that is not current.
pub(crate) fn discard_staged(staged: &Generation) -> Result<(), StorageError> {
    let Generation {
        store,
        shard,
        number,
    } = staged;
    store.write_spaces(state_keys::delete_generation(*shard, *number))?;
    let chunks = list_chunks(&**store, *shard)?.into_iter();
    remove_chunks(&**store, chunks.filter(|chunk| chunk.generation == *number))
}

/// Writes records of a received snapshot to a generation that is not current. Staging a record
/// again has no effect.
pub(crate) fn stage(
    staged: &Generation,
    records: Vec<Record>,
    limits: ShardLogLimits,
) -> Result<(), StorageError> {
    let Generation {
        store,
        shard,
        number,
    } = staged;
    let mut batches = Vec::new();
    for (key, value) in records {
        let (space, write) = match key.split_first() {
            // `KeptChunks` stages what this record stands for.
            Some((&state_keys::BASE, [])) => continue,
            Some((&state_keys::CHUNK, order)) => {
                let order = order.try_into().map(u64::from_be_bytes).ok();
                let summary = (order.filter(|order| Generation::is_own(*order)))
                    .and_then(|order| ChunkSummary::decode(order, &value))
                    .filter(|summary| summary.bytes == value.len() as u64)
                    .ok_or_else(|| invalid_record(&key))?;
                staged.put_chunk(summary.number, value, limits)?;
                let write = state_keys::set_chunk(*shard, *number, summary.number, Some(&summary));
                (Space::Queue, write)
            }
            Some(_) | None => state_keys::staging_write(*shard, *number, &key, value)
                .ok_or_else(|| invalid_record(&key))?,
        };
        batches.push((space, vec![write]));
    }
    store.write_spaces(batches)
}

/// Atomically and durably makes a staged snapshot current, deletes the previous generation, and
/// returns the new replica.
pub(crate) fn install(staged: &Generation, position: &[u8]) -> Result<ShardReplica, StorageError> {
    let Generation {
        store,
        shard,
        number,
    } = staged;
    let applied = state_keys::staged_applied(&**store, *shard, *number)?;
    let mut batches = state_keys::delete_generation(*shard, number - 1);
    batches.push((
        Space::Queue,
        state_keys::put_position(*shard, *number, applied, position),
    ));
    store.write_spaces(batches)?;
    store.sync()?;
    Ok(checkpoint::load(store, *shard)?.0)
}

fn invalid_record(key: &[u8]) -> StorageError {
    StorageError::Corrupt {
        detail: format!("invalid record {} in a shard snapshot", key.escape_ascii()),
        location: StorageLocation::State {
            space: Space::Queue,
        },
    }
}
