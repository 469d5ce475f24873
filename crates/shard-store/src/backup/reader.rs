//! [`BackupReader`], which turns a [`ShardCopy`] into frames and releases its pin piece by piece.
//!
//! Invariant: after the last pass, every message to send has been returned or counted as
//! unreadable. Otherwise that pass fails.

use super::changes::{Baseline, Changes, GapOffsets, KeptCopy, edits_frame, passes_cut};
use super::frames::{exported_record, keys_frame, placement, queue_frame, tracking_frame};
use super::lookup::Lookup;
use super::shared_records::{SharedRecords, TimedRecord};
use super::{SelectedQueue, ShardCopy};
use crate::chunk::ChunkSummary;
use crate::corrupt_messages;
use crate::reclaim::jobs::{extents_by_entry, read_entry, records_of};
use crate::reclaim::rewrite::LiveChunk;
use crate::repair::MessageKey;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use warren_backup::{Amendment, Edit, Frame, KEYS_PER_FRAME, MessageFrame, Placement, QueueNumber};
use warren_model::stream::StreamPayload;
use warren_model::{QueueId, ShardId};
use warren_queue::index::{Extent, ExtentLocation};
use warren_queue::{Annotations, ExportedKey};
use warren_storage::StorageError;

/// A part of a shard's frames. `Queues` comes first, and the others in any order.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pass {
    /// The descriptions of the queues, or all changes of their state.
    Queues,
    /// The messages in the log, which are the newest.
    Log,
    /// The other messages, keys without messages, and the streams' named numbers.
    Stored,
}

/// Reads a [`ShardCopy`] as backup frames, one [`Pass`] after another.
pub struct BackupReader {
    copy: ShardCopy,
    /// The remaining work of each [`Pass`].
    steps: [VecDeque<Step>; 3],
    /// The rest of the chunk or entry that was read last.
    records: SharedRecords,
    /// Messages of the last record that need frames of their own, because they have annotations.
    annotated: Vec<(TimedRecord, MessageKey, Annotations)>,
    lookup: Lookup,
    offsets: GapOffsets,
    /// Set if the reader returns changes.
    increment: Option<Increment>,
    /// The number of returned messages, by queue.
    returned: BTreeMap<QueueId, u64>,
    /// The queues that were found to be damaged before the first pass.
    damaged: BTreeSet<QueueId>,
    /// The number of skipped messages, or `None` if an unreadable message is an error.
    unreadable: Option<u64>,
}

/// The part of a copy that a follower lacks.
struct Increment {
    queues: Vec<SelectedQueue>,
    /// Only these queues have messages to send, from these positions on.
    cuts: BTreeMap<QueueId, u64>,
    messages: u64,
    memory_bytes: u64,
}

enum Step {
    Queue(SelectedQueue),
    Change(Box<Frame>),
    Amendment(MessageKey),
    Entry(u64, Vec<(QueueId, Extent)>),
    /// The keyed messages at these positions.
    Keyed(QueueId, Range<u64>),
    Chunk(Arc<ChunkSummary>),
    /// The keys without messages that follow this one.
    Keys(QueueId, Option<ExportedKey>),
    Tracking(QueueId),
}

impl Pass {
    /// Returns the frame that must precede the messages of this pass.
    pub fn section(self, shard: ShardId) -> Option<Frame> {
        let stored = 2 * u32::from(shard.0);
        match self {
            Self::Queues => None,
            Self::Log => Some(Frame::Section(stored + 1)),
            Self::Stored => Some(Frame::Section(stored)),
        }
    }
}

impl BackupReader {
    /// Creates a reader for the messages of `queues`.
    pub fn new(mut copy: ShardCopy, queues: Vec<SelectedQueue>) -> Result<Self, StorageError> {
        copy.retain(&queues);
        Self::open(copy, queues, None)
    }

