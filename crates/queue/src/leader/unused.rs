//! The time for which a queue has been unused, and its end by `x-expires`.
//!
//! A shard's leader writes that time into the log now and then, and the next one counts on from
//! there. Time without a leader that a majority backs does not count: no client could have used
//! the queue.
//! Invariant: a use is answered only when the log has the time at 0, so no queue expires early.

use super::proposals::DeferredAction;
use super::{DeletionReason, QueueLeader, StepContext};
use crate::mark::deadline_after;
use warren_model::{FeatureLevel, QueueId, planted};

/// How soon an expired queue looks again whether its rules are known to be the newest.
const STALE_SETTINGS_RETRY_MS: u64 = 500;
/// The log is told so many times on a queue's way to its end, and once a second at most.
const LOG_INTERVALS: u64 = 16;
const LOG_INTERVAL_MIN_MS: u64 = 1000;

#[derive(Debug)]
pub(super) struct IdleTimer {
    /// The last consumer, get or declare.
    pub(super) since_ms: u64,
    /// Since when the leader has not been able to answer, if so.
    stopped_ms: Option<u64>,
    /// The time that was proposed last.
    logged_ms: u64,
    /// A time of 0 is on its way through the log.
    pub(super) is_resetting: bool,
}

impl IdleTimer {
    pub(super) fn new(now_ms: u64, logged_ms: u64) -> Self {
        Self {
            since_ms: now_ms.saturating_sub(logged_ms),
            stopped_ms: None,
            logged_ms,
            is_resetting: false,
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
        self.logged_ms > 0 || self.is_resetting
    }
}

impl QueueLeader {
    /// A queue is used now.
    pub(super) fn reset_idle_timer(&mut self, id: QueueId, step: &mut StepContext<'_>) {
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

    pub(super) fn idle_reset_applied(&mut self, id: QueueId, step: &mut StepContext<'_>) {
        self.with_queue(id, step, |served, _| served.idle.is_resetting = false);
    }

    /// Deletes a queue that has been unused for as long as its rules allow, once its dead letters
    /// have arrived and nothing is parked. Returns when to look again.
    pub(super) fn delete_if_expired(
        &mut self,
        id: QueueId,
        step: &mut StepContext<'_>,
    ) -> Option<u64> {
        let (delivers, now_ms) = (self.can_deliver(), step.now.wall_ms);
        let served = self.queues.get(&id)?;
        let expires_ms = served.queue.settings().expires_ms?;
        let end_ms = deadline_after(served.idle.since_ms, expires_ms);
        let queue = &served.queue;
        let has_work = queue.dead_lettering() > 0
            || queue.has_parked()
            || queue.is_busy()
            || queue.is_behind();
        let is_used =
            served.has_consumers() || served.idle.is_resetting || !served.waiting.is_empty();
        if !delivers || has_work || is_used || served.deletions > 0 || planted!(UnusedKept) {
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
        if !step.now.table_is_current {
            return Some(now_ms + STALE_SETTINGS_RETRY_MS);
        }
        // A deletion that fails is not tried again at once.
        self.queues.get_mut(&id)?.idle.since_ms = now_ms;
        self.propose_deletion(id, DeletionReason::Unused(None), None, step);
        None
    }

    /// Tells the log if another step has passed. Returns when the next one will have.
    fn log_idle_time(
        &mut self,
        id: QueueId,
        interval_ms: u64,
        step: &StepContext<'_>,
    ) -> Option<u64> {
        let term = self
            .term
            .as_mut()
            .filter(|_| step.now.level >= FeatureLevel::AGES)?;
        let idle = &mut self.queues.get_mut(&id)?.idle;
        let unused_ms = step.now.wall_ms.saturating_sub(idle.since_ms);
        if unused_ms >= idle.logged_ms + interval_ms {
            idle.logged_ms = unused_ms;
            term.proposals.lazily().unused(id, unused_ms);
        }
        Some(idle.since_ms + idle.logged_ms + interval_ms)
    }
}
