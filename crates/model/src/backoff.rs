//! [`Backoff`], the rule for every delay that doubles with each failure.

use std::time::Duration;

/// A sequence of delays that double from a minimum to a maximum.
///
/// It has no state: the caller keeps the last delay or the number of failures.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Backoff {
    /// The first delay.
    pub min: Duration,
    /// The longest delay.
    pub max: Duration,
}

impl Backoff {
    /// Creates a sequence from its bounds in milliseconds.
    pub const fn from_millis(min: u64, max: u64) -> Self {
        Self {
            min: Duration::from_millis(min),
            max: Duration::from_millis(max),
        }
    }

    /// Returns the delay that follows `previous`. The first delay follows zero.
    pub fn after(self, previous: Duration) -> Duration {
        previous.saturating_mul(2).max(self.min).min(self.max)
    }

    /// Returns the delay at `index`, which counts from 0.
    pub fn nth(self, index: usize) -> Duration {
        let factor = 2u32.saturating_pow(u32::try_from(index).unwrap_or(u32::MAX));
        self.min.saturating_mul(factor).min(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum() {
        let (backoff, mut delay) = (Backoff::from_millis(50, 300), Duration::ZERO);
        for (index, expected_ms) in [50, 100, 200, 300, 300].into_iter().enumerate() {
            delay = backoff.after(delay);
            assert_eq!(
                (delay.as_millis(), backoff.nth(index)),
                (expected_ms, delay)
            );
        }
        assert_eq!(backoff.nth(usize::MAX), backoff.max);
        assert_eq!(backoff.after(Duration::MAX), backoff.max);
    }
}