    /// Creates a reader for what a follower lacks of `queues`. Its message frames have no state. It
    /// leaves out the [damaged](Self::damaged) queues, and skips other unreadable messages.
    pub fn of_changes(
        mut copy: ShardCopy,
        mut queues: Vec<SelectedQueue>,
        baseline: &Baseline<'_>,
    ) -> Result<Self, StorageError> {
        copy.retain(&queues);
        let mut reader = Self::open(copy, queues.clone(), Some(0))?;
        let (copy, damaged) = (&reader.copy, &mut reader.damaged);
        let changes = Changes::between(baseline, copy, &reader.offsets, &queues, damaged);
        queues.retain(|queue| !damaged.contains(&QueueId(queue.id)));
        let [state, log, stored] = &mut reader.steps;
        let frames = changes.frames.into_iter().map(Box::new).map(Step::Change);
        let amendments = changes.annotated.into_iter().map(Step::Amendment);
        *state = frames.chain(amendments).collect();
        for steps in [log, stored] {
            steps.retain_mut(|step| step.narrow_to(&changes.cuts));
        }
        reader.increment = Some(Increment {
            queues,
            cuts: changes.cuts,
            messages: changes.messages,
            memory_bytes: changes.memory_bytes,
        });
        Ok(reader)
    }

    /// Reads an ordinary backup of `queues` into memory without releasing any data, and returns the
    /// copy. Tests compare a follower's instants with the result.
    pub fn read_whole(
        mut copy: ShardCopy,
        queues: Vec<SelectedQueue>,
    ) -> Result<(Vec<Frame>, ShardCopy), StorageError> {
        let pin = std::mem::take(&mut copy.pin);
        let (mut reader, mut frames) = (Self::new(copy, queues)?, Vec::new());
        for pass in [Pass::Queues, Pass::Stored, Pass::Log] {
            while let Some(frame) = reader.next(pass)? {
                frames.push(frame);
            }
        }
        reader.copy.pin = pin;
        Ok((frames, reader.copy))
    }

    /// Releases all data. If the reader returns changes, its indexes remain for the next comparison.
    pub fn into_kept(self) -> Option<KeptCopy> {
        Some(KeptCopy {
            state: self.copy.state,
            queues: self.increment?.queues,
            offsets: self.offsets,
        })
    }

    /// Returns a reader that skips unreadable messages. Those that an earlier reader has met make their
    /// queues [damaged](Self::damaged). If it meets [others](Self::unreadable), its frames are valid only
    /// if [`Pass::Stored`] precedes [`Pass::Log`], because a gap changes the stream entry after it.
    pub fn salvaging(
        mut copy: ShardCopy,
        queues: Vec<SelectedQueue>,
    ) -> Result<Self, StorageError> {
        copy.retain(&queues);
        let (mut lookup, mut lost) = (Lookup::default(), BTreeMap::<_, Vec<_>>::new());
        for (queue, _) in copy.state.queues() {
            for position in lookup.still_unreadable(&copy, queue, |_| true) {
                lost.entry(queue).or_default().push(position);
            }
        }
        let damaged = Vec::from_iter(lost.keys().copied());
        copy.remove(lost);
        let mut reader = Self::open(copy, queues, Some(0))?;
        reader.damaged.extend(damaged);
        Ok(reader)
    }

    fn open(
        copy: ShardCopy,
        queues: Vec<SelectedQueue>,
        unreadable: Option<u64>,
    ) -> Result<Self, StorageError> {
        let entries = extents_by_entry(&copy.state, u64::MAX).into_iter();
        let mut reader = Self {
            steps: [
                queues.into_iter().map(Step::Queue).collect(),
                entries
                    .map(|(index, extents)| Step::Entry(index, extents))
                    .collect(),
                stored_steps(&copy),
            ],
            copy,
            records: SharedRecords::default(),
            annotated: Vec::new(),
            lookup: Lookup::default(),
            offsets: BTreeMap::new(),
            increment: None,
            returned: BTreeMap::new(),
            damaged: BTreeSet::new(),
            unreadable,
        };
        reader.resolve_gaps()?;
        Ok(reader)
    }

    /// Returns the copy that is being read.
    pub fn copy(&self) -> &ShardCopy {
        &self.copy
    }

    /// Returns the number of messages in all passes.
    pub fn messages(&self) -> u64 {
        let increment = self.increment.as_ref();
        increment.map_or_else(|| self.copy.messages(), |increment| increment.messages)
    }

    /// Estimates the memory of the copy and of its changes.
    pub fn memory_bytes(&self) -> u64 {
        let changes = self.increment.as_ref();
        self.copy.memory_bytes() + changes.map_or(0, |increment| increment.memory_bytes)
    }

