//! The catalog of a shard's chunks: which chunk holds a queue position, and how many messages of
//! each chunk are still live.
//! The crate's [terms](crate#terms) define sections and patches.
//!
//! Applying an entry never touches the catalog. [`Catalog::sweep`] derives the live counts from the
//! queue indexes later, so a count may be too high but is never too low.
//!
//! Invariant: chunks are keyed by their *order*, and each queue's positions ascend with it. A
//! queue's sections therefore do not overlap. A rewritten chunk keeps the order of its first input.
//!
//! Cost: about 100 bytes of memory per chunk and queue. A sweep visits only queues that have changed
//! or have a new section, and stops at the last section that has lost one.

use super::ChunkSummary;
use crate::reclaim::merge;
use crate::repair::Patch;
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::index::QueueIndex;
use warren_queue::shard::ShardState;

/// A chunk is being drained if it will be empty within this many reviews at its current pace.
const DRAIN_REVIEWS_MAX: u64 = 12;
/// How many queues a debug build verifies after each sweep.
const VERIFIED_QUEUES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    chunks: BTreeMap<u64, Chunk>,
    queues: BTreeMap<QueueId, QueueSections>,
    /// The queues that have gained a section since the last sweep.
    unswept: Vec<QueueId>,
    bytes: u64,
    /// The orders whose stored records are out of date.
    changed: BTreeSet<u64>,
    /// The numbers of the files that the next checkpoint will no longer refer to.
    obsolete: Vec<u64>,
    /// The values that have been recovered for each damaged chunk, by its number.
    patches: BTreeMap<u64, Arc<Patch>>,
}

#[derive(Debug)]
struct Chunk {
    summary: Arc<ChunkSummary>,
    /// The live messages, counting each once per queue.
    live: u64,
    /// The value of `live` when the chunk was last found to be not worth rewriting.
    live_when_checked: u64,
    /// The value of `live` at the last call of [`Catalog::review_drains`], and its result.
    live_when_reviewed: u64,
    is_being_drained: bool,
}

#[derive(Debug, Default)]
struct QueueSections {
    /// The sections with live messages, keyed by their end position.
    sections: BTreeMap<u64, LiveSection>,
    /// The sum of the sections' live counts.
    live: u64,
    /// The number of messages that had left the queue at the last sweep.
    removed: Option<u64>,
}

#[derive(Debug)]
struct LiveSection {
    first: u64,
    order: u64,
    live: u64,
}

impl Catalog {
    /// Rebuilds the catalog from its stored records.
    pub(crate) fn restore(chunks: Vec<(u64, ChunkSummary)>) -> Self {
        let mut catalog = Self::default();
        for (order, summary) in chunks {
            catalog.insert(order, summary);
        }
        catalog.changed.clear();
        catalog
    }

