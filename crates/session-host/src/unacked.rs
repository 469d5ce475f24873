//! The unacked deliveries of one channel, ordered by delivery tag.
//!
//! The channel pushes a delivery when it writes it, and takes it when the client settles it. In a
//! transaction, settled deliveries are staged until the commit or rollback.
//!
//! Invariant: tags increase. An entry settled out of order remains as a tombstone until it reaches
//! the front, or until most entries are tombstones and the list is compacted.

use crate::shrink::shrink_if_sparse;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use warren_model::Settlement;

/// A delivery that the client has not settled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Unacked {
    /// The delivery tag.
    pub tag: u64,
    /// The consumer's number.
    pub consumer: u32,
    /// The message's position in its queue, or [`LOST_POSITION`].
    pub position: u64,
    /// The delivery time, from [`crate::Host::now_ms`].
    pub since_ms: u64,
    settled: bool,
}

/// The position of a delivery whose message was removed or went to another consumer. No real
/// message has this position.
pub const LOST_POSITION: u64 = u64::MAX;

/// The unacked deliveries of one channel.
#[derive(Debug, Default)]
pub struct UnackedTags {
    list: VecDeque<Unacked>,
    settled: usize,
    /// The tombstones that ranges have skipped since the last compaction.
    skipped: usize,
    /// Deliveries settled in the current transaction. Their tags cannot be settled again, but their
    /// messages are still unacked.
    staged: Vec<(Unacked, Settlement)>,
}

impl UnackedTags {
    /// Adds a delivery whose tag is the highest so far.
    #[inline]
    pub fn push(&mut self, tag: u64, consumer: u32, position: u64, since_ms: u64) {
        self.list.push_back(Unacked {
            tag,
            consumer,
            position,
            since_ms,
            settled: false,
        });
    }

    /// Returns the number of unacked deliveries, including staged ones.
    pub fn len(&self) -> usize {
        self.list.len() - self.settled + self.staged.len()
    }

    /// Returns whether no delivery is unacked.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Marks the consumer's deliveries at `positions`, which must be sorted, as lost. They can
    /// still be settled, which has no effect.
    pub fn mark_lost(&mut self, consumer: u32, positions: &[u64]) {
        let staged = self.staged.iter_mut().map(|(unacked, _)| unacked);
        let deliveries = self
            .list
            .iter_mut()
            .chain(staged)
            .filter(|u| u.consumer == consumer);
        for unacked in deliveries.filter(|u| positions.binary_search(&u.position).is_ok()) {
            unacked.position = LOST_POSITION;
        }
    }

    /// Iterates over the unsettled deliveries in tag order, then over the staged ones.
    pub fn iter(&self) -> impl Iterator<Item = &Unacked> {
        let staged = self.staged.iter().map(|(unacked, _)| unacked);
        self.list.iter().filter(|u| !u.settled).chain(staged)
    }

