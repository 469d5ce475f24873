//! Checks that a consumer group has one active member at a time.

use warren_test_support::ActivePeriods;

use crate::history::Micros;

/// The node and the proven period of each turn.
#[derive(Debug, Default)]
pub struct GroupTurns(ActivePeriods<usize, Micros>);

impl GroupTurns {
    /// Records that the member on `node` was activated, and returns the number of its turn.
    pub fn begin(&mut self, node: usize, at: Micros) -> usize {
        self.0.begin(node, at)
    }

    /// Records that a member received a message during `turn`. Describes the violation, if any.
    pub fn delivered(&mut self, turn: Option<usize>, published: Micros) -> Option<String> {
        let Some(turn) = turn else {
            return Some("an inactive group member received a message".to_owned());
        };
        let [own, other] = self.0.extend(turn, published)?;
        Some(format!(
            "the group members on nodes {} and {} were both active",
            own.member + 1,
            other.member + 1
        ))
    }

    /// Whether a member has received a message that was published after `at`.
    pub fn has_delivered_since(&self, at: Micros) -> bool {
        self.0.has_delivered_since(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_delivery_is_tolerated_but_overlapping_turns_are_not() {
        let mut turns = GroupTurns::default();
        let [first, second] = [(0, 10), (1, 20)].map(|(node, at)| Some(turns.begin(node, at)));
        assert!(!turns.has_delivered_since(5));
        assert_eq!(turns.delivered(second, 30), None);
        assert_eq!(turns.delivered(first, 19), None);
        assert!(turns.has_delivered_since(29) && !turns.has_delivered_since(30));
        assert!(turns.delivered(first, 21).is_some());
        assert!(turns.delivered(None, 40).is_some());
    }
}
