//! A set of positions stored as ranges, so that a long queue needs no memory per message.
//!
//! Cost: O(1) at either end of a set without gaps, otherwise O(log runs).

use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Debug, Default)]
pub(super) struct PositionSet {
    /// Maps each run's end to its start, so that removing its first position does not change its
    /// key.
    earlier: BTreeMap<u64, u64>,
    /// The last run, which may be empty.
    last: Range<u64>,
}

impl PositionSet {
    #[inline]
    pub(super) fn first(&self) -> Option<u64> {
        match self.earlier.first_key_value() {
            Some((_, start)) => Some(*start),
            None => self.last.clone().next(),
        }
    }

    /// Returns the number of runs that take memory.
    pub(super) fn stored_runs(&self) -> usize {
        self.earlier.len()
    }

    /// Adds a range of positions, none of which may be present already.
    #[inline]
    pub(super) fn insert(&mut self, run: Range<u64>) {
        debug_assert!(
            self.starting_at(run.start)
                .next()
                .is_none_or(|next| next.start >= run.end),
            "{run:?} overlaps the set"
        );
        if run.start == self.last.end {
            self.last.end = run.end;
        } else if run.start > self.last.end {
            let before = std::mem::replace(&mut self.last, run);
            self.keep_earlier(before);
        } else {
            let start = self.earlier.remove(&run.start).unwrap_or(run.start);
            let following = self.earlier.range_mut(run.end..).next();
            let next = following.map_or(&mut self.last.start, |(_, next)| next);
            if *next == run.end {
                *next = start;
            } else {
                self.earlier.insert(run.end, start);
            }
        }
    }

    /// Removes a position and returns whether it was present.
    #[inline]
    pub(super) fn remove(&mut self, position: u64) -> bool {
        let start = if self.last.contains(&position) {
            std::mem::replace(&mut self.last.start, position + 1)
        } else if let Some(mut first) = self.earlier.first_entry()
            && *first.get() == position
        {
            *first.get_mut() += 1;
            if first.get() == first.key() {
                first.remove();
            }
            position
        } else {
            let following = self.earlier.range_mut(position.saturating_add(1)..).next();
            let Some((&end, start)) = following.filter(|(_, start)| **start <= position) else {
                return false;
            };
            let start = std::mem::replace(start, position + 1);
            if end == position + 1 {
                self.earlier.remove(&end);
            }
            start
        };
        self.keep_earlier(start..position);
        true
    }

    /// Removes a range of positions that lies within one run.
    pub(super) fn remove_run(&mut self, run: Range<u64>) {
        let following = self.earlier.range_mut(run.end..).next();
        let start = following.map_or(&mut self.last.start, |(_, start)| start);
        let kept = std::mem::replace(start, run.end)..run.start;
        // The run is empty now if it ended with the range.
        self.earlier.remove(&run.end);
        self.keep_earlier(kept);
    }

    #[inline]
    fn keep_earlier(&mut self, run: Range<u64>) {
        if !run.is_empty() {
            self.earlier.insert(run.end, run.start);
        }
    }

    /// Returns the runs from `position` onwards, in order.
    pub(super) fn starting_at(&self, position: u64) -> impl Iterator<Item = Range<u64>> {
        let earlier = self
            .earlier
            .range(position..)
            .map(|(end, start)| *start..*end);
        earlier
            .chain([self.last.clone()])
            .map(move |run| run.start.max(position)..run.end)
            .filter(|run| !run.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use warren_test_support::Rng;

    #[test]
    fn position_set_matches_btree_set() {
        for seed in 0..100 {
            let mut random = Rng::new(seed);
            let (mut runs, mut set) = (PositionSet::default(), BTreeSet::new());
            for step in 0..300 {
                let position = 1 + random.below(5 + step / 8);
                if random.below(2) == 0 {
                    assert_eq!(runs.remove(position), set.remove(&position));
                } else if set.insert(position) {
                    runs.insert(position..position + 1);
                }
                assert_eq!(runs.first(), set.first().copied());
                let listed = runs.starting_at(position).flatten();
                assert!(listed.eq(set.range(position..).copied()), "seed {seed}");
            }
        }
    }
}
