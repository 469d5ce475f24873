//! The follower's log on standard error. A follower runs for months, so each line has its time.

use std::time::{Duration, Instant};

use super::time;
use crate::output;

/// A lasting problem is reported again after this time.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);

pub(super) fn write(message: &str) {
    output::write_status(&format!("{} {message}", time::format(time::now_ms())));
}

/// Reports when a problem begins, changes, lasts and ends.
#[derive(Default)]
pub(super) struct ProblemLog {
    last: Option<(String, Instant)>,
}

impl ProblemLog {
    pub(super) fn update(&mut self, problem: Option<String>) {
        match (problem, &self.last) {
            (None, None) => {}
            (None, Some(_)) => {
                write("storing complete instants again");
                self.last = None;
            }
            (Some(text), Some((last, at))) if text == *last && at.elapsed() < REMINDER_INTERVAL => {
            }
            (Some(text), _) => {
                write(&format!("warning: {text}"));
                self.last = Some((text, Instant::now()));
            }
        }
    }
}
