//! Counts the outcomes that a host reports for each publish.

use crate::{CombinedOutcome, PublishOutcome};
use std::collections::BTreeMap;

/// The outcomes of one publish: how many are outstanding, and the result of the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PendingOutcomes {
    left: u32,
    combined: CombinedOutcome,
}

impl PendingOutcomes {
    /// Expects `count` outcomes. With 0, the publish is complete and has succeeded.
    #[inline]
    pub fn new(count: u32) -> Self {
        Self {
            left: count,
            combined: CombinedOutcome::default(),
        }
    }

    /// Records the outcome at one destination, unless it is a surplus one. Returns whether the
    /// publish is complete.
    #[inline]
    pub fn record(&mut self, outcome: PublishOutcome<'_>) -> bool {
        if self.left > 0 {
            self.left -= 1;
            self.combined.record(outcome);
        }
        self.is_complete()
    }

    /// Returns whether all outcomes have arrived.
    #[inline]
    pub fn is_complete(&self) -> bool {
        self.left == 0
    }

    /// Returns the result of the outcomes so far.
    #[inline]
    pub fn combined(&self) -> CombinedOutcome {
        self.combined
    }
}

/// The publishes that wait for outcomes, each with a session's own data.
///
/// Sequence numbers start at 1 and are never reused. The entries are in a map, because a list would
/// grow behind the entry of a slow queue.
#[derive(Debug)]
pub struct PendingPublishes<T> {
    publishes: BTreeMap<u64, (PendingOutcomes, T)>,
    last_sequence: u64,
}

impl<T> Default for PendingPublishes<T> {
    fn default() -> Self {
        Self {
            publishes: BTreeMap::new(),
            last_sequence: 0,
        }
    }
}

impl<T> PendingPublishes<T> {
    /// Returns the sequence number of the next publish.
    #[inline]
    pub fn next_sequence(&self) -> u64 {
        self.last_sequence + 1
    }

    /// Adds the publish that has the next sequence number. Without outcomes, it only uses up that
    /// number.
    #[inline]
    pub fn push(&mut self, outcomes: u32, data: T) {
        self.last_sequence += 1;
        if outcomes > 0 {
            let entry = (PendingOutcomes::new(outcomes), data);
            self.publishes.insert(self.last_sequence, entry);
        }
    }

    /// Records one outcome. Removes and returns the publish if that was its last.
    #[inline]
    pub fn record(
        &mut self,
        sequence: u64,
        outcome: PublishOutcome<'_>,
    ) -> Option<(T, CombinedOutcome)> {
        if !self.publishes.get_mut(&sequence)?.0.record(outcome) {
            return None;
        }
        let (outcomes, data) = self.publishes.remove(&sequence)?;
        Some((data, outcomes.combined()))
    }

    /// Returns the data of a publish that is still waiting.
    pub fn get_mut(&mut self, sequence: u64) -> Option<&mut T> {
        self.publishes.get_mut(&sequence).map(|(_, data)| data)
    }

    /// Returns the lowest sequence number that is not complete, which may be the next one.
    pub fn first_incomplete(&self) -> u64 {
        let first = self.publishes.first_key_value();
        first.map_or(self.next_sequence(), |(sequence, _)| *sequence)
    }

    /// Returns the number of waiting publishes.
    pub fn len(&self) -> usize {
        self.publishes.len()
    }

    /// Returns whether no publish is waiting.
    pub fn is_empty(&self) -> bool {
        self.publishes.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PublishOutcome::{Accepted, QueueDeleted};

    #[test]
    fn surplus_outcome_changes_nothing() {
        let mut outcomes = PendingOutcomes::new(1);
        assert!(!outcomes.is_complete());
        assert!(outcomes.record(QueueDeleted) && outcomes.record(Accepted));
        assert_eq!(outcomes.combined(), CombinedOutcome::QueueDeleted);
    }

    #[test]
    fn publishes_complete_in_any_order() {
        let mut publishes = PendingPublishes::default();
        for (outcomes, name) in [(2, "a"), (0, "b"), (1, "c")] {
            publishes.push(outcomes, name);
        }
        let accepted = |name| Some((name, CombinedOutcome::Accepted));
        assert_eq!(publishes.record(3, Accepted), accepted("c"));
        assert_eq!(publishes.record(2, Accepted), None);
        assert_eq!(publishes.record(1, Accepted), None);
        assert_eq!(publishes.first_incomplete(), 1);
        assert_eq!(publishes.record(1, QueueDeleted), accepted("a"));
        assert_eq!(publishes.first_incomplete(), 4);
    }
}
