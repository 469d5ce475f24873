//! Tracks how long a queue has been unused, and deletes it when `x-expires` is reached.
//!
//! A shard leader periodically logs the idle time, and the next leader continues from that value.
//! Time during which the leader cannot serve requests does not count, because no client could have
//! used the queue.
//!
//! Invariant: a request that uses the queue gets its response only once the logged idle time is 0,
//! so a queue never expires early.

use crate::leader::proposals::DeferredAction;
use crate::leader::{DeletionReason, QueueLeader, StepContext};
use crate::load::LoadProgress;
use crate::types::delivery_state::deadline_after;
use warren_model::{QueueId, mutant};

/// How long an expired queue waits before checking again whether its settings are current.
const STALE_SETTINGS_RETRY_MS: u64 = 500;
/// How many times the idle time is logged before a queue expires, but at most once per second.
const LOG_INTERVALS: u64 = 16;
const LOG_INTERVAL_MIN_MS: u64 = 1000;

/// Measures a queue's idle time for `x-expires`.
#[derive(Debug)]
pub(in crate::leader) struct IdleTimer {
    /// The time of the last use by a consumer, get or declare.
    pub(in crate::leader) since_ms: u64,
    /// When the timer was stopped, if the leader currently cannot serve requests.
    stopped_ms: Option<u64>,
    /// The idle time that was last proposed.
    logged_ms: u64,
    /// Whether a reset of the idle time to 0 is in flight.
    pub(in crate::leader) is_resetting: bool,
}

/// The timer of a closed queue, which does not observe the suspensions of its leader.
#[derive(Debug)]
pub(in crate::leader) struct ClosedIdleTimer {
    /// [`IdleTimer::since_ms`] minus the leader's total time in suspension, wrapping.
    since_ms: u64,
    logged_ms: u64,
}

impl IdleTimer {
    pub(in crate::leader) fn new(now_ms: u64, logged_ms: u64) -> Self {
        Self {
            since_ms: now_ms.saturating_sub(logged_ms),
            stopped_ms: None,
            logged_ms,
            is_resetting: false,
        }
    }

    /// Converts the timer at `now_ms`, when the leader has been suspended for `suspended_ms` in all.
    pub(in crate::leader) fn close(
        mut self,
        (now_ms, suspended_ms): (u64, u64),
    ) -> ClosedIdleTimer {
        self.set_running(true, now_ms);
        ClosedIdleTimer {
            since_ms: self.since_ms.wrapping_sub(suspended_ms),
            logged_ms: self.logged_ms,
        }
    }

    /// Returns a running timer that omits the suspensions since it was closed.
    pub(in crate::leader) fn reopen(closed: &ClosedIdleTimer, suspended_ms: u64) -> Self {
        Self {
            since_ms: closed.since_ms.wrapping_add(suspended_ms),
            ..Self::new(0, closed.logged_ms)
        }
    }

    /// Starts or stops the timer. It runs only while the leader can serve requests.
    pub(in crate::leader) fn set_running(&mut self, runs: bool, now_ms: u64) {
        if !runs {
            self.stopped_ms.get_or_insert(now_ms);
        } else if let Some(stopped_ms) = self.stopped_ms.take() {
            self.since_ms += now_ms.saturating_sub(stopped_ms.max(self.since_ms));
        }
    }

    pub(super) fn is_in_log(&self) -> bool {
        self.logged_ms > 0 || self.is_resetting
    }
}

impl QueueLeader {
    /// Restarts a queue's idle timer, and logs the reset if an idle time was logged.
    pub(in crate::leader) fn reset_idle_timer(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        let Some(served) = self.queues.get_mut(&id) else {
            return;
        };
        served.idle.since_ms = step.now.wall_ms;
        if let Some(term) = &mut self.term
            && std::mem::take(&mut served.idle.logged_ms) > 0
        {
            served.idle.is_resetting = true;
            term.proposals.urgently().unused(id, 0);
            self.defer_until_applied(DeferredAction::IdleTimerReset(id), step);
        }
    }

    pub(in crate::leader) fn idle_reset_applied(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
    ) {
        self.with_queue(id, step, |served, _| served.idle.is_resetting = false);
    }

    /// Deletes a queue whose idle time has reached `x-expires`, once its dead letters are
    /// confirmed. Returns the time of the next check.
    pub(in crate::leader) fn delete_if_expired(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
    ) -> Option<u64> {
        let (delivers, now_ms) = (self.can_deliver(), step.now.wall_ms);
        if mutant!(UnusedKept) {
            return None;
        }
        let served = self.queues.get(&id)?;
        let expires_ms = served.queue.settings().expires_ms?;
        let end_ms = deadline_after(served.idle.since_ms, expires_ms);
        let queue = &served.queue;
        let has_dead_letters = queue.dead_lettering() > 0 || queue.has_parked_retries();
        let has_work = has_dead_letters || queue.is_busy() || queue.is_behind();
        let is_used =
            served.has_consumers() || served.idle.is_resetting || !served.waiting.is_empty();
        let is_loading = queue.load_progress().is_some_and(LoadProgress::is_loading);
        if !delivers || is_loading || has_work || is_used || served.deletions > 0 {
            return None;
        }
        if now_ms < end_ms {
            let next_ms = self.log_idle_time(
                id,
                (expires_ms / LOG_INTERVALS).max(LOG_INTERVAL_MIN_MS),
                step,
            );
            return Some(next_ms.map_or(end_ms, |next_ms| next_ms.min(end_ms)));
        }
        if !step.now.table_is_current || self.is_in_use(id) {
            return Some(now_ms + STALE_SETTINGS_RETRY_MS);
        }
        // Restart the timer so that a failed deletion is not retried immediately.
        self.queues.get_mut(&id)?.idle.since_ms = now_ms;
        self.propose_deletion(id, DeletionReason::Expired, None, step);
        None
    }

    /// Logs the idle time if it has grown by `interval_ms`. Returns when it must be logged next.
    fn log_idle_time(
        &mut self,
        id: QueueId,
        interval_ms: u64,
        step: &StepContext<'_>,
    ) -> Option<u64> {
        let term = self.term.as_mut()?;
        let idle = &mut self.queues.get_mut(&id)?.idle;
        let unused_ms = step.now.wall_ms.saturating_sub(idle.since_ms);
        if unused_ms >= idle.logged_ms + interval_ms {
            idle.logged_ms = unused_ms;
            term.proposals.lazily().unused(id, unused_ms);
        }
        Some(idle.since_ms + idle.logged_ms + interval_ms)
    }
}
