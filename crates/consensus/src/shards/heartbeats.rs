//! Heartbeats of all groups that this node leads, sent together: those to one node share a packet and wake it once. Each group in its own time, they cost a
//! cluster that does nothing several percent of a core.

use std::sync::Weak;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use tokio::time::MissedTickBehavior;

use super::handle::Groups;

/// Has the groups send heartbeats, until there are no groups any more.
pub(super) async fn beat(groups: Weak<Groups>, period: Duration) {
    let mut times = tokio::time::interval(period);
    times.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        times.tick().await;
        let Some(groups) = groups.upgrade() else {
            return;
        };
        for group in groups.read().values() {
            group.beat();
        }
    }
}

/// Whether a group's leader is heard of. As long as it is, no election can be due, and a follower need not look at the clock: that would be most of what a
/// group costs that does nothing.
#[derive(Debug)]
pub(super) struct Silence {
    /// Beats since its leader was heard of, up to [`Self::LASTS`].
    beats: AtomicU8,
}

impl Silence {
    /// So many beats without a word, and it may be time for an election soon: one beat may just miss a leader that beats as often. They must be far less than the
    /// lease that comes before any election.
    const LASTS: u8 = 2;

    /// A group that has heard of no leader yet.
    pub(super) fn new() -> Self {
        Self {
            beats: AtomicU8::new(Self::LASTS),
        }
    }

    /// The leader was heard of.
    pub(super) fn end(&self) {
        self.beats.store(0, Ordering::Relaxed);
    }

    /// A beat goes by. Whether the silence lasts.
    pub(super) fn lasts(&self) -> bool {
        // A word that comes between is lost for this beat only.
        let beats = self.beats.load(Ordering::Relaxed).saturating_add(1);
        self.beats.store(beats.min(Self::LASTS), Ordering::Relaxed);
        beats >= Self::LASTS
    }
}

#[cfg(test)]
mod tests {
    use super::Silence;

    #[test]
    fn silence_lasts_from_the_second_beat_without_a_word() {
        let silence = Silence::new();
        assert!(silence.lasts(), "nobody was heard of yet");
        silence.end();
        assert!(!silence.lasts());
        silence.end();
        assert!(!silence.lasts(), "each word counts anew");
        assert!(silence.lasts());
        assert!(silence.lasts());
    }
}
