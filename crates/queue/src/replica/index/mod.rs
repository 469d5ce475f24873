//! The index of one replicated queue: which positions are live, and where their records are stored.
//! It holds no message contents. Every replica updates it as log entries are applied.
//!
//! Consecutive messages from one entry form one *extent*. Once they have moved to the state store,
//! a few thousand messages share an extent. Memory use is therefore proportional to the number of
//! extents in the log, which the node measures ([`IndexUsage`]) and bounds.
//!
//! Invariants: extents are sorted and do not overlap; the first extent has a live message;
//! positions increase and are never reused.
//!
//! Cost: amortised O(1) to append a run or to remove messages in order, and O(log extents) to
//! remove them anywhere else.

mod annotations;
mod extent;
mod format;
mod journal;
mod load;
mod prune;
mod stream;
mod usage;

pub use extent::{Extent, ExtentLocation, ExtentSummary};
pub use journal::JournalUpdate;
pub use usage::IndexUsage;

use crate::stream::StreamIndex;
use crate::types::FIRST_POSITION;
use crate::types::annotations::AnnotationMap;
use crate::types::dead_letter_source::DeadLetterSource;
use crate::types::delivery_state::DeliveryState;
use crate::types::delivery_state::DeliveryStateMap;
use crate::types::horizon::DeliveryHorizon;
use crate::types::keys::{KeyIndex, KeyUpdate};
use crate::types::load::LoadState;
use crate::types::ttl_history::TtlHistory;
use journal::Journal;
use std::collections::VecDeque;
use std::sync::Arc;
use warren_model::ConsumerId;

/// The `delivered_to` value of a queue that has had a consumer: any current or future message may
/// have been delivered.
pub const USED_BY_CONSUMERS: u64 = u64::MAX;
/// Like [`USED_BY_CONSUMERS`], for a queue that has served only `basic.get`.
pub const USED_BY_GETS: u64 = u64::MAX - 1;
/// The number of empty extents tolerated in the middle of the index before it may be compacted.
const EMPTY_EXTENTS_MAX: usize = 64;
/// The capacity for extents that an index keeps, however few it has. Most idle queues need no more.
const CAPACITY_KEPT: usize = 1;

/// The replicated index of one queue.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueIndex {
    extents: VecDeque<Extent>,
    next: u64,
    live: u64,
    /// The wrapping sum of the live positions, for the shard's checksum.
    position_sum: u64,
    bytes: u64,
    empty_extents: usize,
    states: DeliveryStateMap,
    annotations: AnnotationMap,
    delivered_to: u64,
    horizon: DeliveryHorizon,
    /// `None` while there are no keys.
    keys: Option<Box<KeyIndex>>,
    expiring_to: u64,
    ttls: Option<TtlHistory>,
    paused: bool,
    sealed: bool,
    delivers_early: bool,
    /// The number of positions that new leaders have left unused.
    skipped: u64,
    active: Option<ConsumerId>,
    unused_ms: u64,
    stream: Option<Box<StreamIndex>>,
    /// `None` unless a restore has used the queue.
    load: Option<Box<LoadState>>,
    dead_letter_source: Option<Arc<DeadLetterSource>>,
    /// Set if the last checkpoint stored a journal. Every change to a key or to a stored message
    /// must be recorded in it.
    journal: Option<Box<Journal>>,
    /// Whether an operation from feature level 3 or later has changed the index, so that it needs
    /// format version 2 or later.
    needs_v2: bool,
    /// Whether the index has changed since the last call to [`QueueIndex::take_dirty`].
    dirty: bool,
}

impl Default for QueueIndex {
    fn default() -> Self {
        Self {
            extents: VecDeque::new(),
            next: FIRST_POSITION,
            live: 0,
            position_sum: 0,
            bytes: 0,
            empty_extents: 0,
            states: DeliveryStateMap::default(),
            annotations: AnnotationMap::default(),
            delivered_to: 0,
            horizon: DeliveryHorizon::default(),
            keys: None,
            expiring_to: 0,
            ttls: None,
            paused: false,
            sealed: false,
            delivers_early: false,
            skipped: 0,
            active: None,
            unused_ms: 0,
            stream: None,
            load: None,
            dead_letter_source: None,
            journal: None,
            needs_v2: false,
            dirty: true,
        }
    }
}

