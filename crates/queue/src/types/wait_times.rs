//! A histogram of how long messages waited in their queues for their first delivery.

use std::ops::AddAssign;

/// The numbers of first deliveries, by their waiting time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WaitTimes {
    /// One count for each of [`Self::BOUNDS_MS`], then one for longer waits.
    counts: [u64; Self::BOUNDS_MS.len() + 1],
    sum_ms: u64,
}

impl WaitTimes {
    /// The inclusive upper bounds of the buckets.
    pub const BOUNDS_MS: [u64; 8] = [1, 10, 100, 1000, 10_000, 60_000, 600_000, 3_600_000];

    /// Counts one delivery.
    #[inline]
    pub(crate) fn record(&mut self, wait_ms: u64) {
        // Consecutive messages wait about equally long, so this search is predictable.
        let exceeded = Self::BOUNDS_MS.iter().take_while(|bound| **bound < wait_ms);
        self.counts[exceeded.count()] += 1;
        self.sum_ms = self.sum_ms.wrapping_add(wait_ms);
    }

    /// Returns the number of waits up to each bound, and then the number of all waits.
    pub fn cumulative_counts(&self) -> [u64; Self::BOUNDS_MS.len() + 1] {
        let mut total = 0;
        self.counts.map(|count| {
            total += count;
            total
        })
    }

    /// Returns the sum of all waits.
    pub fn sum_ms(&self) -> u64 {
        self.sum_ms
    }
}

impl AddAssign for WaitTimes {
    fn add_assign(&mut self, more: Self) {
        for (count, added) in self.counts.iter_mut().zip(more.counts) {
            *count += added;
        }
        self.sum_ms = self.sum_ms.wrapping_add(more.sum_ms);
    }
}
