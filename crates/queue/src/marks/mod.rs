//! The marks of a queue's messages, by position.
//!
//! Neighbours share a page, so that a million delayed messages take 9 bytes each here.
//! Invariant: no page is empty.
//! Cost: O(log pages), and a move within one page.

mod form;

use crate::mark::{Mark, State};
use std::collections::BTreeMap;
use std::ops::Range;

/// Positions of a page.
const PAGE: u64 = u64::BITS as u64;

/// A map from positions to marks.
#[derive(Clone, Debug, Default)]
pub struct Marks {
    /// By position divided by [`PAGE`].
    pages: BTreeMap<u64, Page>,
}

#[derive(Clone, Debug, Default)]
struct Page {
    /// A bit for each position that has a mark.
    marked: u64,
    /// [`Mark::at`] of each.
    times: Vec<u64>,
    /// The rest of each. Empty while all are [`Rest::PUBLISHED`].
    rests: Vec<Rest>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Rest {
    state: State,
    returns: u32,
    failures: u32,
}

impl Rest {
    /// Of a message that was published with a delay, and has not come back since.
    const PUBLISHED: Self = Self {
        state: State::Delayed,
        returns: 0,
        failures: 0,
    };
}

impl Marks {
    /// Whether no message has a mark.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// The number of marks. It costs a look at each page.
    pub(crate) fn count(&self) -> usize {
        self.pages.values().map(|page| page.times.len()).sum()
    }

    /// The mark of a message, if it has one.
    #[inline]
    pub fn get(&self, position: u64) -> Option<Mark> {
        let page = self.pages.get(&(position / PAGE))?;
        page.find(position).ok().map(|slot| page.mark(slot))
    }

    /// Positions and marks, in order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, Mark)> {
        self.pages.iter().flat_map(|(number, page)| {
            let mut left = page.marked;
            (0..page.times.len()).map(move |slot| {
                let position = number * PAGE + u64::from(left.trailing_zeros());
                left &= left - 1;
                (position, page.mark(slot))
            })
        })
    }

    /// Gives a message a mark, or another one.
    pub(crate) fn insert(&mut self, position: u64, mark: Mark) {
        let page = self.pages.entry(position / PAGE).or_default();
        page.insert(position, mark);
    }

    /// Takes away the marks of these positions.
    #[inline]
    pub(crate) fn remove(&mut self, positions: Range<u64>) {
        // Most queues have none, and pay only for this look.
        if !self.is_empty() && !positions.is_empty() {
            self.remove_from_pages(positions);
        }
    }

    fn remove_from_pages(&mut self, positions: Range<u64>) {
        let numbers = positions.start / PAGE..=(positions.end - 1) / PAGE;
        let emptied = self.pages.extract_if(numbers, |number, page| {
            let below = |end: u64| bits_below(end.saturating_sub(number * PAGE));
            page.remove(below(positions.start), below(positions.end));
            page.marked == 0
        });
        emptied.for_each(drop);
    }
}

impl PartialEq for Marks {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Marks {}

impl Page {
    /// The slot of a position's mark, or else the slot that it would get.
    #[inline]
    fn find(&self, position: u64) -> Result<usize, usize> {
        let slot = self.count(bits_below(position % PAGE));
        let is_marked = self.marked & (1 << (position % PAGE)) != 0;
        if is_marked { Ok(slot) } else { Err(slot) }
    }

    #[inline]
    fn count(&self, bits: u64) -> usize {
        (self.marked & bits).count_ones() as usize
    }

    #[inline]
    fn mark(&self, slot: usize) -> Mark {
        let rest = self.rests.get(slot).unwrap_or(&Rest::PUBLISHED);
        Mark {
            state: rest.state,
            at: self.times[slot],
            returns: rest.returns,
            failures: rest.failures,
        }
    }

    fn insert(&mut self, position: u64, mark: Mark) {
        let rest = Rest {
            state: mark.state,
            returns: mark.returns,
            failures: mark.failures,
        };
        let slot = self.find(position).unwrap_or_else(|slot| {
            self.marked |= 1 << (position % PAGE);
            self.times.insert(slot, 0);
            if !self.rests.is_empty() {
                self.rests.insert(slot, Rest::PUBLISHED);
            }
            slot
        });
        self.times[slot] = mark.at;
        if rest != Rest::PUBLISHED || !self.rests.is_empty() {
            self.rests.resize(self.times.len(), Rest::PUBLISHED);
            self.rests[slot] = rest;
        }
    }

    /// Takes away the marks between two ends, each given by the bits below it.
    fn remove(&mut self, start: u64, end: u64) {
        let slots = self.count(start)..self.count(end);
        self.marked &= start | !end;
        if !self.rests.is_empty() {
            self.rests.drain(slots.clone());
        }
        self.times.drain(slots);
        // One long delay among short ones must not keep the room of all its neighbours.
        if self.marked != 0 && self.times.len() * 8 < self.times.capacity() {
            self.times.shrink_to_fit();
            self.rests.shrink_to_fit();
        }
    }
}

/// The lowest `count` bits; all from 64 on.
#[inline]
fn bits_below(count: u64) -> u64 {
    if count >= PAGE {
        u64::MAX
    } else {
        (1 << count) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Read;
    use crate::mark::Reason;
    use crate::testing::Random;

    fn any_mark(random: &mut Random) -> Mark {
        let delayed = Mark::default().delayed(random.below(1000), 1);
        match random.below(300) {
            0 => delayed.standing(State::Parked(Reason::Expired), u64::MAX),
            1 => Mark {
                returns: 2,
                failures: 1,
                ..delayed
            },
            _ => delayed,
        }
    }

    #[test]
    fn agrees_with_a_plain_map() {
        for seed in 0..50 {
            let mut random = Random::new(seed);
            let (mut marks, mut map) = (Marks::default(), BTreeMap::new());
            for _ in 0..600 {
                let position = random.below(3 * PAGE);
                if random.below(5) == 0 {
                    let longest = if random.below(20) == 0 { 150 } else { 3 };
                    let run = position..position + random.below(longest);
                    map.retain(|position, _| !run.contains(position));
                    marks.remove(run);
                } else {
                    let mark = any_mark(&mut random);
                    map.insert(position, mark);
                    marks.insert(position, mark);
                }
                let probe = random.below(3 * PAGE);
                assert_eq!(marks.get(probe), map.get(&probe).copied(), "seed {seed}");
                assert_eq!(marks.count(), map.len(), "seed {seed}");
            }
            let mut stored = Vec::new();
            marks.encode(&mut stored);
            assert_eq!(Marks::decode(&mut Read(&stored)).as_ref(), Some(&marks));
            assert!(marks.iter().eq(map), "seed {seed}");
            marks.remove(0..u64::MAX);
            assert!(marks.is_empty());
        }
    }

    #[test]
    fn delays_take_eight_bytes_each_and_give_them_back() {
        let mut marks = Marks::default();
        let bytes = |marks: &Marks| {
            let of = |page: &Page| 8 * page.times.capacity() + 12 * page.rests.capacity();
            marks.pages.values().map(of).sum::<usize>()
        };
        for position in 0..PAGE {
            marks.insert(position, Mark::default().delayed(position, 1));
        }
        assert_eq!(bytes(&marks), 8 * 64);
        marks.remove(1..PAGE);
        assert_eq!(bytes(&marks), 8);
    }
}
