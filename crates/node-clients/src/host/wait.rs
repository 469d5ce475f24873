//! The reasons why a session's publish waits, and the time of its retry.

use crate::driver::BLOCKED_RETRY_DELAY;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;
use warren_admission::Reason;
use warren_model::ShardId;
use warren_node_core::alarms::{RECHECK_INTERVAL, WaitStart};

/// How long a publish waits for an exchange to finish replaying its history.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(15);

/// Why the host has refused a publish as busy. Each retry clears the reasons, and a publish that
/// must still wait records them again.
#[derive(Debug, Default)]
pub(super) struct PublishWait {
    /// When input became blocked by the lease, a replay or an alarm.
    blocked_since: Option<Instant>,
    /// The shard whose lack of disk space has held back the last publish.
    blocked_shard: Option<ShardId>,
    /// The start of the wait for a replay, which lasts through the retries.
    replay_since: Option<Instant>,
    awaits_replay: bool,
    awaits_window: bool,
    awaits_turn: bool,
    /// Whether a verdict has held back a publish. The inbox announces the next change of the resources.
    awaits_resources: bool,
    /// Whether a publish waits for the session's earlier ones, and whether any of those has finished.
    awaits_order: bool,
    has_order_advanced: bool,
    /// Set between two iterations, if only the announcement of a new verdict ends the wait.
    event_awaited: Cell<Option<WaitStart>>,
}

impl PublishWait {
    /// Records a wait for room in the publisher's window.
    pub(super) fn wait_for_window(&mut self) {
        self.awaits_window = true;
    }

    /// Records a wait for publishes that the next one must not overtake.
    pub(super) fn wait_for_order(&mut self) {
        (self.awaits_order, self.has_order_advanced) = (true, false);
    }

    /// Records that such a publish has finished.
    pub(super) fn order_advanced(&mut self) {
        self.has_order_advanced = true;
    }

    pub(super) fn awaits_order(&self) -> bool {
        self.awaits_order
    }

    /// Records a wait for a turn during a buffer alarm.
    pub(super) fn wait_for_turn(&mut self) {
        self.awaits_turn = true;
    }

    /// Records a wait for memory, disk space or the virtual host's limit.
    pub(super) fn wait_for_resources(&mut self, reason: Reason) {
        self.awaits_resources = true;
        if let Reason::Shard(shard) = reason {
            self.blocked_shard = Some(shard);
        }
    }

    /// Records that a publish has passed a shortage.
    pub(super) fn forget_blocked_shard(&mut self) {
        self.blocked_shard = None;
    }

    /// Records a wait for an exchange to replay its history. Returns false if it has timed out.
    pub(super) fn wait_for_replay(&mut self) -> bool {
        let since = self.replay_since.get_or_insert_with(Instant::now);
        let may_wait = since.elapsed() < REPLAY_TIMEOUT;
        self.awaits_replay |= may_wait;
        may_wait
    }

    pub(super) fn blocked_since(&self) -> Option<Instant> {
        self.blocked_since
    }

    pub(super) fn blocked_shard(&self) -> Option<ShardId> {
        self.blocked_shard
    }

    pub(super) fn awaits_resources(&self) -> bool {
        self.awaits_resources
    }

    pub(super) fn awaits_window(&self) -> bool {
        self.awaits_window
    }

    /// Returns when the publish must be retried. `awaits_event` is whether a verdict or the lease blocks the session.
    pub(super) fn retry_at(
        &self,
        awaits_event: bool,
        window_has_room: impl FnOnce() -> bool,
    ) -> Option<Instant> {
        let replay_since = self.replay_since.filter(|_| self.awaits_replay);
        if let Some(since) = self.blocked_since.or(replay_since) {
            if self.awaits_turn || !(awaits_event || self.awaits_replay) {
                return Some(Instant::now() + BLOCKED_RETRY_DELAY);
            }
            // Other wake-ups must not postpone the retry.
            let retries = since.elapsed().div_duration_f64(RECHECK_INTERVAL) as u32;
            return Some(since + RECHECK_INTERVAL * (retries + 1));
        }
        let is_in_turn = self.awaits_order && self.has_order_advanced;
        (is_in_turn || (self.awaits_window && window_has_room())).then(Instant::now)
    }

    /// Replaces the start of the wait for an event, and returns the previous one.
    pub(super) fn replace_awaited_event(&self, start: Option<WaitStart>) -> Option<WaitStart> {
        self.event_awaited.replace(start)
    }

    /// Clears the reasons. Returns whether a publish has had to wait since the last call.
    pub(super) fn take_retry(&mut self) -> bool {
        debug_assert!(
            !self.awaits_replay || self.replay_since.is_some(),
            "a wait for a replay must be able to time out"
        );
        if !self.awaits_replay {
            self.replay_since = None;
        }
        std::mem::take(&mut self.awaits_replay)
            | std::mem::take(&mut self.awaits_window)
            | std::mem::take(&mut self.awaits_turn)
            | std::mem::take(&mut self.awaits_resources)
            | std::mem::take(&mut self.awaits_order)
            | self.blocked_since.is_some()
    }

    /// Records whether input is blocked, and returns that. `node_accepts` is whether the node has its
    /// lease and no alarm blocks the session.
    pub(super) fn record_backlog(
        &mut self,
        node_accepts: bool,
        has_backlog: impl FnOnce() -> bool,
    ) -> bool {
        let can_publish =
            node_accepts && !self.awaits_replay && !self.awaits_turn && !self.awaits_resources;
        let is_blocked = !can_publish && has_backlog();
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or_else(Instant::now));
        is_blocked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn replay_times_out_only_if_every_retry_waits_for_it() {
        let mut wait = PublishWait::default();
        assert!(wait.wait_for_replay() && wait.take_retry());
        tokio::time::advance(REPLAY_TIMEOUT).await;
        assert!(!wait.wait_for_replay() && !wait.take_retry());
        assert!(wait.wait_for_replay());
    }

    #[tokio::test(start_paused = true)]
    async fn only_waits_without_an_event_are_polled() {
        let (mut wait, now) = (PublishWait::default(), Instant::now());
        wait.wait_for_resources(Reason::Memory);
        assert!(wait.record_backlog(true, || true));
        let delay =
            |wait: &PublishWait, has_event| wait.retry_at(has_event, || false).map(|at| at - now);
        assert_eq!(delay(&wait, true), Some(RECHECK_INTERVAL));
        assert_eq!(delay(&wait, false), Some(BLOCKED_RETRY_DELAY));
        assert!(wait.wait_for_replay());
        assert_eq!(delay(&wait, false), Some(RECHECK_INTERVAL));
        wait.wait_for_turn();
        assert_eq!(delay(&wait, true), Some(BLOCKED_RETRY_DELAY));
    }
}
