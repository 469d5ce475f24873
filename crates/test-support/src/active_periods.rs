//! The rule that a consumer group has one active member at a time, for the simulator and the crash
//! test.
//!
//! A member on a partitioned node does not learn that it has been replaced. It therefore counts as
//! active only from its activation to the publish of the newest message that it received.

use std::ops::Range;

/// The periods in which members `M` were provably active, in times `T`.
#[derive(Debug, Default)]
pub struct ActivePeriods<M, T>(Vec<ActivePeriod<M, T>>);

/// One activation of a member.
#[derive(Debug)]
pub struct ActivePeriod<M, T> {
    /// The member.
    pub member: M,
    /// The time in which it was provably active.
    pub proven: Range<T>,
}

impl<M: PartialEq, T: Copy + Ord> ActivePeriods<M, T> {
    /// Records an activation, and returns the number of its period.
    pub fn begin(&mut self, member: M, at: T) -> usize {
        self.0.push(ActivePeriod {
            member,
            proven: at..at,
        });
        self.0.len() - 1
    }

    /// Records that a message was received in the period `number`. Returns that period and one of
    /// another member, if they now overlap.
    pub fn extend(&mut self, number: usize, published: T) -> Option<[&ActivePeriod<M, T>; 2]> {
        let end = &mut self.0[number].proven.end;
        *end = published.max(*end);
        let own = &self.0[number];
        let overlaps = |other: &&ActivePeriod<M, T>| {
            let (a, b) = (&own.proven, &other.proven);
            other.member != own.member && a.start.max(b.start) < a.end.min(b.end)
        };
        Some([own, self.0.iter().find(overlaps)?])
    }

    /// Whether a member has received a message that was published after `at`.
    pub fn has_delivered_since(&self, at: T) -> bool {
        let mut periods = self.0.iter().map(|period| &period.proven);
        periods.any(|proven| !proven.is_empty() && proven.end > at)
    }
}