    /// Returns the total size of the chunks.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn get(&self, order: u64) -> Option<&Arc<ChunkSummary>> {
        self.chunks.get(&order).map(|chunk| &chunk.summary)
    }

    /// Whether the chunk with this order has this number.
    pub(crate) fn contains(&self, (order, number): (u64, u64)) -> bool {
        self.get(order).is_some_and(|chunk| chunk.number == number)
    }

    /// Marks the chunk with this order and number as damaged, or as intact if `patch` is `None`.
    pub(crate) fn set_patch(&mut self, chunk: (u64, u64), patch: Option<Arc<Patch>>) {
        match patch.filter(|_| self.contains(chunk)) {
            Some(patch) => self.patches.insert(chunk.1, patch),
            None => self.patches.remove(&chunk.1),
        };
    }

    pub(crate) fn is_damaged(&self, chunk: &ChunkSummary) -> bool {
        self.patches.contains_key(&chunk.number)
    }

    /// Returns a message of a damaged chunk, if it has been recovered.
    pub(crate) fn patched(
        &self,
        chunk: &ChunkSummary,
        queue: QueueId,
        position: u64,
    ) -> Option<&Bytes> {
        self.patches.get(&chunk.number)?.get(&(queue, position))
    }

    /// Has a chunk that was never in the catalog deleted after the next checkpoint.
    pub(crate) fn discard(&mut self, number: u64) {
        self.obsolete.push(number);
    }

    /// Returns all chunks in order.
    pub(crate) fn summaries(&self) -> impl Iterator<Item = &Arc<ChunkSummary>> {
        self.chunks.values().map(|chunk| &chunk.summary)
    }

    /// Returns all chunks with their orders, ascending.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = (u64, &Arc<ChunkSummary>)> {
        self.chunks
            .iter()
            .map(|(order, chunk)| (*order, &chunk.summary))
    }

    /// Returns the chunk that holds a position, if any does.
    pub(crate) fn find(&self, queue: QueueId, position: u64) -> Option<&Arc<ChunkSummary>> {
        let (_, section) = self
            .queues
            .get(&queue)?
            .sections
            .range(position + 1..)
            .next()?;
        self.get(section.order)
            .filter(|_| section.first <= position)
    }

    /// Returns the position at which a queue's chunks begin. Stored messages before it have keys of
    /// their own.
    pub(crate) fn first_position(&self, queue: QueueId) -> u64 {
        let first = self
            .queues
            .get(&queue)
            .and_then(|queue| queue.sections.values().next());
        first.map_or(u64::MAX, |section| section.first)
    }

    /// Adds a chunk. All its messages count as live until the next sweep.
    pub(crate) fn insert(&mut self, order: u64, summary: ChunkSummary) {
        let mut total = 0;
        for section in &summary.sections {
            let queue = self.queues.entry(section.queue).or_default();
            let (first, live) = (section.positions.start, section.messages.into());
            // Positions repeat only if a leader with a stale routing table has recreated the index
            // of a deleted queue. Those messages are never read, so keep the earlier section.
            if let Entry::Vacant(entry) = queue.sections.entry(section.positions.end) {
                entry.insert(LiveSection { first, order, live });
                (queue.live, queue.removed) = (queue.live + live, None);
                self.unswept.push(section.queue);
                total += live;
            }
        }
        self.bytes += summary.bytes;
        self.changed.insert(order);
        let chunk = Chunk {
            live: total,
            live_when_checked: summary.messages(),
            live_when_reviewed: total,
            is_being_drained: false,
            summary: Arc::new(summary),
        };
        self.chunks.insert(order, chunk);
    }

    /// Removes a chunk, if it is still in the catalog.
    pub(crate) fn remove(&mut self, order: u64) {
        let Some(Chunk { summary, .. }) = self.chunks.remove(&order) else {
            return;
        };
        for section in &summary.sections {
            if let Some(queue) = self.queues.get_mut(&section.queue)
                && let Entry::Occupied(entry) = queue.sections.entry(section.positions.end)
                && entry.get().order == order
            {
                queue.live -= entry.remove().live;
                if queue.sections.is_empty() {
                    self.queues.remove(&section.queue);
                }
            }
        }
        self.bytes -= summary.bytes;
        debug_assert!(!self.chunks.is_empty() || self.bytes == 0);
        self.changed.insert(order);
        self.patches.remove(&summary.number);
        self.obsolete.push(summary.number);
    }

    /// Updates the live counts and removes the chunks without live messages. `changed` must include the
    /// queues whose index has changed or been removed since the last sweep.
    pub(crate) fn sweep(&mut self, mut changed: Vec<QueueId>, state: &ShardState) {
        changed.extend(std::mem::take(&mut self.unswept));
        changed.sort_unstable();
        changed.dedup();
        let (mut dead, dropped) = (Vec::new(), QueueIndex::default());
        for id in changed {
            let Some(queue) = self.queues.get_mut(&id) else {
                continue;
            };
            let index = state.queue(id);
            let removed = index.map(|index| index.next() - index.live());
            if removed.is_none() || std::mem::replace(&mut queue.removed, removed) != removed {
                queue.sweep(index.unwrap_or(&dropped), |order, lost| {
                    if let Some(chunk) = self.chunks.get_mut(&order) {
                        chunk.live -= lost;
                        dead.extend((chunk.live == 0).then_some(order));
                    }
                });
            }
            debug_assert!(!queue.sections.is_empty() || queue.live == 0);
            if queue.sections.is_empty() {
                self.queues.remove(&id);
            }
        }
        dead.into_iter().for_each(|order| self.remove(order));
        debug_assert!(self.is_swept(state), "a changed queue was not swept");
    }

    /// Whether the counts of the first [`VERIFIED_QUEUES_MAX`] queues are current.
    fn is_swept(&self, state: &ShardState) -> bool {
        self.queues
            .iter()
            .take(VERIFIED_QUEUES_MAX)
            .all(|(id, queue)| {
                state
                    .queue(*id)
                    .is_some_and(|index| queue.removed == Some(index.next() - index.live()))
            })
    }

    /// Finds the chunks that a drain in delivery order is about to empty, and returns whether there
    /// are any. Call it at regular intervals.
    ///
    /// Such a drain takes from all chunks at once. Rewriting each one whenever it is half empty would
    /// copy the whole backlog.
    pub(crate) fn review_drains(&mut self) -> bool {
        let mut has_any = false;
        for chunk in self.chunks.values_mut() {
            let lost = std::mem::replace(&mut chunk.live_when_reviewed, chunk.live) - chunk.live;
            chunk.is_being_drained =
                lost * DRAIN_REVIEWS_MAX > chunk.live && chunk.summary.has_lists();
            has_any |= chunk.is_being_drained;
        }
        has_any
    }

    /// Returns the groups of chunks that may be worth rewriting as one chunk: neighbours that are
    /// far below `target_bytes`, and single chunks of which half may be dead.
    pub(crate) fn rewrite_candidates(
        &self,
        target_bytes: u64,
        state: &ShardState,
    ) -> Vec<Vec<u64>> {
        let chunks = self.chunks.iter();
        let sizes = chunks
            .clone()
            .map(|(order, chunk)| (*order, &*chunk.summary, chunk.live));
        let mut groups = merge::groups(sizes, target_bytes, |id| state.stream(id).is_some());
        let merged: BTreeSet<u64> = groups.iter().flatten().copied().collect();
        let sparse =
            chunks.filter(|(order, chunk)| chunk.may_be_sparse() && !merged.contains(order));
        groups.extend(sparse.map(|(order, _)| vec![*order]));
        // A damaged chunk would fail its job, and with it all that are planned after it.
        let is_damaged = |order: &u64| self.get(*order).is_some_and(|chunk| self.is_damaged(chunk));
        groups.retain(|group| !group.iter().any(is_damaged));
        groups.sort_unstable();
        groups
    }

    /// Returns whether half of a chunk may be dead.
    pub(crate) fn may_be_sparse(&self, order: u64) -> bool {
        self.chunks.get(&order).is_some_and(Chunk::may_be_sparse)
    }

    /// Records that a chunk was not worth rewriting when it had `live` live messages.
    pub(crate) fn record_checked(&mut self, order: u64, live: u64) {
        if let Some(chunk) = self.chunks.get_mut(&order) {
            chunk.live_when_checked = live;
        }
    }

    /// Whether a checkpoint would free files.
    pub(crate) fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty()
    }

    pub(crate) fn take_changed(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.changed)
    }

    pub(crate) fn take_obsolete(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.obsolete)
    }
}

