//! Lengthens the timeouts of appends to a peer behind a slow network.
//!
//! An append that has timed out stays in its QUIC stream, and openraft sends its entries again. With a
//! fixed timeout, each copy would wait behind the last and time out too, so the peer never caught up.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use warren_model::Backoff;

const FACTOR_MAX: u32 = 16;

/// The number of timeouts on one connection since its last quick reply.
#[derive(Debug, Default)]
pub(super) struct TimeoutBackoff(AtomicUsize);

impl TimeoutBackoff {
    pub(super) fn scale(&self, base: Duration) -> Duration {
        let (min, max) = (base, base * FACTOR_MAX);
        Backoff { min, max }.nth(self.0.load(Relaxed))
    }

    pub(super) fn record_timeout(&self) {
        self.0.fetch_add(1, Relaxed);
    }

    /// Records the reply to an append with entries. Only a quick one shows that no backlog is left.
    pub(super) fn record_reply(&self, took: Duration, base: Duration) {
        if took < base / 4 {
            self.0.store(0, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_doubles_up_to_a_limit_until_a_reply_is_quick() {
        let (backoff, base) = (TimeoutBackoff::default(), Duration::from_secs(2));
        for factor in [1, 2, 4, 8, 16, 16] {
            assert_eq!(backoff.scale(base), base * factor);
            backoff.record_timeout();
        }
        backoff.record_reply(base, base);
        assert_eq!(backoff.scale(base), base * 16);
        backoff.record_reply(base / 5, base);
        assert_eq!(backoff.scale(base), base);
    }
}
