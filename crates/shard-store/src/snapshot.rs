//! Reads a snapshot of a shard's state, for a replica that needs entries that the log no longer has.
//! Reading blocks on the disk, but [`SnapshotReader::new`] does not.
//!
//! A snapshot is a sequence of key-value records, which [`state_keys`] describes. Messages travel as
//! whole chunks, so a body is sent and stored once. It has only those that the receiver [lacks](base).
//!
//! Invariant: each queue's messages are sent in ascending order of position. The chunks of an
//! interrupted transfer are therefore a valid base for the next one.
//!
//! Cost: a copy of the queue indexes. The reader pins only the data that it has yet to read.

pub mod base;
pub mod incoming;
pub(crate) mod pins;
pub mod staging;

use crate::checkpoint::state_keys;
use crate::chunk::{ChunkBuilder, ChunkSummary};
use crate::reclaim::jobs::{ExtentsByEntry, extents_by_entry, read_entry};
use crate::reclaim::packer::ChunkPacker;
use crate::reclaim::rewrite::LiveChunk;
use crate::{ChunkLayout, Generation, LogReader, ShardLogLimits, ShardReplica, corrupt_messages};
use base::SnapshotBase;
use bytes::Bytes;
use pins::{PinnedData, SnapshotPin};
use std::collections::VecDeque;
use std::sync::Arc;
use warren_model::{QueueId, mutant};
use warren_queue::index::{Extent, ExtentLocation};
use warren_queue::removed::RemovedSet;
use warren_queue::shard::ShardState;
use warren_storage::{DiskSpace, Space, StorageError};

/// The streams' copies of the log may take this multiple of the log size limit.
const STREAM_COPIES_FACTOR_MAX: u64 = 4;

/// A key and a value of a snapshot.
pub type Record = (Bytes, Bytes);

/// The record by which a receiver decides whether it has room for a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SnapshotSize {
    /// An estimate of the disk space that the snapshot takes.
    pub(crate) bytes: u64,
    /// Whether the shard has no quorum until a snapshot is installed.
    pub(crate) is_urgent: bool,
}

/// An iterator over a snapshot's records. Each call reads at most one chunk's worth of messages.
pub struct SnapshotReader {
    generation: Generation,
    log: LogReader,
    layout: ChunkLayout,
    /// The size of the chunks into which log entries are packed.
    chunk_bytes: u64,
    state: ShardState,
    /// The messages that the receiver has, which are omitted.
    base: SnapshotBase,
    has_keyed_messages: bool,
    /// The streams whose messages in the log get chunks of their own.
    streams: Vec<QueueId>,
    steps: VecDeque<Step>,
    ready: VecDeque<Record>,
    next_chunk: u64,
    /// An upper bound for the size of the log entries that hold messages.
    log_bytes: u64,
    pin: SnapshotPin,
}

enum Step {
    Index(QueueId),
    /// Sends the keyed messages of a queue in `from..until` one by one.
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
    pub fn new(
        replica: &mut ShardReplica,
        generation: Generation,
        log: LogReader,
        limits: ShardLogLimits,
    ) -> Self {
        let has_keyed_messages = !replica.store.keyed.is_empty();
        let (state, catalog) = (replica.state.clone(), replica.store.catalog.read());
        let mut steps = VecDeque::new();
        for (queue, _) in state.queues() {
            let (from, until) = (0, catalog.first_position(queue));
            steps.extend([Step::Index(queue), Step::Messages { queue, from, until }]);
        }
        steps.extend(catalog.summaries().cloned().map(Step::Chunk));
        steps.push_back(Step::Log(None));
        let pin = replica.pins.add(PinnedData {
            index: state.applied(),
            chunks: catalog.summaries().map(|chunk| chunk.number).collect(),
            has_keyed_messages,
            oldest_entry: state.oldest_entry(),
            is_resumable: !has_keyed_messages,
            ..PinnedData::default()
        });
        let log_bytes_max = limits.log_bytes_max.saturating_add(limits.checkpoint_bytes);
        Self {
            generation,
            log,
            layout: replica.store.layout.clone(),
            chunk_bytes: limits.chunk_bytes(),
            ready: first_records(&state),
            streams: separable_streams(&state, limits),
            state,
            steps,
            base: SnapshotBase::default(),
            has_keyed_messages,
            next_chunk: 0,
            log_bytes: replica.needed_log_bytes().min(log_bytes_max),
            pin,
        }
    }

