//! A compact map from message positions to delivery states, used by the replicated index and by the
//! leader's queue.
//!
//! Adjacent positions share a page, so a million delayed messages take about 9 bytes each.
//!
//! Invariant: no page is empty.
//!
//! Cost: O(log pages), plus shifting elements within one page.

mod format;

use crate::types::delivery_state::{DeliveryPhase, DeliveryState};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Range;

/// Positions per page.
const PAGE_LEN: u64 = u64::BITS as u64;

/// A map from positions to delivery states.
#[derive(Clone, Debug, Default)]
pub struct DeliveryStateMap {
    /// Keyed by position divided by [`PAGE_LEN`].
    pages: BTreeMap<u64, Page>,
}

#[derive(Clone, Debug, Default)]
struct Page {
    /// One bit for each position that has a state.
    occupied: u64,
    /// [`DeliveryState::at`] of each state, in position order.
    times: Vec<u64>,
    /// The other fields of each state. Empty while all of them equal
    /// [`StateFields::INITIAL_DELAY`].
    fields: Vec<StateFields>,
    /// Set if the times may be too far apart for the compact encoding.
    is_wide: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct StateFields {
    phase: DeliveryPhase,
    returns: u32,
    failures: u32,
}

impl StateFields {
    /// The fields of a message that was published with a delay and has never been requeued.
    const INITIAL_DELAY: Self = Self {
        phase: DeliveryPhase::Delayed,
        returns: 0,
        failures: 0,
    };
}

impl DeliveryStateMap {
    /// Whether no message has a delivery state.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pages.is_empty()
    }

    /// Returns the number of states. Takes O(pages).
    pub(crate) fn count(&self) -> usize {
        self.pages.values().map(|page| page.times.len()).sum()
    }

    /// Whether any message is waiting for its dead-letter targets.
    pub(crate) fn has_dead_letters(&self) -> bool {
        let mut fields = self.pages.values().flat_map(|page| &page.fields);
        fields.any(|fields| matches!(fields.phase, DeliveryPhase::DeadLettering(_)))
    }

    /// Returns the positions of the messages that wait for their dead-letter targets, in order.
    pub(crate) fn dead_letters(&self) -> impl Iterator<Item = u64> {
        self.iter().filter_map(|(position, state)| {
            matches!(state.phase, DeliveryPhase::DeadLettering(_)).then_some(position)
        })
    }

    /// Returns a message's delivery state, if it has one.
    #[inline]
    pub fn get(&self, position: u64) -> Option<DeliveryState> {
        let page = self.pages.get(&(position / PAGE_LEN))?;
        page.find(position).ok().map(|slot| page.state(slot))
    }

    /// Returns positions and states in position order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, DeliveryState)> {
        self.pages
            .iter()
            .flat_map(|(number, page)| page.states(*number))
    }

    /// Returns the positions from `from` onwards that have a state, in order.
    pub(crate) fn positions_from(&self, from: u64) -> impl Iterator<Item = u64> {
        self.pages
            .range(from / PAGE_LEN..)
            .flat_map(move |(number, page)| {
                let positions = from.max(number * PAGE_LEN)..(number + 1) * PAGE_LEN;
                positions.filter(|position| page.find(*position).is_ok())
            })
    }

    /// Adds the states of `other`.
    pub(crate) fn append(&mut self, other: Self) {
        for (number, page) in other.pages {
            match self.pages.entry(number) {
                Entry::Vacant(entry) => {
                    entry.insert(page);
                }
                Entry::Occupied(mut entry) => {
                    for (position, state) in page.states(number) {
                        entry.get_mut().insert(position, state);
                    }
                }
            }
        }
    }

    /// Sets or replaces a message's delivery state.
    pub(crate) fn insert(&mut self, position: u64, state: DeliveryState) {
        let page = self.pages.entry(position / PAGE_LEN).or_default();
        page.insert(position, state);
    }

    /// Removes the states of these positions.
    #[inline]
    pub(crate) fn remove(&mut self, positions: Range<u64>) {
        // Fast path: most queues have no delivery states.
        if !self.is_empty() && !positions.is_empty() {
            self.remove_from_pages(positions);
        }
    }

    fn remove_from_pages(&mut self, positions: Range<u64>) {
        let numbers = positions.start / PAGE_LEN..=(positions.end - 1) / PAGE_LEN;
        let emptied = self.pages.extract_if(numbers, |number, page| {
            let below = |end: u64| bits_below(end.saturating_sub(number * PAGE_LEN));
            page.remove(below(positions.start), below(positions.end));
            page.occupied == 0
        });
        emptied.for_each(drop);
    }
}

impl PartialEq for DeliveryStateMap {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for DeliveryStateMap {}

impl Page {
    /// Returns the positions and states of the page with this number.
    fn states(&self, number: u64) -> impl Iterator<Item = (u64, DeliveryState)> {
        let mut remaining = self.occupied;
        (0..self.times.len()).map(move |slot| {
            let position = number * PAGE_LEN + u64::from(remaining.trailing_zeros());
            remaining &= remaining - 1;
            (position, self.state(slot))
        })
    }

