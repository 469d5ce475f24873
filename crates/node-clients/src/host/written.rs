//! Remembers the messages that a no-ack consumer has been given.
//!
//! Their settlements can be lost with a peer link, and the queue then delivers them again. The session
//! settles such a repeat without passing it to the client.
//!
//! Cost: a single consumer gets consecutive positions, which take one range. Beyond [`RANGES_MAX`], the
//! oldest are forgotten, and can reach the client twice.

use std::collections::VecDeque;
use std::ops::Range;

const RANGES_MAX: usize = 256;

/// The queue positions of recent deliveries.
#[derive(Debug, Default)]
pub(super) struct WrittenPositions(VecDeque<Range<u64>>);

impl WrittenPositions {
    #[inline]
    pub(super) fn record(&mut self, position: u64) {
        match self.0.back_mut() {
            Some(last) if last.end == position => last.end = position.saturating_add(1),
            Some(_) | None => {
                if self.0.len() == RANGES_MAX {
                    self.0.pop_front();
                }
                self.0.push_back(position..position.saturating_add(1));
            }
        }
    }

    pub(super) fn contains(&self, position: u64) -> bool {
        self.0.iter().any(|range| range.contains(&position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_of_any_length_are_kept_and_scattered_positions_are_bounded() {
        let mut written = WrittenPositions::default();
        (1..100_000).for_each(|position| written.record(position));
        assert!(written.contains(1) && !written.contains(100_000));
        (0..RANGES_MAX as u64).for_each(|n| written.record(200_000 + 2 * n));
        assert!(!written.contains(1) && written.contains(200_000) && !written.contains(200_001));
    }
}
