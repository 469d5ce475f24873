//! Keeps a TTL or a length limit from starving the consumers of a replicated, grouped queue.
//!
//! A dropped message blocks its group for one commit. In a queue that overflows constantly, its
//! successor would be dropped meanwhile, and so on forever. While a delivery waits for such a commit,
//! a *grace period* therefore suspends drops and stops the clock for TTLs.

use super::Obstacle;
use crate::queue::{Queue, QueueEnv};

/// The longest grace period. It normally lasts for one commit.
const GRACE_MAX_MS: u64 = 500;

impl Queue {
    /// Returns when the grace period began, if there is one.
    #[inline]
    pub(in crate::queue) fn grace_since_ms(&self, now_ms: u64) -> Option<u64> {
        let since_ms = self.groups.as_ref()?.grace_since_ms?;
        (since_ms..since_ms + GRACE_MAX_MS)
            .contains(&now_ms)
            .then_some(since_ms)
    }

    /// Begins a grace period once all due messages have been dropped. Returns its latest end.
    pub(super) fn begin_grace_if_needed(&mut self, now_ms: u64) -> Option<u64> {
        let current = self.grace_since_ms(now_ms);
        let has_caught_up = !self.is_busy() && !self.is_behind;
        let groups = self.groups.as_mut()?;
        let is_needed = groups.obstacle == Some(Obstacle::Log) && groups.fences.have_drops();
        groups.grace_since_ms = current.or((is_needed && has_caught_up).then_some(now_ms));
        Some(groups.grace_since_ms? + GRACE_MAX_MS)
    }

    /// Ends the grace period once the drops are applied and the consumers have had their turn.
    pub(in crate::queue) fn end_grace_if_due(&mut self, context: &mut impl QueueEnv) {
        let groups = self.groups.as_ref();
        if groups.is_none_or(|groups| groups.grace_since_ms.is_none() || groups.fences.have_drops())
        {
            return;
        }
        self.dispatch(context);
        let is_done = self.awaited().is_empty() && !self.awaits_horizon();
        if let Some(groups) = self.groups.as_mut().filter(|_| is_done) {
            groups.grace_since_ms = None;
        }
    }
}