    /// Returns the queues whose damage was known before the first pass. [`Self::messages`] allows for it.
    pub fn damaged(&self) -> &BTreeSet<QueueId> {
        &self.damaged
    }

    /// Returns the number of messages that the passes have failed to read.
    pub fn unreadable(&self) -> u64 {
        self.unreadable.unwrap_or(0)
    }

    /// Returns the next frame of a pass. A pass must end before another begins.
    pub fn next(&mut self, pass: Pass) -> Result<Option<Frame>, StorageError> {
        loop {
            if let Some((timed, keys)) = self.next_record() {
                return Ok(Some(self.message_frame(timed, &keys)));
            }
            self.records = SharedRecords::default();
            let Some(step) = self.steps[pass as usize].pop_front() else {
                return self.check_count().map(|()| None);
            };
            if let Some(frame) = self.run(step)? {
                return Ok(Some(frame));
            }
        }
    }

    /// Returns the next record that has been read, with the messages that share it.
    fn next_record(&mut self) -> Option<(TimedRecord, Vec<MessageKey>)> {
        if let Some(Increment { cuts, .. }) = &self.increment {
            return self.records.find_map(|(timed, mut keys)| {
                keys.retain(|key| passes_cut(cuts, *key));
                (!keys.is_empty()).then_some((timed, keys))
            });
        }
        if self.annotated.is_empty() {
            let (timed, mut keys) = self.records.next()?;
            keys.retain(|&key| {
                let index = self.copy.state.queue(key.0);
                let added = index.and_then(|index| index.annotations_of(key.1));
                self.annotated
                    .extend(added.map(|added| (timed.clone(), key, added.clone())));
                added.is_none()
            });
            if !keys.is_empty() {
                return Some((timed, keys));
            }
        }
        let (mut timed, key, added) = self.annotated.pop()?;
        timed.record = added.apply_to(&timed.record).unwrap_or(timed.record);
        Some((timed, vec![key]))
    }

    /// Returns a step's frame, or puts its messages into `self.records`.
    fn run(&mut self, step: Step) -> Result<Option<Frame>, StorageError> {
        let state = &self.copy.state;
        match step {
            Step::Queue(queue) => {
                let index = state.queue(QueueId(queue.id));
                return Ok(Some(queue_frame(queue, index)));
            }
            Step::Change(frame) => return Ok(Some(*frame)),
            Step::Amendment(key) => return Ok(self.read_amendment(key)),
            Step::Tracking(id) => {
                return Ok(state
                    .stream(id)
                    .and_then(|stream| tracking_frame(id, stream)));
            }
            Step::Keys(queue, after) => return Ok(self.next_keys(queue, after)),
            Step::Entry(index, extents) => self.read_entry(index, &extents)?,
            Step::Keyed(queue, positions) => self.read_keyed(queue, positions)?,
            Step::Chunk(summary) => self.read_chunk(summary)?,
        }
        Ok(None)
    }

    fn read_amendment(&mut self, key: MessageKey) -> Option<Frame> {
        let Ok(TimedRecord { record, .. }) = self.lookup.read(&self.copy, key) else {
            self.unreadable = Some(self.unreadable() + 1);
            return None;
        };
        let index = self.copy.state.queue(key.0);
        let annotated = index.and_then(|index| index.annotations_of(key.1)?.apply_to(&record));
        let amendment = Amendment::of(&exported_record(annotated.unwrap_or(record)));
        amendment.map(|found| edits_frame(key.0, vec![Edit::Amended(key.1, Box::new(found))]))
    }

    fn next_keys(&mut self, queue: QueueId, after: Option<ExportedKey>) -> Option<Frame> {
        let keys = self.copy.state.queue(queue)?.keys_without_message(after);
        let keys = Vec::from_iter(keys.take(KEYS_PER_FRAME));
        self.steps[Pass::Stored as usize].push_front(Step::Keys(queue, Some(*keys.last()?)));
        Some(keys_frame(queue, &keys))
    }

