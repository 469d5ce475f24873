//! Keeps a TTL or a length limit from starving the consumers of a replicated, grouped queue.
//!
//! A dropped message blocks its group for one commit. In a queue that overflows constantly, its
//! successor would be dropped meanwhile, and so on forever. While a delivery waits for such a commit,
//! a *grace period* therefore suspends drops and stops the clock for TTLs.

use super::Obstacle;
use crate::queue::expiry::PERMIT_TTL_MIN_MS;
use crate::queue::{Queue, QueueEnv};

/// The longest grace period. It normally lasts for one commit.
const GRACE_MAX_MS: u64 = 500;

impl Queue {
    /// Returns when the grace period began, if there is one.
    #[inline]
    pub(in crate::queue) fn grace_since_ms(&self, now_ms: u64) -> Option<u64> {
        let grace_ms = &self.groups.as_ref()?.grace_ms;
        grace_ms.contains(&now_ms).then_some(grace_ms.start)
    }

    /// Begins a grace period once all due messages have been dropped. Returns its latest end.
    pub(super) fn begin_grace_if_needed(&mut self, now_ms: u64) -> Option<u64> {
        let has_caught_up = !self.is_busy() && !self.is_behind;
        let groups = self.groups.as_mut()?;
        let is_needed = groups.obstacle == Some(Obstacle::Log) && groups.fences.have_drops();
        if is_needed && has_caught_up && !groups.grace_ms.contains(&now_ms) {
            groups.grace_ms = now_ms..now_ms + GRACE_MAX_MS;
        }
        groups
            .grace_ms
            .contains(&now_ms)
            .then_some(groups.grace_ms.end)
    }

    /// Ends the grace period once the drops are applied and the consumers have had their turn.
    pub(in crate::queue) fn end_grace_if_due(&mut self, context: &mut impl QueueEnv) {
        let (groups, now_ms) = (self.groups.as_ref(), context.now_ms());
        if groups
            .is_none_or(|groups| !groups.grace_ms.contains(&now_ms) || groups.fences.have_drops())
        {
            return;
        }
        self.dispatch(context);
        let is_done = self.awaited().is_empty() && !self.awaits_horizon();
        // A consumer that needs a permit has its turn only after a round trip to its session.
        let end_ms = now_ms + u64::from(self.consumers.any_needs_permits()) * PERMIT_TTL_MIN_MS;
        if let Some(groups) = self.groups.as_mut().filter(|_| is_done) {
            groups.grace_ms.end = groups.grace_ms.end.min(end_ms);
        }
    }
}
