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
    pub(crate) asked: Duration,
    pub(crate) answered: Option<Duration>,
    pub(crate) span: Duration,
}

impl Deadline {
    /// The time that an event may take in calm to reach a client, through two logs.
    pub(crate) const LATE_MAX: Duration = Duration::from_secs(1);

    /// The event has happened by now.
    pub(crate) fn came(&self, event: impl Display, now: Duration) -> Verdict {
        let (took, span) = (now - self.asked, self.span);
        if took + EARLY_MAX < span {
            return Breach::always(format!("{event} came after {took:?}, and not {span:?}"));
        }
        Ok(())
    }

    /// The event had not happened at this time. A disturbance may begin a span anew, so only a
    /// whole span in calm counts.
    pub(crate) fn had_not_come(&self, event: impl Display, at: Duration) -> Verdict {
        let from = at.saturating_sub(self.span + Self::LATE_MAX);
        match self.answered.filter(|answered| *answered < from) {
            Some(answered) => {
                let (took, span) = (at - answered, self.span);
                let what =
                    format!("{event} is due after {span:?}, and had not come after {took:?}");
                Breach::in_calm(from, what)
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn early_counts_always_from_the_request_and_late_in_calm_from_the_answer() {
        let at = Duration::from_secs;
        let mut deadline = Deadline {
            asked: at(1),
            answered: None,
            span: at(3),
        };
        assert_eq!(deadline.came("it", at(3)).unwrap_err().calm_from, None);
        assert_eq!(deadline.came("it", at(4)), Ok(()));
        assert_eq!(deadline.had_not_come("it", at(60)), Ok(()));
        deadline.answered = Some(at(2));
        assert_eq!(deadline.had_not_come("it", at(6)), Ok(()));
        let late = deadline.had_not_come("it", at(9)).unwrap_err();
        assert_eq!(late.calm_from, Some(at(5)));
    }
}
