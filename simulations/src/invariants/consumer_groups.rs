//! The `consumer-groups` invariant: a stream's single active consumer group has one active member.

use std::time::Duration;

use warren_test_support::ActivePeriods;

/// How long, in steady state, a group with members may have no active one.
const VACANCY_MAX: Duration = Duration::from_secs(4);

/// The turns of one group, as its clients saw them.
#[derive(Debug, Default)]
pub struct ConsumerGroups {
    turns: ActivePeriods<String, Duration>,
    /// The clients that still consider themselves active, with the numbers of their turns.
    open: Vec<(String, usize)>,
    /// When a member first joined after the last activation, while no turn was open.
    vacant_since: Option<Duration>,
}

impl ConsumerGroups {
    /// The invariant's name.
    pub const NAME: &str = "consumer-groups";

    /// Records that a member has joined. The cluster has been steady since `steady_since`.
    pub fn joined(&mut self, now: Duration, steady_since: Duration) -> Result<(), String> {
        if !self.open.is_empty() {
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
        if is_steady && let Some((other, _)) = self.open.first() {
            return Err(format!("{client} was activated while {other} was active"));
        }
        self.vacant_since = None;
        let turn = self.turns.begin(client.to_owned(), now);
        self.open.push((client.to_owned(), turn));
        Ok(())
    }

    /// Records that a client has stopped consuming, or has lost its connection.
    pub fn stopped(&mut self, client: &str) {
        self.open.retain(|(open, _)| open != client);
    }

    /// Records the delivery of a message that was published at `published`.
    pub fn delivered(&mut self, client: &str, published: Duration) -> Result<(), String> {
        let Some((_, turn)) = self.open.iter().find(|(open, _)| open == client) else {
            return Err(format!("{client} received a message while it was inactive"));
        };
        let overlap = self.turns.extend(*turn, published);
        overlap.map_or(Ok(()), |[own, other]| {
            Err(format!("{own:?} overlaps {other:?}"))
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
