//! One timer for the heartbeats of all shard groups on a node.
//!
//! Heartbeats to one peer then share a packet and wake it only once. With a timer per group, an
//! idle cluster would use several percent of a core.

use std::sync::Weak;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::handle::Groups;

/// Ticks every group once per `period`, until the set of groups is dropped.
pub(super) async fn run_heartbeats(groups: Weak<Groups>, period: Duration) {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        interval.tick().await;
        let Some(groups) = groups.upgrade() else {
            return;
        };
        for group in groups.read().values() {
            group.heartbeat_tick();
        }
    }
}

/// Tracks whether a group's leader is responsive. While it is, no election can be due, so the
/// follower pauses openraft's election timer, which would be most of an idle group's cost.
#[derive(Debug)]
pub(super) struct LeaderMonitor {
    /// Heartbeat intervals since the leader's last message, capped at [`Self::SUSPECT_AFTER`].
    missed: AtomicU8,
}

impl LeaderMonitor {
    /// Number of intervals without a message after which the leader is suspected. One is too few,
    /// because a tick can narrowly miss a leader with an equal interval. The total must be far
    /// shorter than the lease that precedes any election.
    const SUSPECT_AFTER: u8 = 2;

    /// Creates a monitor for a group that has not heard from any leader yet.
    pub(super) fn new() -> Self {
        Self {
            missed: AtomicU8::new(Self::SUSPECT_AFTER),
        }
    }

    /// Records a message from the leader.
    pub(super) fn reset(&self) {
        self.missed.store(0, Ordering::Relaxed);
    }

    /// Counts one heartbeat interval and returns whether the leader is suspected.
    pub(super) fn tick(&self) -> bool {
        // A concurrent reset can be lost, but only until the leader's next message.
        let missed = self.missed.load(Ordering::Relaxed).saturating_add(1);
        self.missed
            .store(missed.min(Self::SUSPECT_AFTER), Ordering::Relaxed);
        missed >= Self::SUSPECT_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::LeaderMonitor;

    #[test]
    fn leader_is_suspected_after_two_missed_heartbeats() {
        let monitor = LeaderMonitor::new();
        assert!(monitor.tick(), "no leader has been seen yet");
        monitor.reset();
        assert!(!monitor.tick());
        monitor.reset();
        assert!(!monitor.tick(), "each message resets the count");
        assert!(monitor.tick());
        assert!(monitor.tick());
    }
}
