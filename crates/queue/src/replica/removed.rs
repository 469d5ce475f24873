//! The messages that a shard has removed up to some entry, and their early removal from a replica
//! that has not applied that entry yet.
//!
//! A leader sends a [`RemovedSet`] ahead of a snapshot. The receiver [prunes](ShardState::prune) its
//! state, so that it can free the disk space of those messages before it stores new ones. That is
//! safe because the set derives from committed entries, and a removed message never returns.
//!
//! Invariants:
//! - A pruned state is complete in itself. It lists no message whose contents may be gone, so it can
//!   be read, and can become the leader's state in a forced recovery.
//! - Once it has applied the set's entry, it equals the state of a replica that was never pruned.
//!   Until then it [is pruned](ShardState::is_pruned), and its checksum is not comparable.
//!
//! ```text
//! set    applied (8) queues (4) queue*
//! queue  id (8) first offset (8) ranges (4) { start (8) end (8) }*
//! ```

use crate::codec::{ByteReader, put_u32, put_u64};
use crate::replica::shard::ShardState;
use crate::stream::StreamIndex;
use std::collections::BTreeMap;
use std::ops::Range;
use warren_model::QueueId;

/// Bounds a set to about 8 MiB. Beyond this, it lists only the first range of each queue.
const RANGES_MAX: usize = 1 << 19;

/// Messages that a shard's state has removed. It may omit some, but never lists a live one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemovedSet {
    applied: u64,
    /// Has every queue of the state, so any other queue has been deleted or is newer.
    queues: BTreeMap<QueueId, RemovedFromQueue>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct RemovedFromQueue {
    /// The first offset of a stream, or 0.
    first_offset: u64,
    /// Sorted and disjoint.
    positions: Vec<Range<u64>>,
}

impl RemovedSet {
    /// Lists the messages that `state` has removed. Returns `None` if it is pruned itself, because the
    /// set would then reach beyond its applied index.
    pub fn of(state: &ShardState) -> Option<Self> {
        let mut ranges_left = RANGES_MAX;
        let queues = state.queues().map(|(id, index)| {
            let positions: Vec<_> = index.removed_ranges().take(ranges_left.max(1)).collect();
            ranges_left = ranges_left.saturating_sub(positions.len());
            let removed = RemovedFromQueue {
                first_offset: index.stream().map_or(0, StreamIndex::first_offset),
                positions,
            };
            (id, removed)
        });
        (!state.is_pruned()).then(|| Self {
            applied: state.applied(),
            queues: queues.collect(),
        })
    }

    /// Returns the index of the last entry that the set reflects.
    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// Whether all these messages have been removed. They must not be newer than the set.
    pub fn contains(&self, queue: QueueId, positions: &Range<u64>) -> bool {
        self.queues.get(&queue).is_none_or(|removed| {
            let ranges = &removed.positions;
            let range = ranges.get(ranges.partition_point(|range| range.end < positions.end));
            range.is_some_and(|range| range.start <= positions.start)
        })
    }

    /// Encodes the set for another node.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_u64(&mut out, self.applied);
        put_u32(&mut out, self.queues.len() as u32);
        for (id, removed) in &self.queues {
            put_u64(&mut out, id.0);
            put_u64(&mut out, removed.first_offset);
            put_u32(&mut out, removed.positions.len() as u32);
            for range in &removed.positions {
                put_u64(&mut out, range.start);
                put_u64(&mut out, range.end);
            }
        }
        out
    }

    /// Returns `None` if `bytes` is malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut read = ByteReader(bytes);
        let (applied, mut queues) = (read.u64()?, BTreeMap::new());
        for _ in 0..read.u32()? {
            let (id, first_offset) = (QueueId(read.u64()?), read.u64()?);
            let ranges = (0..read.u32()?).map(|_| Some(read.u64()?..read.u64()?));
            let positions = ranges.collect::<Option<Vec<_>>>()?;
            let bounds = positions.iter().flat_map(|range| [range.start, range.end]);
            if !bounds.is_sorted() {
                return None;
            }
            let removed = RemovedFromQueue {
                first_offset,
                positions,
            };
            queues.insert(id, removed);
        }
        read.0.is_empty().then_some(Self { applied, queues })
    }
}

impl ShardState {
    /// Removes the messages that a later state of the shard has removed. Returns whether the state
    /// has changed.
    pub fn prune(&mut self, removed: &RemovedSet) -> bool {
        // An earlier set does not know this state's newest queues.
        if removed.applied <= self.applied() {
            return false;
        }
        let mut has_changed = false;
        for (id, index) in self.queues_mut() {
            let before = (index.live(), index.stream().map(StreamIndex::first_offset));
            match (removed.queues.get(&id), index.stream().is_some()) {
                (Some(removed), true) => index.discard_offsets_before(removed.first_offset),
                (None, true) => index.discard_offsets_before(u64::MAX),
                (Some(removed), false) => {
                    for positions in &removed.positions {
                        index.discard(positions.clone());
                    }
                }
                (None, false) => index.discard(0..u64::MAX),
            }
            has_changed |= before != (index.live(), index.stream().map(StreamIndex::first_offset));
        }
        if has_changed {
            self.pruned_through = self.pruned_through.max(removed.applied);
        }
        has_changed
    }

    /// Whether the state lacks messages that the log removes only after its applied index.
    pub fn is_pruned(&self) -> bool {
        self.pruned_through().is_some()
    }

    /// If the state [is pruned](Self::is_pruned), returns the entry with which that ends.
    pub fn pruned_through(&self) -> Option<u64> {
        Some(self.pruned_through).filter(|index| *index > self.applied())
    }