impl QueueIndex {
    /// Returns the number of live messages, including unacked ones.
    pub fn live(&self) -> u64 {
        self.live
    }

    /// Returns the wrapping sum of the positions of the live messages.
    pub(crate) fn position_sum(&self) -> u64 {
        self.position_sum
    }

    /// Returns the record bytes of the live messages. This is an estimate while an extent is partly
    /// removed.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the position that the next message will get.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Returns the lowest position that may be live.
    pub fn first(&self) -> u64 {
        self.extents.front().map_or(self.next, |e| e.span().start)
    }

    /// Returns the position before which messages may have been delivered. [`USED_BY_CONSUMERS`]
    /// and [`USED_BY_GETS`] cover all messages.
    pub fn delivered_to(&self) -> u64 {
        self.delivered_to
    }

    /// Returns the bounds that further limit which messages may have been delivered.
    pub fn horizon(&self) -> &DeliveryHorizon {
        &self.horizon
    }

    /// Whether the log already records that any message may have been delivered, so that the leader
    /// can deliver without writing an entry first.
    pub fn is_in_use(&self) -> bool {
        self.delivered_to >= USED_BY_GETS
    }

    /// Returns how often the message at `position` was requeued.
    pub fn returns(&self, position: u64) -> u32 {
        self.states.get(position).map_or(0, |state| state.returns)
    }

    /// Returns the delivery states of the messages that have one.
    pub fn states(&self) -> &DeliveryStateMap {
        &self.states
    }

    /// Returns the position from which no message has a per-message TTL.
    pub fn expiring_to(&self) -> u64 {
        self.expiring_to
    }

    /// Returns the queue TTLs that the messages keep, unless no leader has logged them yet.
    pub fn ttl_history(&self) -> Option<&TtlHistory> {
        self.ttls.as_ref()
    }

    pub(crate) fn set_ttl_history(&mut self, ttls: TtlHistory) {
        (self.dirty, self.ttls) = (true, Some(ttls));
    }

    /// Whether an operator has paused the queue.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Whether the queue accepts no more messages, and only awaits its deletion.
    pub(crate) fn is_sealed(&self) -> bool {
        self.sealed
    }

    pub(crate) fn seal(&mut self) {
        (self.dirty, self.sealed) = (true, true);
    }

    /// Whether the queue's leaders may deliver messages before their commit. This is never reset.
    pub fn delivers_early(&self) -> bool {
        self.delivers_early
    }

    pub(crate) fn allow_early_delivery(&mut self) {
        (self.dirty, self.delivers_early) = (true, true);
    }

    /// Leaves the positions before `next` unused, as if their messages had been removed.
    pub(crate) fn skip_to(&mut self, next: u64) {
        if self.delivers_early && next > self.next {
            self.skipped += next - self.next;
            (self.dirty, self.next) = (true, next);
        }
    }

    /// Returns the number of messages that the queue has ever received.
    pub fn received(&self) -> u64 {
        self.next
            .saturating_sub(self.skipped)
            .saturating_sub(FIRST_POSITION)
    }

    /// Returns the most recently elected single active consumer.
    pub fn active(&self) -> Option<ConsumerId> {
        self.active
    }

    /// Returns a lower bound of the time for which the queue has been unused.
    pub fn unused_ms(&self) -> u64 {
        self.unused_ms
    }

    /// Returns the index of the oldest log entry that holds a live message.
    pub fn oldest_entry(&self) -> Option<u64> {
        self.in_log(u64::MAX).next().map(|(entry, _)| entry)
    }

    /// Returns the number of extents, including empty ones.
    pub(super) fn extent_count(&self) -> usize {
        self.extents.len()
    }

    pub(super) fn is_dirty(&self) -> bool {
        self.dirty
    }