    fn read_entry(
        &mut self,
        index: u64,
        extents: &[(QueueId, Extent)],
    ) -> Result<(), StorageError> {
        if let Ok(payload) = &read_entry(&self.copy.generation, &self.copy.log, index) {
            self.records = SharedRecords::new(extents.iter().flat_map(|(queue, extent)| {
                records_of(extent, payload).map(move |(position, range)| {
                    let (record, arrived_ms) = (payload.slice(range), extent.summary.arrived_ms);
                    ((*queue, position), TimedRecord { record, arrived_ms })
                })
            }));
        } else {
            self.read_each(extents.iter().flat_map(|(queue, extent)| {
                live_from(extent, 0).map(|position| (*queue, position))
            }))?;
        }
        let has_more = !self.steps[Pass::Log as usize].is_empty();
        self.copy.pin.lock().oldest_entry = has_more.then_some(index + 1);
        Ok(())
    }

    fn read_keyed(&mut self, queue: QueueId, positions: Range<u64>) -> Result<(), StorageError> {
        let next = self
            .copy
            .state
            .queue(queue)
            .into_iter()
            .flat_map(|index| index.extents_from(positions.start))
            .take_while(|extent| extent.location == ExtentLocation::Stored)
            .find_map(|extent| live_from(extent, positions.start).next());
        let steps = &mut self.steps[Pass::Stored as usize];
        let Some(position) = next.filter(|position| positions.contains(position)) else {
            self.copy.pin.lock().has_keyed_messages =
                matches!(steps.front(), Some(Step::Keyed(..)));
            return Ok(());
        };
        steps.push_front(Step::Keyed(queue, position + 1..positions.end));
        self.read_each([(queue, position)])
    }

    fn read_chunk(&mut self, summary: Arc<ChunkSummary>) -> Result<(), StorageError> {
        let chunk = LiveChunk::new(summary, &self.copy.state);
        match chunk.live_values(&self.copy.generation) {
            Ok(values) => {
                let records = values.map(|(key, value)| (key, TimedRecord::from_stored(&value)));
                self.records = SharedRecords::new(records);
            }
            // The bad block may hold none of the wanted messages.
            Err(_) => self.read_each(chunk.keys())?,
        }
        self.copy.pin.lock().chunks.remove(&chunk.summary.number);
        Ok(())
    }

    /// Reads messages one by one. Those that are skipped leave the copy.
    fn read_each(
        &mut self,
        keys: impl IntoIterator<Item = MessageKey>,
    ) -> Result<(), StorageError> {
        let (mut intact, mut lost) = (Vec::new(), BTreeMap::<QueueId, Vec<u64>>::new());
        // Each lookup has its own buffer, which would multiply a record that many queues share.
        let mut distinct = BTreeMap::new();
        let cuts = self.increment.as_ref().map(|increment| &increment.cuts);
        let is_wanted = |key: &MessageKey| cuts.is_none_or(|cuts| passes_cut(cuts, *key));
        for key in keys.into_iter().filter(is_wanted) {
            match (self.lookup.read(&self.copy, key), &mut self.unreadable) {
                (Ok(timed), _) => {
                    let identity = (timed.record.clone(), timed.arrived_ms);
                    intact.push((key, distinct.entry(identity).or_insert(timed).clone()));
                }
                (Err(error), None) => return Err(error),
                (Err(_), Some(unreadable)) => {
                    *unreadable += 1;
                    lost.entry(key.0).or_default().push(key.1);
                }
            }
        }
        self.records = SharedRecords::new(intact);
        if lost.is_empty() {
            return Ok(());
        }
        self.copy.remove(lost);
        self.resolve_gaps()
    }

    /// Finds the offsets after the streams' gaps. Like a stream's readers, it counts back from the end
    /// of the gap's block, and takes a lost entry for one message.
    fn resolve_gaps(&mut self) -> Result<(), StorageError> {
        for (queue, index) in self.copy.state.queues() {
            let Some(stream) = index.stream() else {
                continue;
            };
            for first in index.positions_after_gaps() {
                if self.offsets.contains_key(&(queue, first)) {
                    continue;
                }
                let (end, mut later) = (stream.end_of_block_at(first - 1), 0);
                for position in first..end.position {
                    let read = |_| self.lookup.read(&self.copy, (queue, position));
                    later += match index.find(position).map(read) {
                        None => 1,
                        Some(Ok(timed)) => StreamPayload::of(&timed.record).records(),
                        Some(Err(error)) if self.unreadable.is_none() => return Err(error),
                        Some(Err(_)) => {
                            self.damaged.insert(queue);
                            1
                        }
                    };
                }
                self.offsets
                    .insert((queue, first), end.offset.saturating_sub(later));
            }
        }
        Ok(())
    }

