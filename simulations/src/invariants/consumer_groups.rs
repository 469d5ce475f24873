//! The `consumer-groups` invariant: a stream's single active consumer group has one active member.
//!
//! A member whose node is cut off cannot be told that it has lost its turn, so the rule that always
//! holds is about deliveries. A turn certainly lasted from when its client saw it begin until the
//! publish of the newest message that it received, and no two such periods may overlap.

use std::time::Duration;

/// How long, in steady state, a group with members may have no active one.
const VACANCY_MAX: Duration = Duration::from_secs(4);

/// The turns of one group, as its clients saw them.
#[derive(Debug, Default)]
pub struct ConsumerGroups {
    turns: Vec<Turn>,
    /// When a member first joined after the last activation, while no turn was open.
    vacant_since: Option<Duration>,
}

#[derive(Debug)]
struct Turn {
    client: String,
    began: Duration,
    /// The turn lasted at least until this time.
    proven_until: Duration,
    /// Whether the client still considers itself active.
    is_open: bool,
}

impl ConsumerGroups {
    /// The invariant's name.
    pub const NAME: &str = "consumer-groups";

    /// Records that a member has joined. The cluster has been steady since `steady_since`.
    pub fn joined(&mut self, now: Duration, steady_since: Duration) -> Result<(), String> {
        if self.turns.iter().any(|turn| turn.is_open) {
            return Ok(());
        }
        let since = *self.vacant_since.get_or_insert(now);
        if now <= since.max(steady_since) + VACANCY_MAX {
            return Ok(());
        }
        Err(format!("no member has been activated since {since:?}"))
    }

    /// Records an activation. In steady state, the previous member must have stopped.
    pub fn activated(
        &mut self,
        client: &str,
        now: Duration,
        is_steady: bool,
    ) -> Result<(), String> {
        let previous = self.turns.iter().find(|turn| turn.is_open && is_steady);
        if let Some(Turn { client: other, .. }) = previous {
            return Err(format!("{client} was activated while {other} was active"));
        }
        self.vacant_since = None;
        self.turns.push(Turn {
            client: client.to_owned(),
            began: now,
            proven_until: now,
            is_open: true,
        });
        Ok(())
    }

    /// Records that a client has stopped consuming, or has lost its connection.
    pub fn stopped(&mut self, client: &str) {
        let turns = self.turns.iter_mut().filter(|turn| turn.client == client);
        turns.for_each(|turn| turn.is_open = false);
    }

    /// Records the delivery of a message that was published at `published`.
    pub fn delivered(&mut self, client: &str, published: Duration) -> Result<(), String> {
        let is_own = |turn: &&mut Turn| turn.is_open && turn.client == client;
        let Some(turn) = self.turns.iter_mut().find(is_own) else {
            return Err(format!("{client} received a message while it was inactive"));
        };
        turn.proven_until = turn.proven_until.max(published);
        let (began, until) = (turn.began, turn.proven_until);
        let overlaps = |other: &&Turn| {
            other.client != client && began.max(other.began) < until.min(other.proven_until)
        };
        self.turns.iter().find(overlaps).map_or(Ok(()), |other| {
            Err(format!(
                "{client} consumed from {began:?} to {until:?}, which overlaps {other:?}"
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn overlapping_turns_and_long_vacancies_are_detected() {
        let mut group = ConsumerGroups::default();
        group.joined(at(0), at(0)).unwrap();
        group.joined(at(9), at(8)).unwrap();
        assert!(group.joined(at(9), at(0)).is_err());
        group.activated("a", at(10), true).unwrap();
        assert!(group.activated("b", at(12), true).is_err());
        assert!(group.delivered("b", at(12)).is_err());
        group.activated("b", at(12), false).unwrap();
        group.delivered("b", at(14)).unwrap();
        group.delivered("a", at(11)).unwrap();
        assert!(group.delivered("a", at(13)).is_err());
    }
}