    /// Returns whether the index has changed since the last call.
    pub(super) fn take_dirty(&mut self) -> bool {
        std::mem::take(&mut self.dirty)
    }

    /// Appends a run of messages and returns the position of the first.
    #[inline]
    pub fn append(&mut self, count: u32, bytes: u64, location: ExtentLocation) -> u64 {
        let first = self.next;
        self.dirty = true;
        self.next += u64::from(count);
        self.live += u64::from(count);
        self.bytes += bytes;
        let extent = Extent::new(first, count, bytes, location);
        self.position_sum = self.position_sum.wrapping_add(extent.position_sum());
        if self.extents.capacity() == 0 {
            self.extents.reserve_exact(CAPACITY_KEPT);
        }
        self.extents.push_back(extent);
        self.debug_assert_totals();
        first
    }

    /// Sets the summary of the run that was just appended. `expiring` is true if any of its
    /// messages has a per-message TTL.
    pub fn summarize_last_run(&mut self, summary: ExtentSummary, expiring: bool) {
        self.needs_v2 = true;
        if expiring {
            self.expiring_to = self.next;
        }
        if let Some(extent) = self.extents.back_mut() {
            extent.summary = summary;
        }
    }

    /// Removes the live messages in `position..position + count` and returns their number.
    pub fn remove(&mut self, position: u64, count: u32) -> u32 {
        let end = position.saturating_add(u64::from(count));
        let mut at = self.extents.partition_point(|e| e.end() <= position);
        let mut removed = 0;
        while let Some(extent) = self.extents.get_mut(at)
            && extent.first < end
        {
            let from = position.saturating_sub(extent.first) as u32;
            let until = (end - extent.first).min(u64::from(extent.count)) as u32;
            let live = extent.live;
            let (removed_here, positions) = extent.remove(from, until);
            self.position_sum = self.position_sum.wrapping_sub(positions);
            if removed_here > 0 {
                // Subtract a share of the remaining bytes, so that the last message takes the count
                // to zero.
                let share = extent.bytes * u64::from(removed_here) / u64::from(live);
                extent.bytes -= share;
                self.bytes -= share;
                self.empty_extents += usize::from(extent.live == 0);
            }
            removed += removed_here;
            at += 1;
        }
        if removed > 0 {
            self.dirty = true;
            self.live -= u64::from(removed);
            self.trim();
            self.debug_assert_totals();
            self.states.remove(position..end);
            self.annotations.remove(position..end);
            if let Some(journal) = &mut self.journal {
                journal.removed(position, count);
            }
        }
        self.remove_keys(position, count);
        removed
    }

    /// Removes the keys that last only as long as these messages, whether or not those are live.
    #[inline]
    fn remove_keys(&mut self, position: u64, count: u32) {
        let Some(keys) = &mut self.keys else { return };
        let before = keys.len();
        keys.messages_removed(position..position.saturating_add(count.into()));
        if keys.len() < before {
            self.dirty = true;
            self.keys.take_if(|keys| keys.len() == 0);
            if let Some(journal) = &mut self.journal {
                journal.keys_removed(position, count);
            }
        }
    }

    /// Asserts the invariants that the totals and the extents at both ends show.
    fn debug_assert_totals(&self) {
        let (first, last) = (self.extents.front(), self.extents.back());
        debug_assert_eq!(self.live == 0, first.is_none(), "live count");
        debug_assert!(self.live > 0 || self.bytes == 0, "live bytes");
        debug_assert!(first.is_none_or(|first| first.live > 0 && first.bytes <= self.bytes));
        debug_assert!(last.is_none_or(|last| last.end() <= self.next));
        debug_assert!(self.live <= self.next - self.first(), "extents overlap");
        debug_assert!(self.empty_extents <= self.extents.len().saturating_sub(1));
    }