impl Chunk {
    fn may_be_sparse(&self) -> bool {
        if self.live >= self.live_when_checked || self.is_being_drained {
            return false;
        }
        let messages = self.summary.messages();
        let dead_bytes_max = (messages - self.live) * u64::from(self.summary.largest_value);
        self.live * 2 <= messages || dead_bytes_max * 2 >= self.summary.bytes
    }
}

impl QueueSections {
    /// Recounts the sections, and calls `on_lost` with the order and loss of each that has changed.
    fn sweep(&mut self, index: &QueueIndex, mut on_lost: impl FnMut(u64, u64)) {
        let first = self.sections.values().next().map_or(0, |first| first.first);
        let end = self.sections.keys().next_back().copied().unwrap_or(0);
        let live = count_live(index, first..end);
        let mut emptied = Vec::new();
        for (end, section) in &mut self.sections {
            if self.live <= live {
                break;
            }
            let lost = section
                .live
                .saturating_sub(count_live(index, section.first..*end));
            if lost > 0 {
                section.live -= lost;
                self.live -= lost;
                on_lost(section.order, lost);
                emptied.extend((section.live == 0).then_some(*end));
            }
        }
        for end in emptied {
            self.sections.remove(&end);
        }
    }
}

fn count_live(index: &QueueIndex, positions: Range<u64>) -> u64 {
    let extents = index.extents_from(positions.start);
    let counts = extents
        .take_while(|extent| extent.first < positions.end)
        .map(|extent| u64::from(extent.live_within(&positions)));
    counts.sum()
}
