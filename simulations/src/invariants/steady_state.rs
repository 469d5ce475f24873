//! Tracks steady state, in which queues give stronger guarantees: timers are not late and messages
//! are not duplicated.
//!
//! Steady state begins [`SETTLING_TIME`] after the last fault, lost lease or change of a shard
//! leader. Leaders are only sampled periodically, so a breach is reported only if steady state
//! lasts for another [`DETECTION_DELAY`] after it.

use super::ObservedShard;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Time after a disturbance for links to recover and backlogs to clear.
const SETTLING_TIME: Duration = Duration::from_secs(2);
/// Time within which a leader change is observed.
const DETECTION_DELAY: Duration = Duration::from_millis(500);

/// An observation that contradicts a queue guarantee.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Breach {
    pub(crate) description: String,
    /// The breach is tolerated if there is a disturbance at or after this time. `None` means that
    /// it is never tolerated.
    pub(crate) steady_from: Option<Duration>,
}

pub(crate) type Verdict = Result<(), Breach>;

impl Breach {
    pub(crate) fn always(description: String) -> Verdict {
        let steady_from = None;
        Err(Self {
            description,
            steady_from,
        })
    }

    pub(crate) fn in_steady_state(from: Duration, description: String) -> Verdict {
        let steady_from = Some(from);
        Err(Self {
            description,
            steady_from,
        })
    }
}

/// Tracks disturbances and decides whether steady-state breaches are violations.
#[derive(Debug, Default)]
pub(crate) struct SteadyState {
    /// The end of the last disturbance, which may be in the future.
    disturbed_until: Duration,
    shards: BTreeMap<u16, ObservedShard>,
    /// Breaches that are waiting for [`DETECTION_DELAY`] to pass, each with the time of its
    /// observation.
    suspicions: VecDeque<(Duration, Breach)>,
}

impl SteadyState {
    pub(crate) fn extend_disturbance(&mut self, until: Duration) {
        self.disturbed_until = self.disturbed_until.max(until);
    }

    /// Records the shard leaders on which all nodes agree. A leader change, or a pending handover,
    /// counts as a disturbance.
    pub(crate) fn observe_shards(&mut self, now: Duration, shards: &BTreeMap<u16, ObservedShard>) {
        let will_move = |shard: &ObservedShard| Some(shard.leader) != shard.preferred;
        if *shards != self.shards || shards.values().any(will_move) {
            self.extend_disturbance(now);
        }
        self.shards.extend(shards.clone());
    }

    /// Returns the time from which steady state lasts, unless it is disturbed again.
    pub(crate) fn began(&self) -> Duration {
        self.disturbed_until.saturating_add(SETTLING_TIME)
    }

    pub(crate) fn suspect(&mut self, now: Duration, breach: Breach) {
        self.suspicions.push_back((now, breach));
    }

    /// Returns an error for the first due breach that occurred in steady state. `disturbed` is the
    /// time of the oracle's last disturbance.
    pub(crate) fn check(&mut self, now: Duration, disturbed: Duration) -> Result<(), String> {
        self.extend_disturbance(disturbed);
        while let Some((at, breach)) = self
            .suspicions
            .pop_front_if(|(at, _)| *at + DETECTION_DELAY <= now)
        {
            let began = self.began();
            if breach.steady_from >= Some(began) {
                return Err(format!(
                    "{}, at {at:?}, in steady state since {began:?}",
                    breach.description
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_model::NodeId;

    fn led_by(leader: u64, preferred: u64) -> BTreeMap<u16, ObservedShard> {
        let shard = ObservedShard {
            leader: NodeId(leader),
            preferred: Some(NodeId(preferred)),
            replicas: Vec::new(),
        };
        [(0, shard)].into()
    }

    #[test]
    fn breach_is_tolerated_only_near_fault_or_leader_change() {
        let at = Duration::from_secs;
        let is_tolerated = |fault_s, shards| {
            let mut steady = SteadyState::default();
            steady.observe_shards(at(1), &led_by(1, 1));
            steady.suspect(
                at(9),
                Breach::in_steady_state(at(5), "late".into()).unwrap_err(),
            );
            assert_eq!(steady.check(at(9), at(0)), Ok(()));
            steady.observe_shards(at(10), &shards);
            steady.check(at(10), at(fault_s)).is_ok()
        };
        assert!(!is_tolerated(3, led_by(1, 1)));
        assert!(is_tolerated(4, led_by(1, 1)) && is_tolerated(10, led_by(1, 1)));
        for shards in [led_by(2, 2), led_by(1, 2), BTreeMap::new()] {
            assert!(is_tolerated(0, shards));
        }
    }
}