    fn trim(&mut self) {
        while self.extents.front().is_some_and(|e| e.live == 0) {
            self.extents.pop_front();
            self.empty_extents -= 1;
        }
        if self.empty_extents > EMPTY_EXTENTS_MAX && self.empty_extents * 2 > self.extents.len() {
            self.extents.retain(|e| e.live > 0);
            self.empty_extents = 0;
        }
        if self.extents.capacity() > CAPACITY_KEPT.max(4 * self.extents.len()) {
            self.extents
                .shrink_to(CAPACITY_KEPT.max(2 * self.extents.len()));
        }
    }

    /// Records that a message was requeued. Does nothing if the message is not live.
    pub fn record_requeue(&mut self, position: u64) {
        if self.find(position).is_some() {
            let mut state = self.states.get(position).unwrap_or_default();
            state.returns = state.returns.saturating_add(1);
            self.insert_state(position, state);
            self.dirty = true;
        }
    }

    /// Sets the delivery state of the live messages in `position..position + count`.
    pub fn set_state(&mut self, position: u64, count: u32, state: DeliveryState) {
        (self.dirty, self.needs_v2) = (true, true);
        let end = position.saturating_add(u64::from(count)).min(self.next);
        for position in position.max(self.first())..end {
            if self.find(position).is_some() {
                self.insert_state(position, state);
            }
        }
    }

    fn insert_state(&mut self, position: u64, state: DeliveryState) {
        self.states.insert(position, state);
        if let Some(journal) = &mut self.journal {
            journal.state_set(position, state);
        }
    }

    /// Records that an operator paused or resumed the queue.
    pub fn set_paused(&mut self, paused: bool) {
        (self.dirty, self.needs_v2, self.paused) = (true, true, paused);
    }

    /// Records the new single active consumer.
    pub fn set_active(&mut self, consumer: ConsumerId) {
        (self.dirty, self.needs_v2, self.active) = (true, true, Some(consumer));
    }

    /// Records how long the queue has been unused.
    pub fn set_unused_ms(&mut self, unused_ms: u64) {
        (self.dirty, self.needs_v2, self.unused_ms) = (true, true, unused_ms);
    }

    /// Records that messages before `position` may have been delivered.
    pub fn set_delivered_to(&mut self, position: u64) {
        self.dirty |= self.delivered_to != position;
        self.delivered_to = position;
    }

    /// Records a new delivery horizon.
    pub fn set_horizon(&mut self, horizon: DeliveryHorizon) {
        (self.dirty, self.horizon) = (true, horizon);
    }

    /// Returns where the queue's dead letters went when it last had any.
    pub fn dead_letter_source(&self) -> Option<&Arc<DeadLetterSource>> {
        self.dead_letter_source.as_ref()
    }

    pub(crate) fn set_dead_letter_source(&mut self, source: Arc<DeadLetterSource>) {
        (self.dirty, self.dead_letter_source) = (true, Some(source));
    }

    /// Returns the keys of the queue's messages, if there are any.
    pub(crate) fn keys(&self) -> Option<&KeyIndex> {
        self.keys.as_deref()
    }

    /// Returns the approximate memory of the keys.
    #[inline]
    pub fn key_bytes(&self) -> u64 {
        self.keys().map_or(0, KeyIndex::memory_bytes)
    }

    pub(crate) fn update_keys(&mut self, update: &KeyUpdate) {
        self.dirty = true;
        if let Some(journal) = &mut self.journal {
            journal.keys_updated(update);
        }
        self.keys.get_or_insert_default().apply(update);
        self.keys.take_if(|keys| keys.len() == 0);
    }

    /// Returns the extent of a live message and the message's offset within it.
    pub fn find(&self, position: u64) -> Option<(&Extent, u32)> {
        let at = self.extents.partition_point(|e| e.end() <= position);
        let extent = self.extents.get(at)?;
        let n = u32::try_from(position.checked_sub(extent.first)?).ok()?;
        extent.is_live(n).then_some((extent, n))
    }

    /// Returns the non-empty extents that contain or follow `position`, in order.
    pub fn extents_from(&self, position: u64) -> impl Iterator<Item = &Extent> {
        let at = self.extents.partition_point(|e| e.end() <= position);
        self.extents.range(at..).filter(|e| e.live > 0)
    }

