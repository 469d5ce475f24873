//! Limits a frame to the bytes that the disk writes in about a second.
//!
//! Callers see progress only when a frame is durable. On a saturated disk, a frame of the usual size takes
//! so long that the node would count the disk as hung.

use std::time::Duration;

const FRAME_TIME_TARGET: Duration = Duration::from_secs(1);
/// The time of a smaller frame shows the disk's latency, not its bandwidth.
const SAMPLE_BYTES_MIN: u64 = 128 << 10;
const LIMIT_BYTES_MIN: u64 = 1 << 20;

/// The disk's recent write rate.
#[derive(Debug, Default)]
pub(super) struct Pace {
    limit: Option<u64>,
}

impl Pace {
    /// Returns the bytes of queued writes that a frame may take, and likewise of moved entries.
    pub(super) fn limit(&self) -> u64 {
        self.limit.unwrap_or(u64::MAX)
    }

    pub(super) fn record_frame(&mut self, bytes: u64, took: Duration) {
        if bytes >= SAMPLE_BYTES_MIN {
            let in_target =
                u128::from(bytes) * FRAME_TIME_TARGET.as_micros() / took.as_micros().max(1);
            let in_target = u64::try_from(in_target).unwrap_or(u64::MAX);
            self.limit = Some(in_target.max(LIMIT_BYTES_MIN));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_follows_the_bandwidth_of_large_frames() {
        let (mut pace, ms) = (Pace::default(), Duration::from_millis);
        pace.record_frame(100, ms(900));
        assert_eq!(pace.limit(), u64::MAX);
        pace.record_frame(6 << 20, ms(2000));
        assert_eq!(pace.limit(), 3 << 20);
        pace.record_frame(1 << 20, ms(9000));
        assert_eq!(pace.limit(), LIMIT_BYTES_MIN);
        pace.record_frame(1 << 20, ms(2));
        assert_eq!(pace.limit(), 500 << 20);
    }
}
