//! The reasons why a session's publish waits, and the time of its retry.

use crate::connection::driver::{BLOCKED_RETRY_DELAY, OVER_LIMIT_RETRY_DELAY};
use std::time::Duration;
use tokio::time::Instant;
use warren_model::ShardId;

/// How long a publish waits for an exchange to finish replaying its history.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(15);

/// Why the host has refused a publish as busy. Each retry clears the reasons, and a publish that
/// must still wait records them again.
#[derive(Debug, Default)]
pub(super) struct PublishWait {
    /// When input became blocked by the lease, a replay or an alarm. It is retried periodically.
    blocked_since: Option<Instant>,
    /// The shard whose lack of disk space has held back the last publish.
    blocked_shard: Option<ShardId>,
    /// The start of the wait for a replay, which lasts through the retries.
    replay_since: Option<Instant>,
    awaits_replay: bool,
    awaits_window: bool,
    awaits_turn: bool,
    /// Whether a publish waits for the session's earlier ones, and whether any of those has finished.
    awaits_order: bool,
    has_order_advanced: bool,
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

    /// Records a wait during an alarm that lets some publishes continue.
    pub(super) fn wait_for_turn(&mut self) {
        self.awaits_turn = true;
    }

    /// Records the blocked shard that a publish would reach. Returns whether there is one.
    pub(super) fn wait_for_shard(&mut self, shard: Option<ShardId>) -> bool {
        self.blocked_shard = shard;
        // The shard may be unblocked before the driver asks whether the session is blocked.
        self.awaits_turn |= shard.is_some();
        shard.is_some()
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

    pub(super) fn awaits_window(&self) -> bool {
        self.awaits_window
    }

    /// Returns when the publish must be retried.
    pub(super) fn retry_at(
        &self,
        is_over_byte_limit: impl FnOnce() -> bool,
        window_has_room: impl FnOnce() -> bool,
    ) -> Option<Instant> {
        if let Some(since) = self.blocked_since
            && !self.awaits_turn
            && is_over_byte_limit()
        {
            // Other wake-ups must not postpone the retry, because its timer also sends the heartbeats.
            let retries = since.elapsed().div_duration_f64(OVER_LIMIT_RETRY_DELAY) as u32;
            return Some(since + OVER_LIMIT_RETRY_DELAY * (retries + 1));
        }
        if self.blocked_since.is_some() || self.awaits_replay {
            return Some(Instant::now() + BLOCKED_RETRY_DELAY);
        }
        let is_in_turn = self.awaits_order && self.has_order_advanced;
        (is_in_turn || (self.awaits_window && window_has_room())).then(Instant::now)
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
        let can_publish = node_accepts && !self.awaits_replay && !self.awaits_turn;
        let is_blocked = !can_publish && has_backlog();
        self.blocked_since = is_blocked.then(|| self.blocked_since.unwrap_or_else(Instant::now));
        debug_assert!(
            !is_blocked || self.retry_at(|| false, || false).is_some(),
            "no event announces the end of a block, so it needs a timer"
        );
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
}
