//! Reports on standard error how far a pass over a backup's messages has come.

use std::time::Instant;

use crate::commands::context::PROGRESS_INTERVAL;
use crate::output;

pub(super) struct Progress {
    action: &'static str,
    total: u64,
    unit: &'static str,
    /// The time of the next report, or `None` with `--quiet`.
    due: Option<Instant>,
}

impl Progress {
    /// `total` may be an estimate. The first update is reported immediately.
    pub(super) fn new(action: &'static str, total: u64, quiet: bool) -> Self {
        let due = (!quiet).then(Instant::now);
        Self {
            action,
            total,
            unit: "messages",
            due,
        }
    }

    /// Counts something other than messages.
    pub(super) fn of(self, unit: &'static str) -> Self {
        Self { unit, ..self }
    }

    /// Reports nothing about a short pass.
    pub(super) fn if_slow(self) -> Self {
        let due = self.due.map(|now| now + PROGRESS_INTERVAL);
        Self { due, ..self }
    }

    pub(super) fn update(&mut self, done: u64) {
        if self.due.is_some_and(|due| due <= Instant::now()) {
            self.due = Some(Instant::now() + PROGRESS_INTERVAL);
            let (action, total) = (self.action, self.total.max(done));
            let percent = done.saturating_mul(100).checked_div(total).unwrap_or(100);
            output::write_status(&format!(
                "{action}: {done} of {total} {} ({percent}%)",
                self.unit
            ));
        }
    }
}
