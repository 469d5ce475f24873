//! Decides how long a follower waits for a silent node before it tries another.
//!
//! A hung node must not delay an instant for long, but a large cluster may need many seconds to copy its
//! indexes. The timeout therefore follows the silences that the follower observes.

use std::time::{Duration, Instant};

use crate::commands::backup::TIMEOUT;

/// With the default interval, the next instant is then stored within ten seconds of the last.
const TIMEOUT_MIN: Duration = Duration::from_secs(3);

/// The timeout for the first byte of an increment, and for each later read.
#[derive(Default)]
pub(super) struct ResponseTimeout {
    /// The longest silence of the last successful attempt and of the failed ones since.
    expected: Duration,
    /// The longest silence of the current attempt.
    longest: Duration,
}

impl ResponseTimeout {
    /// Returns twice the expected silence, so each expiry doubles the timeout.
    pub(super) fn get(&self) -> Duration {
        (self.expected * 2).clamp(TIMEOUT_MIN, TIMEOUT)
    }

    /// Calls a function that waits for the node.
    pub(super) fn measure<T>(&mut self, wait: impl FnOnce() -> T) -> T {
        let (began, result) = (Instant::now(), wait());
        self.longest = self.longest.max(began.elapsed());
        result
    }

    /// Ends an attempt. A quick failure says nothing about the time that a success takes.
    pub(super) fn adapt(&mut self, has_succeeded: bool) {
        let longest = std::mem::take(&mut self.longest);
        self.expected = match has_succeeded {
            true => longest,
            false => longest.max(self.expected),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_grows_until_an_attempt_succeeds() {
        let mut timeout = ResponseTimeout::default();
        for (silence_s, has_succeeded, next_s) in [
            (3, false, 6),
            (6, false, 12),
            (0, false, 12),
            (8, true, 16),
            (80, false, 90),
            (0, true, 3),
        ] {
            timeout.longest = Duration::from_secs(silence_s);
            timeout.adapt(has_succeeded);
            assert_eq!(timeout.get().as_secs(), next_s);
        }
    }
}
