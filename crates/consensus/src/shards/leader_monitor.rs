//! [`LeaderMonitor`], which decides when a follower runs openraft's election timer.

use std::sync::atomic::{AtomicU32, Ordering};

use super::config::ShardsConfig;

/// Tracks whether a group's leader is responsive. While it is, no election can be due, so the
/// follower pauses openraft's election timer, which would be most of an idle group's cost.
#[derive(Debug)]
pub(super) struct LeaderMonitor {
    /// The number of heartbeat intervals until the leader is suspected.
    remaining: AtomicU32,
    after_node_heartbeat: u32,
}

impl LeaderMonitor {
    /// Intervals after an append, from which openraft counts the election timeout itself. One is
    /// too few, because a tick can narrowly miss a leader with an equal interval.
    const AFTER_APPEND: u32 = 2;

    /// Creates a monitor for a group that has not heard from any leader yet.
    pub(super) fn new(config: &ShardsConfig, seed: u64) -> Self {
        // openraft does not see node heartbeats, and may start an election as soon as its timer
        // runs. The other followers' leases must have ended by then. The first interval is partial,
        // and the random one makes split votes rarer.
        let lease = config.lease.div_duration_f32(config.heartbeat).ceil() as u32;
        Self {
            remaining: AtomicU32::new(0),
            after_node_heartbeat: lease + 1 + seed.count_ones() % 2,
        }
    }

    /// Records an append from the leader.
    pub(super) fn record_append(&self) {
        self.remaining
            .fetch_max(Self::AFTER_APPEND, Ordering::Relaxed);
    }

    /// Records a node heartbeat from the leader.
    pub(super) fn record_node_heartbeat(&self) {
        self.remaining
            .store(self.after_node_heartbeat, Ordering::Relaxed);
    }

    /// Whether a leader has been heard within the last few heartbeat intervals.
    pub(super) fn has_leader(&self) -> bool {
        self.remaining.load(Ordering::Relaxed) > 0
    }

    /// Whether the leader is not suspected yet, but will be after the next interval.
    pub(super) fn is_about_to_suspect(&self) -> bool {
        self.remaining.load(Ordering::Relaxed) == 1
    }

    /// Counts one heartbeat interval and returns whether the leader is suspected.
    pub(super) fn tick(&self) -> bool {
        let count_down = |remaining: u32| remaining.checked_sub(1);
        let before = self
            .remaining
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, count_down);
        matches!(before, Ok(1) | Err(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::NodeId;

    fn monitor(seed: u64) -> LeaderMonitor {
        LeaderMonitor::new(&ShardsConfig::new(NodeId(1), 0), seed)
    }

    #[test]
    fn leader_is_suspected_after_two_missed_heartbeats() {
        let monitor = monitor(0);
        assert!(monitor.tick(), "no leader has been seen yet");
        monitor.record_append();
        assert!(!monitor.tick());
        monitor.record_append();
        assert!(!monitor.tick(), "each message resets the count");
        assert!(monitor.tick());
        assert!(monitor.tick());
    }

    #[test]
    fn node_heartbeat_defers_suspicion_beyond_the_lease() {
        for (seed, quiet_ticks) in [(0, 4), (1, 5)] {
            let monitor = monitor(seed);
            monitor.record_node_heartbeat();
            monitor.record_append();
            assert_eq!((0..9).take_while(|_| !monitor.tick()).count(), quiet_ticks);
        }
    }
}