    /// Restores or clears the value of [`Self::pruned_through`].
    pub fn set_pruned_through(&mut self, index: Option<u64>) {
        self.pruned_through = index.unwrap_or(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::{EntryBuilder, MessageSpan};
    use crate::replica::index::QueueIndex;
    use crate::stream::{StreamChange, StreamLayout};
    use crate::types::keys::{KeyHolder, KeyUpdate, MessageKey, WITH_MESSAGE};
    use bytes::Bytes;
    use warren_model::{Incarnation, NodeId, SessionId};
    use warren_test_support::Rng;

    const SESSION: SessionId = SessionId {
        node: NodeId(1),
        incarnation: Incarnation(1),
        number: 1,
    };
    const STREAM: QueueId = QueueId(0);

    fn apply(state: &mut ShardState, entry: &[u8]) {
        let index = state.applied() + 1;
        state.apply(index, entry, &mut |_| ()).unwrap();
    }

    /// Returns an entry that publishes, removes, trims, adds a key or deletes a queue.
    fn random_entry(state: &ShardState, rng: &mut Rng) -> Bytes {
        let mut entry = EntryBuilder::default();
        // The queues with the lowest ids are deleted over time.
        let oldest = 1 + state.applied() / 70;
        let queue = QueueId(oldest + rng.below(2));
        let position = rng.below(state.queue(queue).map_or(1, QueueIndex::next));
        if oldest > 1 {
            entry.dropped(QueueId(oldest - 1));
        }
        match (state.stream(STREAM), rng.below(8)) {
            (None, _) => {
                let layout = StreamLayout {
                    segment_bytes: 100,
                    block_ms: u64::MAX,
                };
                entry.stream(STREAM, &StreamChange::Layout(layout));
            }
            (Some(_), 0..3) => {
                let items = [STREAM, queue, queue].map(|queue| (queue, 0, 40));
                let number = state.last_batch(SESSION) + 1;
                entry.batch(SESSION, number, items.into_iter(), &[], &[0; 40]);
            }
            (Some(_), 3..5) => entry.removed(&MessageSpan {
                queue,
                position,
                count: 1 + rng.below(4) as u32,
            }),
            (Some(stream), 5) => {
                let offset = stream.first_offset() + rng.below(8);
                entry.stream(STREAM, &StreamChange::Trim(offset));
            }
            (Some(_), _) => {
                if state
                    .queue(queue)
                    .is_some_and(|q| q.find(position).is_some())
                {
                    let holder = KeyHolder {
                        expires_ms: WITH_MESSAGE,
                        position,
                    };
                    let update = KeyUpdate {
                        now_ms: 0,
                        capacity: 3,
                        added: vec![(MessageKey::new(0, &position.to_le_bytes()), holder)],
                    };
                    entry.keys(queue, &update);
                }
            }
        }
        entry.take()
    }

    /// Returns a replica's state after 60 entries, the next 40 entries, and the state after those.
    fn lagging_replica(seed: u64) -> (ShardState, Vec<Bytes>, ShardState) {
        let (mut rng, mut leader) = (Rng::new(seed), ShardState::default());
        let mut advance = |leader: &mut ShardState, entries| -> Vec<Bytes> {
            let next = |_| {
                let entry = random_entry(leader, &mut rng);
                apply(leader, &entry);
                entry
            };
            (0..entries).map(next).collect()
        };
        advance(&mut leader, 60);
        (leader.clone(), advance(&mut leader, 40), leader)
    }

    #[test]
    fn pruned_state_keeps_live_messages_and_converges_by_the_log() {
        for seed in 0..300 {
            let (mut follower, missed, leader) = lagging_replica(seed);
            let removed = RemovedSet::decode(&RemovedSet::of(&leader).unwrap().encode()).unwrap();
            assert!(follower.prune(&removed) && follower.is_pruned());
            assert_eq!(RemovedSet::of(&follower), None);
            for (id, index) in follower.queues().filter(|(id, _)| *id != STREAM) {
                let later = leader.queue(id);
                for position in 1..index.next() {
                    let is_live = later.is_some_and(|later| later.find(position).is_some());
                    assert_eq!(index.find(position).is_some(), is_live, "seed {seed}");
                    assert_eq!(removed.contains(id, &(position..position + 1)), !is_live);
                }
                let keys = index.keys_for_leader().map_or(0, |keys| keys.len());
                assert!(keys <= index.live(), "seed {seed}");
            }
            for entry in &missed {
                apply(&mut follower, entry);
            }
            assert!(!follower.is_pruned());
            assert_eq!(follower.checksum(), leader.checksum(), "seed {seed}");
            for ((_, index), (_, expected)) in follower.queues().zip(leader.queues()) {
                assert_eq!(index.keys(), expected.keys(), "seed {seed}");
                assert_eq!(index.stream(), expected.stream(), "seed {seed}");
            }
        }
    }

    #[test]
    fn set_of_earlier_state_removes_nothing() {
        let (follower, _, mut leader) = lagging_replica(1);
        let before = leader.clone();
        assert!(!leader.prune(&RemovedSet::of(&follower).unwrap()));
        assert_eq!(leader, before);
    }

    #[test]
    fn truncated_set_is_rejected() {
        let bytes = RemovedSet::of(&lagging_replica(1).2).unwrap().encode();
        for end in 0..bytes.len() {
            assert_eq!(RemovedSet::decode(&bytes[..end]), None, "cut to {end}");
        }
    }
}
