//! Decides whether a node keeps up with the metadata log, from the indexes that it reports.
//!
//! A node lags once it has lacked an entry for too long, and until it applies the newest entries in
//! time again. Progress alone does not end the lag: each new lease would pause all changes once more.

use std::time::Duration;

use tokio::time::Instant;

/// The leader's judgement of one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Pace {
    /// The node has neither caught up nor fallen behind in this term.
    #[default]
    Unknown,
    KeepingUp,
    Lagging {
        since: Instant,
    },
}

/// Follows the [`Pace`] of one process.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PaceTracker {
    pace: Pace,
    backlog: Option<Backlog>,
}

/// Entries that a node had not applied when it requested a lease, and still has not.
#[derive(Debug, Clone, Copy)]
struct Backlog {
    last_index: u64,
    due: Instant,
}

impl PaceTracker {
    pub(super) fn pace(&self) -> Pace {
        self.pace
    }

    pub(super) fn is_lagging(&self) -> bool {
        matches!(self.pace, Pace::Lagging { .. })
    }

    pub(super) fn record_applied(&mut self, applied: u64, now: Instant) {
        let cleared = self
            .backlog
            .take_if(|backlog| backlog.last_index <= applied);
        if cleared.is_some_and(|backlog| now < backlog.due) {
            self.pace = Pace::KeepingUp;
        }
    }

    /// Compares the node with `newest`, the last index that is acknowledged or awaited. It has
    /// `allowance` to apply what it lacks.
    pub(super) fn compare(&mut self, applied: u64, newest: u64, allowance: Duration, now: Instant) {
        if applied >= newest {
            self.pace = Pace::KeepingUp;
            return;
        }
        let backlog = self.backlog.get_or_insert(Backlog {
            last_index: newest,
            due: now + allowance,
        });
        if now >= backlog.due {
            self.fall_behind(now);
        }
    }

    /// Gives the node until `due` to apply its backlog, unless it lags already.
    pub(super) fn postpone(&mut self, due: Instant) {
        let is_lagging = self.is_lagging();
        if let Some(backlog) = self.backlog.as_mut().filter(|_| !is_lagging) {
            backlog.due = backlog.due.max(due);
        }
    }

    pub(super) fn fall_behind(&mut self, now: Instant) {
        if !self.is_lagging() {
            self.pace = Pace::Lagging { since: now };
        }
    }
}
