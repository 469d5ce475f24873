//! Removes messages of which no replica has an intact copy, so that the queue can continue.
//!
//! A message whose record is in memory stays, because that record can repair it. One that a consumer
//! or a dead-letter target has may stay too, as [`HeldMessages`] says. The caller tries again later.

use crate::queue::{Queue, QueueEnv};
use crate::types::cause::ChangeCause;
use crate::types::discard::DiscardReason;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use warren_model::ConsumerId;

/// The treatment of a lost message that a consumer or a dead-letter target has not settled yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HeldMessages {
    /// It stays, because it is lost only if it is requeued.
    Keep,
    /// It is removed, and its settlement is ignored.
    Remove,
}

impl Queue {
    /// Returns a message's record and arrival time, if they are in memory.
    pub(crate) fn cached_record(&mut self, position: u64) -> Option<(Bytes, u64)> {
        let record = self.records.get(position)?;
        Some((record.block.slice_ref(record.bytes()), record.arrived_ms))
    }

    /// Returns those of `positions` that [`Self::quarantine`] would remove now.
    pub(crate) fn blocked_among(
        &mut self,
        positions: &BTreeSet<u64>,
        held: HeldMessages,
    ) -> BTreeSet<u64> {
        let dead = self.dead_letters.as_ref();
        let mut blocked = dead.map_or_else(BTreeSet::new, |dead| dead.unsent_among(positions));
        blocked.extend(positions.iter().filter(|&&position| {
            self.ready.contains(position, self.due_ms(position))
                || self.delay_key(position).is_some()
                || dead.is_some_and(|dead| dead.parked.contains_key(&position))
        }));
        if held == HeldMessages::Remove {
            let is_in_flight = |at: &&u64| dead.is_some_and(|dead| dead.is_in_flight(**at));
            blocked.extend(positions.iter().filter(is_in_flight));
            blocked.extend(self.holders_of(positions).into_keys());
        }
        blocked.retain(|position| self.records.get(*position).is_none());
        blocked
    }

    /// Removes those of `positions` that wait for their records, and returns them.
    pub(crate) fn quarantine(
        &mut self,
        positions: &BTreeSet<u64>,
        held: HeldMessages,
        context: &mut impl QueueEnv,
    ) -> BTreeSet<u64> {
        let blocked = self.blocked_among(positions, held);
        let holders = self.holders_of(&blocked);
        if let Some(dead) = &mut self.dead_letters {
            dead.withdraw_unsent(&blocked);
        }
        for &position in &blocked {
            if let Some(&holder) = holders.get(&position) {
                self.take_from(holder, position);
            } else if let Some(key) = self.delay_key(position) {
                let info = self.lookup_in_index(position, context);
                self.remove_delayed(key, info.map_or(0, |info| info.metadata.body_bytes));
            } else if !self.take_if_ready(position, context)
                && let Some(dead) = &mut self.dead_letters
            {
                dead.unpark(position);
                dead.withdraw_in_flight(position);
            }
            self.discard(position, DiscardReason::Damaged, ChangeCause::Damaged);
            // A publisher that sends the lost message again must not be refused as a duplicate.
            self.release_key(position);
        }
        blocked
    }

    /// Returns the consumer of each of `positions` that is unacked.
    fn holders_of(&mut self, positions: &BTreeSet<u64>) -> BTreeMap<u64, ConsumerId> {
        let mut holders = BTreeMap::new();
        for consumer in self.consumers.holders() {
            let unacked = consumer.unacked.iter().map(|unacked| unacked.position);
            let lost = unacked.filter(|position| positions.contains(position));
            holders.extend(lost.map(|position| (position, consumer.id)));
        }
        holders
    }
}