    /// Iterates over the unsettled deliveries in tag order. The caller must not change their tags.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Unacked> {
        self.list.iter_mut().filter(|u| !u.settled)
    }

    /// Removes and returns the delivery with this tag.
    #[inline]
    pub fn take(&mut self, tag: u64) -> Option<Unacked> {
        if self
            .list
            .front()
            .is_some_and(|u| u.tag == tag && !u.settled)
        {
            let found = self.list.pop_front();
            self.trim();
            return found;
        }
        let index = self.list.binary_search_by_key(&tag, |u| u.tag).ok()?;
        let entry = &mut self.list[index];
        if entry.settled {
            return None;
        }
        entry.settled = true;
        let found = *entry;
        self.settled += 1;
        self.trim();
        Some(found)
    }

    /// Returns whether `tag` is unsettled. A `multiple` settlement requires this of its tag.
    pub fn contains(&self, tag: u64) -> bool {
        self.list
            .binary_search_by_key(&tag, |u| u.tag)
            .is_ok_and(|i| !self.list[i].settled)
    }

    /// Removes the deliveries up to and including `tag`, or all if it is `None`, and passes them to
    /// `each` in order.
    pub fn take_through(&mut self, tag: Option<u64>, mut each: impl FnMut(Unacked)) {
        while let Some(front) = self.list.front() {
            if tag.is_some_and(|tag| front.tag > tag) {
                break;
            }
            let front = *front;
            self.list.pop_front();
            if front.settled {
                self.settled -= 1;
            } else {
                each(front);
            }
        }
        self.trim();
    }

    /// Removes the deliveries in a range of any width, and passes them to `each` in order.
    #[inline]
    pub fn take_range(&mut self, tags: RangeInclusive<u64>, mut each: impl FnMut(Unacked)) {
        if self.list.front().is_none_or(|u| u.tag >= *tags.start()) {
            return self.take_through(Some(*tags.end()), each);
        }
        let start = self.list.partition_point(|u| u.tag < *tags.start());
        for entry in self
            .list
            .range_mut(start..)
            .take_while(|u| u.tag <= *tags.end())
        {
            if std::mem::replace(&mut entry.settled, true) {
                self.skipped += 1;
            } else {
                self.settled += 1;
                each(*entry);
            }
        }
        // Otherwise a client could repeat a range of tombstones indefinitely.
        if self.skipped > self.list.len() {
            self.compact();
        }
        self.trim();
    }

    /// Removes the unsettled deliveries of a consumer.
    pub fn remove_consumer(&mut self, consumer: u32) {
        self.list.retain(|u| u.consumer != consumer);
        self.compact();
        self.trim();
    }

    /// Stages the deliveries that a transactional settlement selects.
    pub fn stage(&mut self, tag: u64, multiple: bool, settlement: Settlement) {
        let mut staged = self.take_staged();
        if multiple {
            self.take_through((tag != 0).then_some(tag), |u| staged.push((u, settlement)));
        } else {
            staged.extend(self.take(tag).map(|u| (u, settlement)));
        }
        self.staged = staged;
    }

    /// Returns the number of staged deliveries.
    pub fn staged_len(&self) -> usize {
        self.staged.len()
    }

    /// Removes the staged deliveries, for a commit.
    pub fn take_staged(&mut self) -> Vec<(Unacked, Settlement)> {
        std::mem::take(&mut self.staged)
    }

    /// Makes the staged deliveries unsettled again, for a rollback.
    pub fn restore(&mut self) {
        if self.staged.is_empty() {
            return;
        }
        self.compact();
        let open = |(unacked, _)| Unacked {
            settled: false,
            ..unacked
        };
        self.list.extend(self.staged.drain(..).map(open));
        self.list.make_contiguous().sort_by_key(|u| u.tag);
    }

    fn compact(&mut self) {
        self.list.retain(|u| !u.settled);
        (self.settled, self.skipped) = (0, 0);
    }

    #[inline]
    fn trim(&mut self) {
        while self.list.front().is_some_and(|u| u.settled) {
            self.list.pop_front();
            self.settled -= 1;
        }
        if self.settled > 1024 && self.settled * 8 > self.list.len() * 7 {
            self.compact();
        }
        shrink_if_sparse(&mut self.list);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_are_taken_once_and_tombstones_are_compacted() {
        let mut u = UnackedTags::default();
        for tag in 1..=10_000 {
            u.push(tag, 1, tag + 5, 0);
        }
        assert_eq!(u.take(3).map(|u| u.position), Some(8));
        assert_eq!(u.take(3), None);
        assert_eq!(u.iter().take(3).map(|u| u.tag).sum::<u64>(), 1 + 2 + 4);
        assert!(!u.contains(3) && u.contains(4) && !u.contains(10_001));
        for tag in 4..=10_000 {
            assert!(u.take(tag).is_some(), "tag {tag}");
        }
        assert!(u.list.len() < 2_000, "{}", u.list.len());
        let mut rest = Vec::new();
        u.take_through(Some(2), |u| rest.push(u.tag));
        assert_eq!(rest, [1, 2]);
        assert!(u.is_empty());
        assert!(u.list.capacity() * size_of::<Unacked>() <= crate::shrink::BYTES_KEPT);
    }

    #[test]
    fn repeated_range_takes_each_tag_once_and_removes_its_tombstones() {
        let (mut u, mut taken) = (UnackedTags::default(), Vec::new());
        (1..=100).for_each(|tag| u.push(tag, 1, tag, 0));
        (0..3).for_each(|_| u.take_range(31..=u64::MAX, |u| taken.push(u.tag)));
        assert_eq!(taken, Vec::from_iter(31..=100));
        assert_eq!((u.len(), u.list.len()), (30, 30));
    }

    #[test]
    fn lost_delivery_can_be_settled_without_effect() {
        let mut u = UnackedTags::default();
        for (tag, consumer, position) in [(1, 1, 5), (2, 2, 5), (3, 1, 6)] {
            u.push(tag, consumer, position, 0);
        }
        u.mark_lost(1, &[5]);
        // The message may be delivered again under a new tag.
        u.push(4, 1, 5, 0);
        let positions: Vec<u64> = u.iter().map(|u| u.position).collect();
        assert_eq!(positions, [LOST_POSITION, 5, 6, 5]);
        assert_eq!(u.take(1).map(|u| u.position), Some(LOST_POSITION));
    }
}