    fn message_frame(&mut self, timed: TimedRecord, keys: &[MessageKey]) -> Frame {
        let placements = Vec::from_iter(keys.iter().filter_map(|&(queue, position)| {
            if self.increment.is_some() {
                return Some(Placement::new(QueueNumber(queue.0), position));
            }
            Some(Placement {
                offset: self.offsets.get(&(queue, position)).copied(),
                ..placement(queue, self.copy.state.queue(queue)?, position)
            })
        }));
        for placement in &placements {
            *self.returned.entry(QueueId(placement.queue.0)).or_default() += 1;
        }
        Frame::Message(MessageFrame {
            arrived_ms: timed.arrived_ms,
            placements,
            record: exported_record(timed.record),
        })
    }

    /// After the last pass, looks for live messages that no chunk or entry has.
    fn check_count(&mut self) -> Result<(), StorageError> {
        if self.steps.iter().any(|steps| !steps.is_empty()) {
            return Ok(());
        }
        let cuts = self.increment.as_ref().map(|increment| &increment.cuts);
        for (queue, index) in self.copy.state.queues() {
            let Some(cut) = cuts.map_or(Some(0), |cuts| cuts.get(&queue).copied()) else {
                continue;
            };
            let live = index.live_in(cut..index.next());
            let returned = self.returned.insert(queue, live).unwrap_or(0);
            if returned == live {
                continue;
            }
            for extent in index.extents_from(cut) {
                live_from(extent, cut).for_each(|at| self.copy.failed_reads.add(queue, at));
            }
            let Some(unreadable) = &mut self.unreadable else {
                let (queue, shard) = (queue.0, self.copy.generation.shard.0);
                return Err(corrupt_messages(format!(
                    "found {returned} of the {live} messages of queue {queue} of shard {shard}"
                )));
            };
            *unreadable += live.abs_diff(returned);
        }
        Ok(())
    }
}

impl Step {
    /// Restricts a step to the messages from the cuts on. Returns whether it has any.
    fn narrow_to(&mut self, cuts: &BTreeMap<QueueId, u64>) -> bool {
        let ends_above_cut =
            |queue: &QueueId, end: u64| cuts.get(queue).is_some_and(|cut| *cut < end);
        match self {
            Self::Entry(_, extents) => {
                extents.retain(|(queue, extent)| ends_above_cut(queue, extent.end()));
                !extents.is_empty()
            }
            Self::Keyed(queue, positions) => {
                positions.start = cuts.get(queue).copied().unwrap_or(u64::MAX);
                !positions.is_empty()
            }
            Self::Chunk(summary) => {
                let mut sections = summary.sections.iter();
                sections.any(|section| ends_above_cut(&section.queue, section.positions.end))
            }
            Self::Queue(_)
            | Self::Change(_)
            | Self::Amendment(_)
            | Self::Keys(..)
            | Self::Tracking(_) => false,
        }
    }
}

fn stored_steps(copy: &ShardCopy) -> VecDeque<Step> {
    // A queue's keyed messages precede its chunks.
    let keyed = copy
        .keyed
        .iter()
        .map(|(queue, until)| Step::Keyed(*queue, 0..*until));
    let mut steps = VecDeque::from_iter(keyed.chain(copy.chunks.iter().cloned().map(Step::Chunk)));
    for (id, index) in copy.state.queues() {
        steps.extend((index.key_bytes() > 0).then_some(Step::Keys(id, None)));
        steps.extend(index.stream().map(|_| Step::Tracking(id)));
    }
    steps
}

/// Returns an extent's live positions from `first` on.
fn live_from(extent: &Extent, first: u64) -> impl Iterator<Item = u64> {
    (first.max(extent.first)..extent.end())
        .filter(|position| extent.is_live((position - extent.first) as u32))
}
