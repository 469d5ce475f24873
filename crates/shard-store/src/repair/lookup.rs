//! Looks up the messages that a peer needs for a repair, wherever this replica has them.
//!
//! The worker plans a [`MessageLookup`], and a blocking thread runs it. The peer may remove a message
//! for good if all replicas lack it, so every doubt is answered with [`Answer::Unknown`].

use super::salvage::{EntryMessages, Salvage};
use super::{DamagedSource, MessageKey, Patch};
use crate::checkpoint::state_keys;
use crate::chunk::ChunkSummary;
use crate::{Generation, LogReader, ShardReplica};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::entry::{EARLY_MAX, EntryOp, EntryReader};
use warren_queue::index::{ExtentLocation, QueueIndex};
use warren_storage::Space;

/// A lookup reads no further source once its values have this size.
const VALUE_BYTES_MAX: u64 = 4 << 20;
/// Maximum chunks that one lookup reads.
const CHUNKS_MAX: usize = 8;
/// Maximum entries that one lookup reads for values, and again to search the unapplied log.
const ENTRIES_MAX: usize = 1024;

/// A replica's answer for one message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The message is the value with this index.
    Value(u32),
    /// The replica's copy is permanently damaged.
    Lost,
    /// The message is not in the replica's state, and cannot be in the rest of its log.
    NotReceived,
    /// The response had no room for the message.
    Deferred,
    /// The message has been removed, or the replica does not know yet whether it has a copy.
    Unknown,
}

/// A replica's answers, in the order of the request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Answers {
    /// The index of the last entry that the replica has received.
    pub last_entry: u64,
    /// The stored values to which the answers refer.
    pub values: Vec<Bytes>,
    /// The answer for each message.
    pub answers: Vec<Answer>,
}

/// A copy of all that is needed to answer a request.
pub struct MessageLookup {
    keys: Vec<MessageKey>,
    sources: BTreeMap<DamagedSource, SourceLookup>,
    /// The indexes in `keys` of the messages that may have keys of their own in the state store.
    keyed: Vec<usize>,
    /// Those of the messages that are not applied yet, and how many unused positions precede each.
    unapplied: Vec<(usize, u64)>,
    applied: u64,
}

#[derive(Default)]
struct SourceLookup {
    /// Indexes in the request.
    slots: Vec<usize>,
    chunk: Option<Arc<ChunkSummary>>,
    /// Whether the chunk belongs to a snapshot that is not installed yet.
    is_staged: bool,
    entry: EntryMessages,
    known: Arc<Patch>,
    is_permanent: bool,
}

impl ShardReplica {
    /// Plans the lookup of `keys`, which are sorted.
    pub fn plan_lookup(&self, keys: Vec<MessageKey>, generation: &Generation) -> MessageLookup {
        let (mut keyed, mut unapplied) = (Vec::new(), Vec::<(usize, u64)>::new());
        let mut sources = BTreeMap::<DamagedSource, SourceLookup>::new();
        let catalog = self.store.catalog.read();
        for (slot, &(queue, position)) in keys.iter().enumerate() {
            let index = self.state.queue(queue);
            let Some((extent, _)) = index.and_then(|index| index.find(position)) else {
                let ahead = position.checked_sub(index.map_or(1, QueueIndex::next));
                unapplied.extend(ahead.map(|ahead| (slot, ahead)));
                continue;
            };
            if let ExtentLocation::Entry { index, .. } = extent.location {
                let source = sources.entry(DamagedSource::Entry(index)).or_default();
                let last = source.entry.extents.last();
                if last.is_none_or(|(of, last)| (*of, last.first) != (queue, extent.first)) {
                    source.entry.extents.push((queue, extent.clone()));
                    (source.entry.index, source.entry.cached) =
                        (index, self.recent.get(index).cloned());
                }
                source.slots.push(slot);
            } else if let Some(chunk) = catalog.find(queue, position) {
                let id = generation.chunk_id(chunk.number);
                let source = sources.entry(DamagedSource::Chunk(id)).or_default();
                source.chunk.get_or_insert_with(|| chunk.clone());
                source.slots.push(slot);
            } else {
                keyed.push(slot);
            }
        }
        // An interrupted snapshot may have brought the last intact copy.
        for chunk in self.incoming.staged_chunks() {
            for section in &chunk.sections {
                let first =
                    |at| unapplied.partition_point(|(slot, _)| keys[*slot] < (section.queue, at));
                let covered = first(section.positions.start)..first(section.positions.end);
                for (slot, _) in unapplied.drain(covered) {
                    let id = generation.next().chunk_id(chunk.number);
                    let source = sources.entry(DamagedSource::Chunk(id)).or_default();
                    source.chunk.get_or_insert_with(|| Arc::new(chunk.clone()));
                    source.is_staged = true;
                    source.slots.push(slot);
                }
            }
        }
        for (source, lookup) in &mut sources {
            if let Some(damage) = self.store.damage.sources.get(source) {
                (lookup.known, lookup.is_permanent) = (damage.patch.clone(), damage.is_permanent);
            }
        }
        MessageLookup {
            keys,
            sources,
            keyed,
            unapplied,
            applied: self.state.applied(),
        }
    }
}

