//! [`QueryTimeout`], which adapts the time for a query's reply to the recent replies.
//!
//! A saturated network or host delays the replies of all thread links. Resending their messages would
//! only add to its load, so the timeout rises with the slowest recent reply.

use std::time::Duration;
use tokio::time::Instant;

/// The timeout as a multiple of the slowest recent reply. It leaves time for two retransmissions.
const MULTIPLE: u32 = 4;
/// The longest timeout, as a multiple of the shortest.
const GROWTH_MAX: u32 = 8;
/// The influence of a slow reply halves after each such time.
const HALF_LIFE: Duration = Duration::from_secs(2);

pub(super) struct QueryTimeout {
    min: Duration,
    /// The timeout that the slowest recent reply has called for, and the time of that reply.
    raised: (Duration, Instant),
}

impl QueryTimeout {
    pub(super) fn new(min: Duration, now: Instant) -> Self {
        let raised = (min, now);
        Self { min, raised }
    }

    pub(super) fn get(&self, now: Instant) -> Duration {
        let (raised, at) = self.raised;
        let halvings = now.saturating_duration_since(at).as_millis() / HALF_LIFE.as_millis();
        let divisor = 1 << halvings.min(GROWTH_MAX.ilog2().into());
        self.min.max(raised / divisor)
    }

    /// Records that a query was answered after `delay`.
    pub(super) fn record_reply(&mut self, delay: Duration, now: Instant) {
        let needed = (delay * MULTIPLE).min(self.min * GROWTH_MAX);
        if needed >= self.get(now) {
            self.raised = (needed, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_follows_slowest_reply_within_limits_and_decays() {
        let (millis, start) = (Duration::from_millis, Instant::now());
        let mut timeout = QueryTimeout::new(millis(100), start);
        for (delay, expected) in [(20, 100), (60, 240), (30, 240), (230, 800)] {
            timeout.record_reply(millis(delay), start);
            assert_eq!(timeout.get(start), millis(expected));
        }
        let later = [1, 2, 4, 6, 3_600].map(|s| timeout.get(start + Duration::from_secs(s)));
        assert_eq!(later, [800, 400, 200, 100, 100].map(millis));
    }
}
