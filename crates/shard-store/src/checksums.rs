//! The checksums that a replica offers for comparison with the other replicas of its shard.
//!
//! Idle replicas have applied the same entry, so their current checksums are comparable. Busy ones
//! rarely have, so each also records its checksum at certain log indexes, which are the same on
//! all. Nothing is stored: a checksum is derived from the state, whenever that was checkpointed or
//! received.
//!
//! Cost: amortised O(1) per entry, because a larger state is sampled less often.

use std::cell::Cell;
use std::collections::VecDeque;
use warren_consensus::StateSample;
use warren_queue::shard::ShardState;

/// The fewest entries between two recorded checksums. Intervals are powers of two, so replicas
/// whose states differ in size still share some indexes.
const INTERVAL_MIN: u64 = 256;
/// Each entry of an interval pays for this many queues or sessions.
const ITEMS_PER_ENTRY: u64 = 4;
const RECORDED_MAX: usize = 8;
/// The checksum of a state with more queues and sessions is computed only once per entry.
const RECOMPUTED_ITEMS_MAX: usize = 1024;

/// A replica's recent checksums.
#[derive(Debug, Default)]
pub struct ChecksumHistory {
    /// The index and term of the last applied entry, if they are known.
    last_entry: Option<(u64, u64)>,
    /// Newest first.
    recorded: VecDeque<StateSample>,
    /// The checksum of a large state, until the next entry is applied.
    cached: Cell<Option<u64>>,
}

impl ChecksumHistory {
    /// Starts the history of a state that was loaded with this log position.
    pub(crate) fn at(position: &[u8]) -> Self {
        Self {
            last_entry: warren_consensus::offline::checkpointed_entry(position),
            ..Self::default()
        }
    }

    /// Called when `state` has applied an entry of `term`.
    pub fn record_applied(&mut self, state: &ShardState, term: u64) {
        self.last_entry = Some((state.applied(), term));
        self.cached.set(None);
        let interval = (state.queues_and_sessions() as u64 / ITEMS_PER_ENTRY).next_power_of_two();
        if state.applied().is_multiple_of(interval.max(INTERVAL_MIN))
            && let Some(sample) = self.current(state)
        {
            self.recorded.truncate(RECORDED_MAX - 1);
            self.recorded.push_front(sample);
        }
    }

    /// Returns the current checksum and the recorded ones, newest first.
    pub fn samples(&self, state: &ShardState) -> Vec<StateSample> {
        let earlier = self
            .recorded
            .iter()
            .filter(|sample| sample.index < state.applied());
        let samples = self.current(state).into_iter().chain(earlier.copied());
        samples.collect()
    }

    fn current(&self, state: &ShardState) -> Option<StateSample> {
        let (index, term) = self
            .last_entry
            .filter(|(index, _)| *index == state.applied())?;
        // A pruned state is ahead of its index in some respects.
        (!state.is_pruned()).then(|| StateSample {
            index,
            term,
            checksum: self.checksum(state),
        })
    }

    fn checksum(&self, state: &ShardState) -> u64 {
        let checksum = self.cached.get().unwrap_or_else(|| state.checksum());
        let is_large = state.queues_and_sessions() > RECOMPUTED_ITEMS_MAX;
        self.cached.set(is_large.then_some(checksum));
        checksum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn indexes_after(entries: u64) -> Vec<u64> {
        let (mut state, mut history) = (ShardState::default(), ChecksumHistory::default());
        for index in 1..=entries {
            state.apply(index, &[], &mut |_| ()).unwrap();
            history.record_applied(&state, 1);
        }
        let samples = history.samples(&state).into_iter();
        samples.map(|sample| sample.index).collect()
    }

    #[test]
    fn replicas_at_different_indexes_share_bounded_samples() {
        assert_eq!(indexes_after(0), [0; 0]);
        assert_eq!(indexes_after(512), [512, 256]);
        assert_eq!(indexes_after(600), [600, 512, 256]);
        assert_eq!(indexes_after(5000).len(), RECORDED_MAX + 1);
    }
}