    /// Returns the slot of a position's state, or else the slot at which it would be inserted.
    #[inline]
    fn find(&self, position: u64) -> Result<usize, usize> {
        let slot = self.count(bits_below(position % PAGE_LEN));
        let is_occupied = self.occupied & (1 << (position % PAGE_LEN)) != 0;
        if is_occupied { Ok(slot) } else { Err(slot) }
    }

    #[inline]
    fn count(&self, bits: u64) -> usize {
        (self.occupied & bits).count_ones() as usize
    }

    #[inline]
    fn state(&self, slot: usize) -> DeliveryState {
        let fields = self.fields.get(slot).unwrap_or(&StateFields::INITIAL_DELAY);
        DeliveryState {
            phase: fields.phase,
            at: self.times[slot],
            returns: fields.returns,
            failures: fields.failures,
        }
    }

    fn insert(&mut self, position: u64, state: DeliveryState) {
        let fields = StateFields {
            phase: state.phase,
            returns: state.returns,
            failures: state.failures,
        };
        let is_far = |other: &u64| other.abs_diff(state.at) > (u32::MAX / 2).into();
        self.is_wide |= self.times.first().is_some_and(is_far);
        let slot = self.find(position).unwrap_or_else(|slot| {
            self.occupied |= 1 << (position % PAGE_LEN);
            self.times.insert(slot, 0);
            if !self.fields.is_empty() {
                self.fields.insert(slot, StateFields::INITIAL_DELAY);
            }
            slot
        });
        self.times[slot] = state.at;
        if fields != StateFields::INITIAL_DELAY || !self.fields.is_empty() {
            self.fields
                .resize(self.times.len(), StateFields::INITIAL_DELAY);
            self.fields[slot] = fields;
        }
    }

    /// Removes the states in a range. Each bound is given as a mask of the bits below it.
    fn remove(&mut self, start: u64, end: u64) {
        let slots = self.count(start)..self.count(end);
        self.occupied &= start | !end;
        if !self.fields.is_empty() {
            self.fields.drain(slots.clone());
        }
        self.times.drain(slots);
        // One long delay among short ones must not keep the whole page's capacity allocated.
        if self.occupied != 0 && self.times.len() * 8 < self.times.capacity() {
            self.times.shrink_to_fit();
            self.fields.shrink_to_fit();
        }
    }
}

/// Returns a mask of the lowest `count` bits, saturating at 64.
#[inline]
fn bits_below(count: u64) -> u64 {
    if count >= PAGE_LEN {
        u64::MAX
    } else {
        (1 << count) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::ByteReader;
    use crate::types::delivery_state::DeathReason;
    use warren_test_support::Rng;

    fn random_state(random: &mut Rng) -> DeliveryState {
        let delayed = DeliveryState::default().delayed(random.below(1000), 1);
        match random.below(300) {
            0 => delayed.with_phase(DeliveryPhase::Parked(DeathReason::Expired), u64::MAX),
            1 => DeliveryState {
                returns: 2,
                failures: 1,
                ..delayed
            },
            _ => delayed,
        }
    }

    #[test]
    fn state_map_matches_btree_map() {
        for seed in 0..50 {
            let mut random = Rng::new(seed);
            let (mut states, mut map) = (DeliveryStateMap::default(), BTreeMap::new());
            for _ in 0..600 {
                let position = random.below(3 * PAGE_LEN);
                if random.below(5) == 0 {
                    let longest = if random.below(20) == 0 { 150 } else { 3 };
                    let run = position..position + random.below(longest);
                    map.retain(|position, _| !run.contains(position));
                    states.remove(run);
                } else {
                    let state = random_state(&mut random);
                    map.insert(position, state);
                    states.insert(position, state);
                }
                let probe = random.below(3 * PAGE_LEN);
                assert_eq!(states.get(probe), map.get(&probe).copied(), "seed {seed}");
                assert_eq!(states.count(), map.len(), "seed {seed}");
            }
            let mut stored = Vec::new();
            states.encode(&(0..u64::MAX), &mut stored);
            assert_eq!(
                DeliveryStateMap::decode(&mut ByteReader(&stored)).as_ref(),
                Some(&states)
            );
            assert!(states.iter().eq(map), "seed {seed}");
            states.remove(0..u64::MAX);
            assert!(states.is_empty());
        }
    }

    #[test]
    fn delays_use_eight_bytes_each_and_shrink_on_removal() {
        let mut states = DeliveryStateMap::default();
        let bytes = |states: &DeliveryStateMap| {
            let of = |page: &Page| 8 * page.times.capacity() + 12 * page.fields.capacity();
            states.pages.values().map(of).sum::<usize>()
        };
        for position in 0..PAGE_LEN {
            states.insert(position, DeliveryState::default().delayed(position, 1));
        }
        assert_eq!(bytes(&states), 8 * 64);
        states.remove(1..PAGE_LEN);
        assert_eq!(bytes(&states), 8);
    }
}
