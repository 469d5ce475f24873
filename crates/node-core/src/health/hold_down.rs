//! [`HoldDown`], which keeps a fault that comes and goes from moving leaders back and forth.

use std::time::Duration;
use tokio::time::Instant;
use warren_model::Backoff;

const PERIOD: Backoff = Backoff::from_millis(2_000, 16_000);
/// A fault that returns within this time doubles the period.
const RECURRENCE_WINDOW: Duration = Duration::from_secs(60);

/// Keeps a fault in force for a period after it has ended.
#[derive(Debug, Default)]
pub(super) struct HoldDown {
    last_seen: Option<Instant>,
    is_present: bool,
    period: Duration,
}

impl HoldDown {
    /// Records whether the fault is present, and returns whether it is in force.
    pub(super) fn update(&mut self, is_present: bool, now: Instant) -> bool {
        let was_seen_within = |last: Option<Instant>, time| last.is_some_and(|at| now - at < time);
        if is_present && !self.is_present {
            self.period = if was_seen_within(self.last_seen, RECURRENCE_WINDOW) {
                PERIOD.after(self.period)
            } else {
                PERIOD.min
            };
        }
        self.is_present = is_present;
        if is_present {
            self.last_seen = Some(now);
        }
        was_seen_within(self.last_seen, self.period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn period_doubles_with_each_recurrence_and_resets_after_a_quiet_minute() {
        let (mut hold_down, mut now) = (HoldDown::default(), Instant::now());
        assert!(!hold_down.update(false, now));
        let periods = [0, 0, 0, 0, 0, 60].map(|quiet_s| {
            now += Duration::from_secs(quiet_s);
            let began = now;
            while hold_down.update(now == began, now) {
                now += Duration::from_secs(1);
            }
            (now - began).as_secs()
        });
        assert_eq!(periods, [2, 4, 8, 16, 16, 2]);
    }
}