    /// Returns the encoded set of the messages that the receiver may free before the transfer.
    pub fn offer(&self) -> Option<Bytes> {
        Some(RemovedSet::of(&self.state)?.encode().into())
    }

    /// Omits the messages that the receiver has, and announces the size of the others. Must be called
    /// before the first record is read.
    pub fn for_receiver(mut self, base: SnapshotBase, is_urgent: bool) -> Self {
        // A queue's keyed messages must precede all its chunks, including those that are kept.
        if !base.is_empty() && !self.has_keyed_messages {
            let mut pin = self.pin.lock();
            self.steps.retain(|step| match step {
                Step::Chunk(chunk) if !base.lacks_any(chunk) => {
                    pin.chunks.remove(&chunk.number);
                    false
                }
                Step::Chunk(_)
                | Step::Index(_)
                | Step::Messages { .. }
                | Step::Log(_)
                | Step::Packed(_) => true,
            });
            drop(pin);
            self.ready
                .push_back(record(state_keys::BASE, &[], base.encode()));
            (self.next_chunk, self.base) = (base.next_order, base);
        }
        let bytes = self.steps.iter().map(|step| self.estimate(step)).sum();
        let size = SnapshotSize { bytes, is_urgent };
        self.ready
            .push_back(record(state_keys::SIZE, &[], size.encode()));
        self
    }

    /// Estimates the disk space for the records of a step, without reading any message.
    fn estimate(&self, step: &Step) -> u64 {
        match step {
            Step::Index(queue) => self.state.queue(*queue).map_or(0, |index| {
                DiskSpace::state(index.keys_and_states_bytes()).bytes
            }),
            Step::Packed(_) => 0,
            Step::Messages { queue, until, .. } => {
                let extents = self.state.queue(*queue).into_iter();
                let keyed = extents
                    .flat_map(|index| index.extents_from(0))
                    .take_while(|extent| {
                        extent.location == ExtentLocation::Stored && extent.span().end <= *until
                    });
                keyed.map(Extent::live_bytes).sum()
            }
            Step::Chunk(chunk) => {
                let lacking = chunk.sections.iter().filter_map(|section| {
                    let first = section.positions.start;
                    let first = first.max(self.base.first_lacking(section.queue));
                    let index = self.state.queue(section.queue)?;
                    Some(index.live_in(first..section.positions.end))
                });
                // The dead messages may be the small ones, so an average could be far too low.
                let directory = chunk.offsets().end.div_ceil(chunk.messages().max(1));
                let message_bytes_max = u64::from(chunk.largest_value) + directory;
                chunk
                    .bytes
                    .min(lacking.sum::<u64>().saturating_mul(message_bytes_max))
            }
            Step::Log(_) => {
                let (mut shared, mut copies) = (0, 0);
                for (queue, index) in self.state.queues() {
                    let lacking = index
                        .extents_from(self.base.first_lacking(queue))
                        .filter(|extent| extent.location != ExtentLocation::Stored);
                    let bytes: u64 = lacking.map(Extent::live_bytes).sum();
                    match self.streams.binary_search(&queue) {
                        Ok(_) => copies += bytes,
                        Err(_) => shared += bytes,
                    }
                }
                self.log_bytes.min(shared) + copies
            }
        }
    }