    /// Counts the live messages at or after `position`.
    #[cfg(test)]
    fn live_from(&self, position: u64) -> u64 {
        let parts = [position..position + 70, position + 70..u64::MAX];
        let live = |extent: &Extent| {
            parts
                .iter()
                .map(|part| extent.live_within(part))
                .sum::<u32>()
        };
        self.extents_from(position).map(live).map(u64::from).sum()
    }

    /// Returns the extents stored in log entries up to index `through`, each with its entry's
    /// index.
    pub fn in_log(&self, through: u64) -> impl Iterator<Item = (u64, &Extent)> {
        let located = self.extents_from(0).filter_map(|e| match e.location {
            ExtentLocation::Entry { index, .. } => Some((index, e)),
            ExtentLocation::Stored => None,
        });
        located.take_while(move |(entry, _)| *entry <= through)
    }

    /// Records that the messages returned by [`QueueIndex::in_log`] have moved to the state store.
    pub fn moved_to_store(&mut self, through: u64) {
        let Some(end) = self.in_log(through).last().map(|(_, last)| last.end()) else {
            return;
        };
        for extent in self.extents.iter_mut().take_while(|e| e.first < end) {
            extent.location = ExtentLocation::Stored;
        }
        self.dirty = true;
        self.merge_stored();
    }

    /// Merges adjacent stored extents, so that a long queue published one message at a time does
    /// not keep an extent per message.
    fn merge_stored(&mut self) {
        let mut merged: VecDeque<Extent> = VecDeque::new();
        for extent in self.extents.drain(..).filter(|e| e.live > 0) {
            match merged.back_mut() {
                Some(last) if last.can_merge(&extent, self.stream.is_some()) => {
                    last.append(&extent)
                }
                Some(_) | None => merged.push_back(extent),
            }
        }
        self.empty_extents = 0;
        merged.shrink_to_fit();
        self.extents = merged;
        self.debug_assert_totals();
    }

