//! Removes messages of which no replica has an intact copy, so that the queue can continue.
//!
//! A message stays while it may still reach a client: while a consumer or a dead-letter target has
//! it, or while its record is in memory. The caller tries again later.

use super::{Queue, QueueEnv};
use crate::message::cause::ChangeCause;
use std::collections::BTreeSet;

impl Queue {
    /// Returns those of `positions` that [`Self::set_aside`] would remove now.
    pub(crate) fn blocked_among(&mut self, positions: &BTreeSet<u64>) -> BTreeSet<u64> {
        let dead = self.dead_letters.as_ref();
        let mut blocked = dead.map_or_else(BTreeSet::new, |dead| dead.unsent_among(positions));
        blocked.extend(positions.iter().filter(|&&position| {
            self.ready.contains(position, self.due_ms(position))
                || self.delay_key(position).is_some()
                || dead.is_some_and(|dead| dead.parked.contains_key(&position))
        }));
        blocked.retain(|position| self.records.get(*position).is_none());
        blocked
    }

    /// Removes those of `positions` that wait for their records, and returns them.
    pub(crate) fn set_aside(
        &mut self,
        positions: &BTreeSet<u64>,
        context: &mut impl QueueEnv,
    ) -> BTreeSet<u64> {
        let blocked = self.blocked_among(positions);
        if let Some(dead) = &mut self.dead_letters {
            dead.withdraw_unsent(&blocked);
        }
        for &position in &blocked {
            if let Some(key) = self.delay_key(position) {
                let info = self.lookup_in_index(position, context);
                self.remove_delayed(key, info.map_or(0, |info| info.metadata.body_bytes));
            } else if !self.take_if_ready(position, context)
                && let Some(dead) = &mut self.dead_letters
            {
                dead.unpark(position);
            }
            self.remove(position, ChangeCause::Damaged);
            // A publisher that sends the lost message again must not be refused as a duplicate.
            self.release_key(position);
        }
        blocked
    }

    /// Returns a message's entry in the set of delayed messages, if it is delayed.
    fn delay_key(&self, position: u64) -> Option<(u64, u64)> {
        let key = (self.states.get(position)?.at, position);
        self.delayed.contains(&key).then_some(key)
    }
}