    fn run(&mut self, step: Step) -> Result<(), StorageError> {
        let mut builder = ChunkBuilder::default();
        match step {
            Step::Index(queue) => {
                let index = self
                    .state
                    .queue(queue)
                    .map(|index| index.all_stored().encode());
                self.ready
                    .extend(index.map(|index| record(state_keys::QUEUE, &[queue.0], index)));
            }
            Step::Messages { queue, from, until } => {
                if let Some(from) = self.read_messages(queue, from, until)? {
                    self.steps.push_front(Step::Messages { queue, from, until });
                }
            }
            Step::Chunk(summary) => {
                // Keyed messages precede all chunks.
                self.pin.lock().has_keyed_messages = false;
                let chunk = LiveChunk::new(summary, &self.state);
                let first_lacking = |queue| self.base.first_lacking(queue);
                let messages = chunk.live_messages(&self.generation, first_lacking)?;
                chunk.copy_to(&mut builder, &self.generation, messages)?;
                self.pin.lock().chunks.remove(&chunk.summary.number);
            }
            Step::Log(entries) => {
                let entries = entries.unwrap_or_else(|| self.lacking_entries());
                self.pack_log(entries)?;
            }
            Step::Packed(packed) => builder = packed,
        }
        if let Some((_, chunk)) = builder.finish_in_order(self.next_chunk, &self.layout) {
            self.ready
                .push_back(record(state_keys::CHUNK, &[self.next_chunk], chunk));
            self.next_chunk += 1;
        }
        Ok(())
    }

    /// Lists the messages in the log that the receiver lacks. This changes the copy of the state, so it
    /// must follow all other steps.
    fn lacking_entries(&mut self) -> ExtentsByEntry {
        for (queue, index) in self.state.queues_mut() {
            index.discard(0..self.base.first_lacking(queue));
        }
        extents_by_entry(&self.state, u64::MAX)
    }

    /// Packs about one chunk's worth of the oldest entries, and schedules the rest.
    fn pack_log(&mut self, mut entries: ExtentsByEntry) -> Result<(), StorageError> {
        let (mut packer, mut bytes) = (ChunkPacker::new(self.streams.iter().copied()), 0);
        while bytes < self.chunk_bytes.max(1)
            && let Some((entry, extents)) = entries.pop_first()
        {
            let payload = read_entry(&self.generation, &self.log, entry);
            // An entry that the shard was allowed to purge is not damaged.
            if payload.is_err() && self.pin.lock().has_lost_log {
                return Err(StorageError::Closed);
            }
            bytes += packer.add_entry(&payload?, &extents);
        }
        let mut pin = self.pin.lock();
        let next = entries.keys().next().copied();
        (pin.has_keyed_messages, pin.oldest_entry) = (false, next.filter(|_| !pin.has_lost_log));
        drop(pin);
        if next.is_some() {
            self.steps.push_front(Step::Log(Some(entries)));
        }
        for builder in packer.into_builders() {
            self.steps.push_front(Step::Packed(builder));
        }
        Ok(())
    }

    /// Reads the next keyed message. Returns the position at which to continue.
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
        let Some(extent) = extent.filter(|extent| extent.location == ExtentLocation::Stored) else {
            return Ok(None);
        };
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
        self.ready
            .push_back(record(state_keys::MESSAGE, &[queue.0, position], value));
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
            let Some(step) = self.steps.pop_front() else {
                let mut pin = self.pin.lock();
                (pin.has_keyed_messages, pin.oldest_entry, pin.is_complete) = (false, None, true);
                return None;
            };
            if let Err(error) = self.run(step) {
                self.steps.clear();
                return Some(Err(error));
            }
        }
    }
}

impl SnapshotSize {
    fn encode(self) -> Vec<u8> {
        [&self.bytes.to_be_bytes()[..], &[self.is_urgent.into()]].concat()
    }

    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let (bytes, [is_urgent @ (0 | 1)]) = value.split_first_chunk()? else {
            return None;
        };
        Some(Self {
            bytes: u64::from_be_bytes(*bytes),
            is_urgent: *is_urgent == 1,
        })
    }
}

/// Returns the shard's streams in ascending order, or none if they share so many messages in the log that a copy for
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
    if let Some(index) = state.pruned_through() {
        records.push_back(record(
            state_keys::PRUNED,
            &[],
            index.to_be_bytes().to_vec(),
        ));
    }
    records
}

fn record(kind: u8, numbers: &[u64], value: impl Into<Bytes>) -> Record {
    let numbers = numbers.iter().flat_map(|number| number.to_be_bytes());
    (std::iter::once(kind).chain(numbers).collect(), value.into())
}