impl MessageLookup {
    /// Blocks on the disk. `last_log` is the index of the log's last entry. Also returns the sources
    /// that are damaged here.
    pub fn run(
        self,
        generation: &Generation,
        log: &LogReader,
        last_log: u64,
    ) -> (Answers, Vec<DamagedSource>) {
        let mut out = Answers {
            last_entry: last_log.max(self.applied),
            values: Vec::new(),
            answers: vec![Answer::Unknown; self.keys.len()],
        };
        let staged = generation.next();
        let (mut damaged, mut bytes, mut cost) = (Vec::new(), 0, 0);
        for (source, lookup) in &self.sources {
            if bytes >= VALUE_BYTES_MAX || cost >= ENTRIES_MAX {
                lookup
                    .slots
                    .iter()
                    .for_each(|slot| out.answers[*slot] = Answer::Deferred);
                continue;
            }
            cost += lookup
                .chunk
                .as_ref()
                .map_or(1, |_| ENTRIES_MAX / CHUNKS_MAX);
            let keys = lookup.slots.iter().map(|slot| self.keys[*slot]);
            let generation = if lookup.is_staged {
                &staged
            } else {
                generation
            };
            let salvage = match source {
                DamagedSource::Entry(_) => {
                    Salvage::of_entry(generation, log, &lookup.entry, &lookup.known)
                }
                DamagedSource::Chunk(_) => lookup
                    .chunk
                    .as_ref()
                    .and_then(|chunk| Salvage::of_chunk(generation, chunk, keys, &lookup.known)),
            };
            if let Some(salvage) = salvage {
                damaged.extend(salvage.failure.is_some().then_some(*source));
                bytes += lookup.answer(&self.keys, salvage, &mut out);
            }
        }
        for &slot in &self.keyed {
            let (queue, position) = self.keys[slot];
            let key = state_keys::message_key(generation.shard, generation.number, queue, position);
            if bytes >= VALUE_BYTES_MAX {
                out.answers[slot] = Answer::Deferred;
            } else if let Ok(Some(value)) = generation.store.get(Space::Message, &key) {
                bytes += value.len() as u64;
                out.answers[slot] = out.add_value(value);
            }
        }
        if !self.unapplied.is_empty()
            && let Some(counts) = count_positions(log, self.applied + 1..=last_log)
        {
            for &(slot, ahead) in &self.unapplied {
                if counts
                    .get(&self.keys[slot].0)
                    .is_none_or(|count| *count <= ahead)
                {
                    out.answers[slot] = Answer::NotReceived;
                }
            }
        }
        (out, damaged)
    }
}

impl SourceLookup {
    /// Answers for the messages of this source, and returns the bytes of the values added.
    fn answer(&self, keys: &[MessageKey], salvage: Salvage, out: &mut Answers) -> u64 {
        let may_be_permanent = salvage
            .failure
            .is_some_and(|failure| failure.fault.confirmation_time().is_some());
        let lacking = BTreeSet::from_iter(salvage.lacking);
        let (mut shared, mut bytes) = (BTreeMap::new(), 0);
        for &slot in &self.slots {
            if let Some(value) = salvage.patch.get(&keys[slot]) {
                out.answers[slot] =
                    *shared
                        .entry((value.as_ptr(), value.len()))
                        .or_insert_with(|| {
                            bytes += value.len() as u64;
                            // A slice would keep its whole source in memory.
                            out.add_value(Bytes::copy_from_slice(value))
                        });
            } else if self.is_permanent && may_be_permanent && lacking.contains(&keys[slot]) {
                out.answers[slot] = Answer::Lost;
            }
        }
        bytes
    }
}

impl Answers {
    fn add_value(&mut self, value: Bytes) -> Answer {
        self.values.push(value);
        Answer::Value(self.values.len() as u32 - 1)
    }
}

/// Returns the most positions that log entries can use in each queue, or `None` if that is unknown.
fn count_positions(
    log: &LogReader,
    entries: RangeInclusive<u64>,
) -> Option<BTreeMap<QueueId, u64>> {
    if entries.clone().nth(ENTRIES_MAX).is_some() {
        return None;
    }
    let mut counts = BTreeMap::new();
    for index in entries {
        for op in EntryReader::new(&log(index).ok()??) {
            let op = op.ok()?;
            if let EntryOp::Batch(batch) = op {
                for run in batch.runs() {
                    *counts.entry(run.queue).or_default() += u64::from(run.count);
                }
            } else if let EntryOp::Skipped(queue, _) = op {
                *counts.entry(queue).or_default() += EARLY_MAX;
            }
        }
    }
    Some(counts)
}
