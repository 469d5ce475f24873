//! The time for which a queue has been unused, and its end by `x-expires`.
//!
//! A shard's leader writes that time into the log now and then, and the next one counts on from
//! there. Time without a leader that a majority backs does not count: no client could have used
//! the queue.
//! Invariant: a use is answered only when the log has the time at 0, so no queue expires early.

use super::proposals::Due;
use super::{Leader, Purpose, Turn};
use crate::mark::after;
use warren_model::{Level, QueueId, planted};

/// How soon an expired queue looks again whether its rules are known to be the newest.
const STALE_RULES_PAUSE_MS: u64 = 500;
/// The log is told so many times on a queue's way to its end, and once a second at most.
const STEPS: u64 = 16;
const STEP_MS_MIN: u64 = 1000;

#[derive(Debug)]
pub(super) struct Unused {
    /// The last consumer, get or declare.
    pub(super) since_ms: u64,
    /// Since when the leader has not been able to answer, if so.
    stopped_ms: Option<u64>,
    /// The time that was proposed last.
    logged_ms: u64,
    /// A time of 0 is on its way through the log.
    pub(super) is_renewing: bool,
}

impl Unused {
    pub(super) fn new(now_ms: u64, logged_ms: u64) -> Self {
        Self {
            since_ms: now_ms.saturating_sub(logged_ms),
            stopped_ms: None,
            logged_ms,
            is_renewing: false,
        }
    }

    /// The time runs while the leader can answer.
    pub(super) fn set_running(&mut self, runs: bool, now_ms: u64) {
        if !runs {
            self.stopped_ms.get_or_insert(now_ms);
        } else if let Some(stopped_ms) = self.stopped_ms.take() {
            self.since_ms += now_ms.saturating_sub(stopped_ms.max(self.since_ms));
        }
    }

    pub(super) fn is_in_log(&self) -> bool {
        self.logged_ms > 0 || self.is_renewing
    }
}

impl Leader {
    /// A queue is used now.
    pub(super) fn renew(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        served.unused.since_ms = turn.now.wall_ms;
        if let Some(term) = &mut self.term
            && std::mem::take(&mut served.unused.logged_ms) > 0
        {
            served.unused.is_renewing = true;
            term.proposals.urgently().unused(id, 0);
            self.when_applied(Due::Renewal(id), turn);
        }
    }

    pub(super) fn renewed(&mut self, id: QueueId, turn: &mut Turn<'_>) {
        self.with(id, turn, |served, _| served.unused.is_renewing = false);
    }

    /// Deletes a queue that has been unused for as long as its rules allow, once its dead letters
    /// have arrived and nothing is parked. Returns when to look again.
    pub(super) fn delete_if_expired(&mut self, id: QueueId, turn: &mut Turn<'_>) -> Option<u64> {
        let (delivers, now_ms) = (self.delivers(), turn.now.wall_ms);
        let served = self.queues.get(&id)?;
        let expires_ms = served.queue.rules().expires_ms?;
        let end_ms = after(served.unused.since_ms, expires_ms);
        let queue = &served.queue;
        let has_work =
            queue.dying() > 0 || queue.has_parked() || queue.is_busy() || queue.is_behind();
        let is_used =
            served.has_consumers() || served.unused.is_renewing || !served.waiting.is_empty();
        if !delivers || has_work || is_used || served.deletions > 0 || planted!(UnusedKept) {
            return None;
        }
        if now_ms < end_ms {
            let next_ms = self.log_unused(id, (expires_ms / STEPS).max(STEP_MS_MIN), turn);
            return Some(next_ms.map_or(end_ms, |next_ms| next_ms.min(end_ms)));
        }
        if !turn.now.table_is_current {
            return Some(now_ms + STALE_RULES_PAUSE_MS);
        }
        // A deletion that fails is not tried again at once.
        self.queues.get_mut(&id)?.unused.since_ms = now_ms;
        self.propose(id, Purpose::Unused(None), None, turn);
        None
    }

    /// Tells the log if another step has passed. Returns when the next one will have.
    fn log_unused(&mut self, id: QueueId, step_ms: u64, turn: &Turn<'_>) -> Option<u64> {
        let term = self
            .term
            .as_mut()
            .filter(|_| turn.now.level >= Level::AGES)?;
        let unused = &mut self.queues.get_mut(&id)?.unused;
        let unused_ms = turn.now.wall_ms.saturating_sub(unused.since_ms);
        if unused_ms >= unused.logged_ms + step_ms {
            unused.logged_ms = unused_ms;
            term.proposals.lazily().unused(id, unused_ms);
        }
        Some(unused.since_ms + unused.logged_ms + step_ms)
    }
}
