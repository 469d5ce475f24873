//! Divides a node's memory for keys among its virtual hosts, and then among the queues of each.
//!
//! Only the largest holders are limited at both levels. A virtual host therefore keeps an equal share of the
//! budget, however many queues the others have.
//!
//! Cost: a sort of the queues that have keys.

use std::collections::BTreeMap;

/// The virtual hosts that have too many keys, each with the bytes that one of its queues may keep.
pub type KeyLimits = BTreeMap<String, u64>;

/// The virtual hosts that may add keys which cannot be evicted: those of stores, and stored offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeyRoom {
    /// All of them, because the keys are within their budget.
    Free,
    /// Those that the [`KeyLimits`] do not name.
    Shared,
    /// None. The shares of later virtual hosts add to a full budget, so their sum needs a bound too.
    Exhausted,
}

impl KeyRoom {
    /// Returns the room on a node whose keys take `used` bytes.
    pub fn new(used: u64, budget: u64) -> Self {
        match used.checked_sub(budget) {
            None => Self::Free,
            Some(excess) if excess < budget / 2 => Self::Shared,
            Some(_) => Self::Exhausted,
        }
    }
}

/// The memory of the keys of each queue, by virtual host.
#[derive(Debug, Default)]
pub struct KeySizes(BTreeMap<String, Vec<u64>>);

impl KeySizes {
    /// Adds a queue.
    pub fn add(&mut self, vhost: &str, bytes: u64) {
        match self.0.get_mut(vhost) {
            Some(sizes) => sizes.push(bytes),
            None => drop(self.0.insert(vhost.to_owned(), vec![bytes])),
        }
    }

    /// Adds the queues of another worker.
    pub fn merge(&mut self, other: Self) {
        for (vhost, sizes) in other.0 {
            self.0.entry(vhost).or_default().extend(sizes);
        }
    }

    /// Returns the limits under which all keys leave `headroom` of `budget`, or none if they fit into it already.
    pub fn limits(self, budget: u64, headroom: u64) -> KeyLimits {
        let totals: Vec<u64> = self.0.values().map(|sizes| sizes.iter().sum()).collect();
        let is_over = totals.iter().sum::<u64>() > budget;
        let Some(share) = highest_limit(totals, budget - headroom).filter(|_| is_over) else {
            return KeyLimits::new();
        };
        let limit = |(vhost, sizes)| Some((vhost, highest_limit(sizes, share)?));
        self.0.into_iter().filter_map(limit).collect()
    }
}

/// Returns the highest limit on each size under which they fit into `room`, or `None` if they need none.
fn highest_limit(mut sizes: Vec<u64>, mut room: u64) -> Option<u64> {
    sizes.sort_unstable();
    for (count, size) in (1..=sizes.len() as u64).rev().zip(sizes) {
        if size > room / count {
            return Some(room / count);
        }
        room -= size;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(greedy: &[u64], shop: &[u64]) -> [Option<u64>; 2] {
        let (mut sizes, mut other) = (KeySizes::default(), KeySizes::default());
        greedy.iter().for_each(|bytes| sizes.add("greedy", *bytes));
        shop.iter().for_each(|bytes| other.add("shop", *bytes));
        sizes.merge(other);
        let limits = sizes.limits(1600, 100);
        ["greedy", "shop"].map(|vhost| limits.get(vhost).copied())
    }

    #[test]
    fn room_ends_at_one_and_a_half_budgets() {
        use KeyRoom::{Exhausted, Free, Shared};
        let rooms = [99, 100, 149, 150].map(|used| KeyRoom::new(used, 100));
        assert_eq!(rooms, [Free, Shared, Shared, Exhausted]);
    }

    #[test]
    fn only_the_largest_queues_are_limited() {
        assert_eq!(limits(&[1000, 100, 500], &[]), [None, None]);
        assert_eq!(limits(&[1001, 100, 500], &[]), [Some(900), None]);
        assert_eq!(limits(&[5000, 100, 800], &[]), [Some(700), None]);
        assert_eq!(limits(&[5000; 3], &[]), [Some(500), None]);
    }

    #[test]
    fn many_small_queues_take_nothing_from_a_smaller_virtual_host() {
        assert_eq!(limits(&[20; 100], &[500]), [Some(10), None]);
        assert_eq!(limits(&[20; 100], &[900]), [Some(7), Some(750)]);
    }
}
