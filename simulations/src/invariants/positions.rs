//! The `positions` invariant: a position of a replicated queue never names two messages.
//!
//! A settlement identifies its message by queue and position alone, and is resent to later leaders. If
//! one of them reused the position of an early delivery whose entry was lost, a late acknowledgement
//! would remove another message. A leader therefore has at most [`EARLY_MAX`] uncommitted deliveries per
//! queue, and its successor skips as many positions. The invariant holds until an operation loses data.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hasher as _};

/// The limit that the manual promises. It is not imported, so that a higher one in Warren is detected.
pub(super) const EARLY_MAX: u32 = 256;

/// A node's report that it has given a position to a message.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Assignment {
    pub(crate) queue: u64,
    pub(crate) position: u64,
    pub(crate) term: u64,
    /// See [`body_digest`].
    pub(crate) digest: u64,
    /// Whether a leader has delivered the message before its commit. Otherwise a replica has applied it.
    pub(crate) is_early: bool,
}

/// Returns the digest by which nodes report a message.
pub(super) fn body_digest(body: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(body);
    hasher.finish()
}

/// The message at every position that was delivered early or applied.
#[derive(Debug, Default)]
pub(crate) struct Positions {
    /// The first assignment, by queue and position.
    assigned: BTreeMap<(u64, u64), Assignment>,
    /// The early deliveries whose messages have not been applied, by queue and digest.
    uncommitted: BTreeMap<(u64, u64), Assignment>,
    /// The positions of the early deliveries that no replica has applied, by queue and term.
    ahead: BTreeMap<(u64, u64), BTreeSet<u64>>,
}

impl Positions {
    pub(crate) const NAME: &str = "positions";

    /// Checks an assignment. If it stores a message whose early delivery was lost in an election, this
    /// returns that delivery.
    pub(crate) fn observe(&mut self, new: Assignment) -> Result<Option<Assignment>, String> {
        let Assignment {
            queue, position, ..
        } = new;
        let first = *self.assigned.entry((queue, position)).or_insert(new);
        if first.digest != new.digest {
            return Err(format!(
                "position {position} of queue {queue} names two messages: {first:?} and {new:?}"
            ));
        }
        let ahead = self.ahead.entry((queue, first.term)).or_default();
        if new.is_early {
            // The leader may lag behind a follower that has applied the entry.
            if first.is_early {
                self.uncommitted.insert((queue, new.digest), new);
                ahead.insert(position);
            }
            if ahead.len() > EARLY_MAX as usize {
                return Err(format!(
                    "queue {queue} has delivered more uncommitted positions than its next leader skips: {new:?}"
                ));
            }
            return Ok(None);
        }
        ahead.remove(&position);
        let early = self.uncommitted.remove(&(queue, new.digest));
        Ok(early.filter(|early| early.position != position && early.term < new.term))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assignment(position: u64, term: u64, digest: u64, is_early: bool) -> Assignment {
        Assignment {
            queue: 1,
            position,
            term,
            digest,
            is_early,
        }
    }

    #[test]
    fn reused_position_is_detected() {
        let mut positions = Positions::default();
        positions.observe(assignment(5, 1, 10, true)).unwrap();
        let other_queue = Assignment {
            queue: 2,
            ..assignment(5, 2, 11, false)
        };
        positions.observe(other_queue).unwrap();
        let error = positions.observe(assignment(5, 2, 11, false)).unwrap_err();
        assert!(error.contains("position 5 of queue 1"));
    }

    #[test]
    fn delivery_beyond_the_skipped_positions_is_detected() {
        let (mut positions, limit) = (Positions::default(), u64::from(EARLY_MAX));
        let mut observe = |n, is_early| positions.observe(assignment(n, 1, n, is_early)).is_ok();
        assert!((0..limit).all(|n| observe(n, true)));
        assert!(observe(0, false) && observe(limit, true));
        assert!(!observe(limit + 1, true));
    }

    #[test]
    fn early_delivery_is_lost_only_if_a_later_term_stores_it_elsewhere() {
        let is_lost = |position, term| {
            let mut positions = Positions::default();
            positions.observe(assignment(5, 1, 10, true)).unwrap();
            let lost = positions.observe(assignment(position, term, 10, false));
            lost.unwrap().is_some()
        };
        assert!(is_lost(261, 2));
        assert!(!is_lost(5, 2) && !is_lost(261, 1));
    }
}
