//! Reports on standard error how far a pass over a backup's messages has come.

use std::time::Instant;

use crate::commands::context::PROGRESS_INTERVAL;
use crate::output;

pub(super) struct Progress {
    action: &'static str,
    total: u64,
    /// The time of the next report, or `None` with `--quiet`.
    due: Option<Instant>,
}

impl Progress {
    /// `total` may be an estimate. The first update is reported immediately.
    pub(super) fn new(action: &'static str, total: u64, quiet: bool) -> Self {
        let due = (!quiet).then(Instant::now);
        Self { action, total, due }
    }

    pub(super) fn update(&mut self, messages: u64) {
        if self.due.is_some_and(|due| due <= Instant::now()) {
            self.due = Some(Instant::now() + PROGRESS_INTERVAL);
            let (action, total) = (self.action, self.total.max(messages));
            let percent = messages
                .saturating_mul(100)
                .checked_div(total)
                .unwrap_or(100);
            output::write_status(&format!(
                "{action}: {messages} of {total} messages ({percent}%)"
            ));
        }
    }
}
