//! Checks timed events such as message expiry: they must never be early, and in steady state they
//! must not be late.
//!
//! The server starts a timer at some point between a client's request and the response. Earliness
//! is therefore measured from the request, and lateness from the response.

use super::{Breach, Verdict};
use crate::cluster::wall_clock;
use std::fmt::Display;
use std::time::Duration;

/// Tolerance for early events, because the hosts' clocks can be a tick apart.
const EARLY_MAX: Duration = Duration::from_millis(2);
/// The nodes measure a step of all wall clocks against their monotonic clocks, which drift by up to
/// 1% in the second between two readings.
const STEP_ERROR_MAX: Duration = Duration::from_millis(10);

/// An event that is due `delay` after a client's request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) requested_at: Duration,
    pub(crate) responded_at: Option<Duration>,
    pub(crate) delay: Duration,
}

impl Deadline {
    /// The longest time that an event may take to reach a client in steady state, through two Raft
    /// logs.
    pub(crate) const LATE_MAX: Duration = Duration::from_secs(1);

    /// Checks that an event that was observed at `now` is not early.
    pub(crate) fn check_not_early(&self, event: impl Display, now: Duration) -> Verdict {
        let (took, delay) = (now - self.requested_at, self.delay);
        let step_error = STEP_ERROR_MAX * u32::from(wall_clock::has_stepped());
        if took + EARLY_MAX + step_error < delay {
            return Breach::always(format!(
                "{event} arrived after {took:?}, but was not due until {delay:?}"
            ));
        }
        Ok(())
    }

    /// Checks that an event that had not occurred by `at` is not overdue. A disturbance can restart
    /// the timer, so the whole delay must have elapsed in steady state.
    pub(crate) fn check_not_late(&self, event: impl Display, at: Duration) -> Verdict {
        let from = at.saturating_sub(self.delay + Self::LATE_MAX);
        match self
            .responded_at
            .filter(|responded_at| *responded_at < from)
        {
            Some(answered) => {
                let (took, delay) = (at - answered, self.delay);
                let description =
                    format!("{event} was due after {delay:?}, but had not arrived after {took:?}");
                Breach::in_steady_state(from, description)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drift_is_tolerated_only_after_a_step_of_all_clocks() {
        let deadline = Deadline {
            requested_at: Duration::ZERO,
            responded_at: None,
            delay: Duration::from_millis(1500),
        };
        let is_early = |ms| {
            deadline
                .check_not_early("it", Duration::from_millis(ms))
                .is_err()
        };
        assert!(is_early(1497));
        wall_clock::step_all(-3_600_000);
        assert_eq!([is_early(1497), is_early(1487)], [false, true]);
    }

    #[test]
    fn early_is_measured_from_request_and_late_from_response() {
        let at = Duration::from_secs;
        let mut deadline = Deadline {
            requested_at: at(1),
            responded_at: None,
            delay: at(3),
        };
        assert_eq!(
            deadline
                .check_not_early("it", at(3))
                .unwrap_err()
                .steady_from,
            None
        );
        assert_eq!(deadline.check_not_early("it", at(4)), Ok(()));
        assert_eq!(deadline.check_not_late("it", at(60)), Ok(()));
        deadline.responded_at = Some(at(2));
        assert_eq!(deadline.check_not_late("it", at(6)), Ok(()));
        let late = deadline.check_not_late("it", at(9)).unwrap_err();
        assert_eq!(late.steady_from, Some(at(5)));
    }
}
