//! [`ElectionDelay`]: how long after a leader's lease has ended a node still waits for that leader.
//!
//! A busy host stalls its node for longer than a lease, and an election then only adds to its load.
//! The delay is zero in a calm cluster. It grows when a node that seemed dead turns out to have stalled,
//! and shrinks after minutes without a stall. All shards of a node share it, and it is not stored.
//!
//! Leases do not depend on the delay, so it has no effect on safety and need not agree between nodes.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The delay is this multiple of the longest recent stall.
const STALL_FACTOR: u32 = 2;
/// The delay halves after each such time without a stall.
const CALM_PERIOD: Duration = Duration::from_secs(120);
/// The number of calm periods after which the delay is zero.
const CALM_PERIODS_MAX: u64 = 3;

/// The delay after the last stall, and the time of that stall.
#[derive(Debug, Default)]
pub(crate) struct ElectionDelay(Mutex<Option<(Duration, Instant)>>);

impl ElectionDelay {
    /// Returns the delay.
    pub(crate) fn current(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, decay)
    }

    /// Records that a running node has sent no heartbeat for `silence`. That counts as a stall if it
    /// outlasted the `lease`, and if a delay of at most `max` would have covered it.
    pub(crate) fn record_silence(&self, silence: Duration, lease: Duration, max: Duration) {
        if silence <= lease || silence > lease + max {
            return;
        }
        let mut last = self.0.lock();
        let before = last.map_or(Duration::ZERO, decay);
        let delay = before.max(silence * STALL_FACTOR).min(max);
        *last = Some((delay, Instant::now()));
        drop(last);
        if before.is_zero() {
            tracing::info!(
                stall_ms = silence.as_millis(),
                delay_ms = delay.as_millis(),
                "a node or the network has stalled; delaying elections for the next minutes"
            );
        }
    }
}

fn decay((delay, since): (Duration, Instant)) -> Duration {
    match since.elapsed().as_secs() / CALM_PERIOD.as_secs() {
        periods @ 0..CALM_PERIODS_MAX => delay / (1 << periods),
        _ => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_silence(delay: &ElectionDelay, ms: u64) -> u128 {
        let [silence, lease, max] = [ms, 200, 1000].map(Duration::from_millis);
        delay.record_silence(silence, lease, max);
        delay.current().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn delay_follows_the_longest_stall_that_it_can_cover() {
        let delay = ElectionDelay::default();
        let delays = [200, 5000, 300, 250, 1200].map(|ms| after_silence(&delay, ms));
        assert_eq!(delays, [0, 0, 600, 600, 1000]);
    }

    #[tokio::test(start_paused = true)]
    async fn delay_ends_after_minutes_of_calm() {
        let delay = ElectionDelay::default();
        after_silence(&delay, 400);
        for expected in [800, 400, 200, 0] {
            assert_eq!(after_silence(&delay, 60), expected);
            tokio::time::advance(CALM_PERIOD).await;
        }
    }
}
