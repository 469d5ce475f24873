//! Heartbeats of all groups that this node leads, sent together: those to one node share a packet and wake it once. Each group in its own time, they cost a
//! cluster that does nothing several percent of a core.

use std::sync::Weak;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::handle::Groups;

/// Has the groups send heartbeats, until there are no groups any more.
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

/// Whether a group's leader is heard of. As long as it is, no election can be due, and a follower need not look at the clock: that would be most of what a
/// group costs that does nothing.
#[derive(Debug)]
pub(super) struct LeaderMonitor {
    /// Beats since its leader was heard of, up to [`Self::SUSPECT_AFTER`].
    missed: AtomicU8,
}

impl LeaderMonitor {
    /// So many beats without a word, and it may be time for an election soon: one beat may just miss a leader that beats as often. They must be far less than the
    /// lease that comes before any election.
    const SUSPECT_AFTER: u8 = 2;

    /// A group that has heard of no leader yet.
    pub(super) fn new() -> Self {
        Self {
            missed: AtomicU8::new(Self::SUSPECT_AFTER),
        }
    }

    /// The leader was heard of.
    pub(super) fn reset(&self) {
        self.missed.store(0, Ordering::Relaxed);
    }

    /// A beat goes by. Whether the silence lasts.
    pub(super) fn tick(&self) -> bool {
        // A word that comes between is lost for this beat only.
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
        assert!(monitor.tick(), "nobody was heard of yet");
        monitor.reset();
        assert!(!monitor.tick());
        monitor.reset();
        assert!(!monitor.tick(), "each word counts anew");
        assert!(monitor.tick());
        assert!(monitor.tick());
    }
}