    /// Returns a copy of the index for a replica that keeps all messages in its state store.
    pub fn all_stored(&self) -> Self {
        let mut index = self.clone();
        for extent in &mut index.extents {
            extent.location = ExtentLocation::Stored;
        }
        index.merge_stored();
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn at(index: u64) -> ExtentLocation {
        ExtentLocation::Entry {
            index,
            items_at: 1,
            block_at: 2,
        }
    }

    /// Returns the live positions as a plain set.
    fn positions(index: &QueueIndex) -> BTreeSet<u64> {
        let mut positions = BTreeSet::new();
        for extent in index.extents_from(0) {
            extent.for_each_run(|run, _| positions.extend(run));
        }
        positions
    }

    #[test]
    fn index_matches_set_model_under_random_removals() {
        let mut rng = warren_test_support::Rng::new(1);
        let mut next = |bound: u64| rng.below(bound);
        for _ in 0..200 {
            let (mut index, mut model, mut entry) = (QueueIndex::default(), BTreeSet::new(), 0);
            for _ in 0..200 {
                match next(6) {
                    0 | 1 => {
                        let count = next(200) as u32 + 1;
                        entry += 1;
                        let first = index.append(count, u64::from(count) * 10, at(entry));
                        model.extend(first..first + u64::from(count));
                    }
                    2 => {
                        let (first, count) = (index.first(), next(300) as u32);
                        let expected: Vec<u64> = model
                            .range(first..first + u64::from(count))
                            .copied()
                            .collect();
                        assert_eq!(index.remove(first, count) as usize, expected.len());
                        assert!(expected.iter().all(|position| model.remove(position)));
                    }
                    3 => {
                        // Moving entries to the store must not change the set of positions.
                        let through = next(entry + 1);
                        index.moved_to_store(through);
                    }
                    _ => {
                        let (first, count) = (next(index.next() + 5), next(20) as u32);
                        let expected: Vec<u64> = model
                            .range(first..first + u64::from(count))
                            .copied()
                            .collect();
                        assert_eq!(index.remove(first, count) as usize, expected.len());
                        assert!(expected.iter().all(|position| model.remove(position)));
                    }
                }
                assert_eq!(index.live() as usize, model.len());
                assert_eq!(index.position_sum(), model.iter().sum::<u64>());
                assert_eq!(
                    model.first().copied().unwrap_or(index.next()),
                    index.first()
                );
            }
            let from = next(index.next() + 2);
            assert_eq!(index.live_from(from) as usize, model.range(from..).count());
            assert_eq!(positions(&index), model);
            assert_eq!(model.is_empty(), index.bytes() == 0);
            assert_eq!(positions(&index.all_stored()), model);
            let back = QueueIndex::decode(&index.encode()).unwrap();
            assert_eq!(positions(&back), model);
            assert_eq!(back.position_sum(), index.position_sum());
            assert_eq!(
                (back.next(), back.live(), back.bytes(), back.oldest_entry()),
                (
                    index.next(),
                    index.live(),
                    index.bytes(),
                    index.oldest_entry()
                )
            );
        }
    }

    #[test]
    fn remaining_message_does_not_pin_empty_extents() {
        let mut index = QueueIndex::default();
        let first = index.append(1, 1, at(1));
        for entry in 2..10_000 {
            let position = index.append(3, 30, at(entry));
            index.remove(position, 3);
        }
        assert_eq!((index.live(), index.first()), (1, first));
        assert!(index.extents.len() < 200, "{}", index.extents.len());
    }

    #[test]
    fn drained_index_releases_its_capacity() {
        let mut index = QueueIndex::default();
        for entry in 1..=10_000 {
            index.append(1, 10, at(entry));
        }
        for position in 1..=10_000 {
            index.remove(position, 1);
        }
        assert!(index.extents.capacity() <= CAPACITY_KEPT);
    }

    #[test]
    fn single_message_extents_merge_in_store() {
        let mut index = QueueIndex::default();
        for entry in 1..=100_000 {
            index.append(1, 10, at(entry));
        }
        index.remove(50_000, 7);
        assert_eq!(index.in_log(99_990).count(), 99_990 - 7);
        index.moved_to_store(99_990);
        assert!(index.extents.len() < 50, "{}", index.extents.len());
        assert_eq!((index.live(), index.bytes()), (99_993, 999_930));
        assert!(index.find(49_999).is_some() && index.find(50_003).is_none());
        assert_eq!(index.oldest_entry(), Some(99_991));
        assert_eq!(
            QueueIndex::decode(&index.encode()).map(|i| i.live()),
            Some(99_993)
        );
    }

    #[test]
    fn requeues_are_counted_until_removal() {
        let mut index = QueueIndex::default();
        let first = index.append(2, 2, at(1));
        index.record_requeue(first);
        index.record_requeue(first);
        index.record_requeue(first + 9);
        assert_eq!((index.returns(first), index.returns(first + 9)), (2, 0));
        let back = QueueIndex::decode(&index.encode()).unwrap();
        assert_eq!(back.returns(first), 2);
        index.remove(first, 1);
        assert_eq!(index.returns(first), 0);
    }

    #[test]
    fn corrupt_index_never_panics() {
        let mut index = QueueIndex::default();
        index.append(100, 2, at(1));
        index.append(100, 2, at(2));
        index.remove(50, 3);
        index.record_requeue(7);
        let mut paged = index.clone();
        paged.set_state(120, 20, DeliveryState::default().delayed(5, 5));
        for (index, version) in [(index, 1), (paged, 4)] {
            let bytes = index.encode();
            assert_eq!(bytes[0], version);
            assert_eq!(QueueIndex::decode(&bytes).unwrap().states, index.states);
            for end in 0..bytes.len() {
                assert_ne!(QueueIndex::decode(&bytes[..end]).as_ref(), Some(&index));
            }
            for at in 0..bytes.len() {
                let mut bad = bytes.clone();
                bad[at] ^= 0x80;
                let _ = QueueIndex::decode(&bad);
            }
        }
    }
}
