//! Calm, in which queues promise more: deadlines are not late, and nothing comes twice.
//!
//! The cluster is calm from [`SETTLING`] after the last fault, lost lease or change of a shard's
//! leader. Leaders are looked at only now and then, so a breach counts once the calm has outlasted
//! it by [`HINDSIGHT`].

use super::SeenShard;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Links carry again, and work that waited is done, so long after a disturbance.
const SETTLING: Duration = Duration::from_secs(2);
/// A change of a leader is seen within this time.
const HINDSIGHT: Duration = Duration::from_millis(500);

/// An observation that breaks a queue's rule.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct Breach {
    pub(crate) what: String,
    /// Any disturbance from this time on excuses it. None: nothing does.
    pub(crate) calm_from: Option<Duration>,
}

pub(crate) type Verdict = Result<(), Breach>;

impl Breach {
    pub(crate) fn always(what: String) -> Verdict {
        let calm_from = None;
        Err(Self { what, calm_from })
    }

    pub(crate) fn in_calm(from: Duration, what: String) -> Verdict {
        let calm_from = Some(from);
        Err(Self { what, calm_from })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Calm {
    /// The end of the last disturbance, which may lie ahead.
    stirred: Duration,
    shards: BTreeMap<u16, SeenShard>,
    /// Breaches that wait for hindsight, each with the time at which it was seen.
    suspicions: VecDeque<(Duration, Breach)>,
}

impl Calm {
    pub(crate) fn stir(&mut self, until: Duration) {
        self.stirred = self.stirred.max(until);
    }

    /// Takes the shards whose leaders all nodes agree on.
    pub(crate) fn saw(&mut self, now: Duration, shards: &BTreeMap<u16, SeenShard>) {
        let will_move = |shard: &SeenShard| Some(shard.leader) != shard.preferred;
        if *shards != self.shards || shards.values().any(will_move) {
            self.stir(now);
        }
        self.shards.extend(shards.clone());
    }

    pub(crate) fn suspect(&mut self, now: Duration, breach: Breach) {
        self.suspicions.push_back((now, breach));
    }

    /// Finds a breach that nothing excuses. `disturbed`: the oracle's last disturbance.
    pub(crate) fn check(&mut self, now: Duration, disturbed: Duration) -> Result<(), String> {
        self.stir(disturbed);
        while let Some((at, breach)) = self
            .suspicions
            .pop_front_if(|(at, _)| *at + HINDSIGHT <= now)
        {
            let began = self.stirred.saturating_add(SETTLING);
            if breach.calm_from >= Some(began) {
                return Err(format!(
                    "{}, at {at:?} in calm since {began:?}",
                    breach.what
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

    fn led_by(leader: u64, preferred: u64) -> BTreeMap<u16, SeenShard> {
        let shard = SeenShard {
            leader: NodeId(leader),
            preferred: Some(NodeId(preferred)),
            replicas: Vec::new(),
        };
        [(0, shard)].into()
    }

    #[test]
    fn a_breach_counts_unless_a_fault_or_a_leader_excuses_it_in_hindsight() {
        let at = Duration::from_secs;
        let is_excused = |fault_s, shards| {
            let mut calm = Calm::default();
            calm.saw(at(1), &led_by(1, 1));
            calm.suspect(at(9), Breach::in_calm(at(5), "late".into()).unwrap_err());
            assert_eq!(calm.check(at(9), at(0)), Ok(()));
            calm.saw(at(10), &shards);
            calm.check(at(10), at(fault_s)).is_ok()
        };
        assert!(!is_excused(3, led_by(1, 1)));
        assert!(is_excused(4, led_by(1, 1)) && is_excused(10, led_by(1, 1)));
        for shards in [led_by(2, 2), led_by(1, 2), BTreeMap::new()] {
            assert!(is_excused(0, shards));
        }
    }
}
