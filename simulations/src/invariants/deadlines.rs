//! Deadlines are never early, and in calm they are not late.
//!
//! A deadline counts from a moment between a client's request and its answer. So "early" is judged
//! by the request, and "late" by the answer.

use super::{Breach, Verdict};
use std::fmt::Display;
use std::time::Duration;

/// The hosts' clocks are a tick apart.
const EARLY_MAX: Duration = Duration::from_millis(2);

/// An event that is due some time after a client's request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub(crate) requested_at: Duration,
    pub(crate) responded_at: Option<Duration>,
    pub(crate) delay: Duration,
}

impl Deadline {
    /// The time that an event may take in calm to reach a client, through two logs.
    pub(crate) const LATE_MAX: Duration = Duration::from_secs(1);

    /// The event has happened by now.
    pub(crate) fn check_not_early(&self, event: impl Display, now: Duration) -> Verdict {
        let (took, delay) = (now - self.requested_at, self.delay);
        if took + EARLY_MAX < delay {
            return Breach::always(format!("{event} came after {took:?}, and not {delay:?}"));
        }
        Ok(())
    }

    /// The event had not happened at this time. A disturbance may begin a span anew, so only a
    /// whole span in calm counts.
    pub(crate) fn check_not_late(&self, event: impl Display, at: Duration) -> Verdict {
        let from = at.saturating_sub(self.delay + Self::LATE_MAX);
        match self
            .responded_at
            .filter(|responded_at| *responded_at < from)
        {
            Some(answered) => {
                let (took, delay) = (at - answered, self.delay);
                let description =
                    format!("{event} is due after {delay:?}, and had not come after {took:?}");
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
