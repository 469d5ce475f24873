//! Deliveries of one channel that wait for an acknowledgement, by delivery tag.
//!
//! Invariant: tags grow; a settled entry in the middle stays until the front reaches it, or until most are settled and the rest is moved together.

use std::collections::VecDeque;
use warren_model::Settlement;

/// A delivery that waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Unacked {
    pub(crate) tag: u64,
    pub(crate) consumer: u32,
    pub(crate) position: u64,
    /// By [`crate::Host::now_ms`].
    pub(crate) since_ms: u64,
    settled: bool,
}

/// No queue has so many messages: the position of a delivery whose message is another consumer's, or gone.
pub(crate) const LOST_POSITION: u64 = u64::MAX;

#[derive(Debug, Default)]
pub(crate) struct UnackedTags {
    list: VecDeque<Unacked>,
    settled: usize,
    /// Settled in a transaction: their tags are used up, and their messages still held.
    staged: Vec<(Unacked, Settlement)>,
}

impl UnackedTags {
    #[inline]
    pub(crate) fn push(&mut self, tag: u64, consumer: u32, position: u64, since_ms: u64) {
        self.list.push_back(Unacked {
            tag,
            consumer,
            position,
            since_ms,
            settled: false,
        });
    }

    /// How many wait, be they set aside or not.
    pub(crate) fn len(&self) -> usize {
        self.list.len() - self.settled + self.staged.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A consumer does not hold these positions, which ascend, any more: its deliveries of them can
    /// be settled, to no effect.
    pub(crate) fn mark_lost(&mut self, consumer: u32, positions: &[u64]) {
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

    /// Deliveries that wait, in the order of their tags, then those that are set aside.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Unacked> {
        let staged = self.staged.iter().map(|(unacked, _)| unacked);
        self.list.iter().filter(|u| !u.settled).chain(staged)
    }

    /// Takes the delivery with this tag.
    #[inline]
    pub(crate) fn take(&mut self, tag: u64) -> Option<Unacked> {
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

    /// Whether `tag` is open, which a `multiple` settlement asks of the tag that it names.
    pub(crate) fn contains(&self, tag: u64) -> bool {
        self.list
            .binary_search_by_key(&tag, |u| u.tag)
            .is_ok_and(|i| !self.list[i].settled)
    }

    /// Takes all with tags up to `tag`, in order; all there are if `None`.
    pub(crate) fn take_through(&mut self, tag: Option<u64>, mut each: impl FnMut(Unacked)) {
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

    /// Sets the deliveries aside that a settlement names.
    pub(crate) fn stage(&mut self, tag: u64, multiple: bool, settlement: Settlement) {
        let mut staged = self.take_staged();
        if multiple {
            self.take_through((tag != 0).then_some(tag), |u| staged.push((u, settlement)));
        } else {
            staged.extend(self.take(tag).map(|u| (u, settlement)));
        }
        self.staged = staged;
    }

    pub(crate) fn staged_len(&self) -> usize {
        self.staged.len()
    }

    pub(crate) fn take_staged(&mut self) -> Vec<(Unacked, Settlement)> {
        std::mem::take(&mut self.staged)
    }

    /// Opens the tags again that are set aside.
    pub(crate) fn restore(&mut self) {
        if self.staged.is_empty() {
            return;
        }
        self.list.retain(|u| !u.settled);
        self.settled = 0;
        let open = |(unacked, _)| Unacked {
            settled: false,
            ..unacked
        };
        self.list.extend(self.staged.drain(..).map(open));
        self.list.make_contiguous().sort_by_key(|u| u.tag);
    }

    fn trim(&mut self) {
        while self.list.front().is_some_and(|u| u.settled) {
            self.list.pop_front();
            self.settled -= 1;
        }
        if self.settled > 1024 && self.settled * 8 > self.list.len() * 7 {
            self.list.retain(|u| !u.settled);
            self.settled = 0;
        }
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
    }

    #[test]
    fn lost_delivery_can_be_settled_without_effect() {
        let mut u = UnackedTags::default();
        for (tag, consumer, position) in [(1, 1, 5), (2, 2, 5), (3, 1, 6)] {
            u.push(tag, consumer, position, 0);
        }
        u.mark_lost(1, &[5]);
        // It may come again, as another delivery.
        u.push(4, 1, 5, 0);
        let positions: Vec<u64> = u.iter().map(|u| u.position).collect();
        assert_eq!(positions, [LOST_POSITION, 5, 6, 5]);
        assert_eq!(u.take(1).map(|u| u.position), Some(LOST_POSITION));
    }
}
