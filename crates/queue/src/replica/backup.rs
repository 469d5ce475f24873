//! What a backup does with its copy of a shard's state: it adds the later arrivals, and reads the
//! message keys.

use super::index::QueueIndex;
use super::shard::ShardState;
use crate::format::entry::{EntryOp, EntryReader, MalformedEntry};
use crate::stream::StreamChange;
use crate::types::annotations::Annotations;
use crate::types::delivery_state::{DeliveryPhase, DeliveryState};
use crate::types::keys::{ExportedKey, WITH_MESSAGE};
use crate::types::load::{LoadChange, LoadProgress};
use std::ops::Range;
use warren_model::QueueId;

impl ShardState {
    /// Applies an entry without the operations by which messages leave a queue or count as
    /// processed. The state then holds every message that was live at any time since it was copied.
    ///
    /// Removals still apply to the queues for which `is_history` is true. Nothing moves out of a
    /// history, and a replaced last value must not stay beside its successor.
    pub fn apply_without_removals(
        &mut self,
        index: u64,
        entry: &[u8],
        is_history: impl Fn(QueueId) -> bool,
    ) -> Result<(), MalformedEntry> {
        let ops = EntryReader::new(entry).filter_map(|op| match op {
            Ok(EntryOp::Batch(batch)) => {
                let mut publishes = batch.publishes_as_first_batch();
                publishes.number = batch.number;
                Some(Ok(EntryOp::Batch(publishes)))
            }
            Ok(EntryOp::Removed(span)) if !is_history(span.queue) => None,
            // The dead letter's route may be newer than the backup's definitions.
            Ok(EntryOp::StateSet(span, state))
                if matches!(state.phase, DeliveryPhase::DeadLettering(_))
                    && !is_history(span.queue) =>
            {
                None
            }
            // A restore that ends meanwhile must stay visible, because its stored offsets are omitted.
            Ok(EntryOp::Load(_, LoadChange::State(ref state)))
                if !state.progress.is_some_and(LoadProgress::is_loading) =>
            {
                None
            }
            Ok(
                EntryOp::Dropped(_)
                | EntryOp::Stream(
                    _,
                    StreamChange::Trim(_)
                    | StreamChange::Offset(..)
                    | StreamChange::OffsetInBudget(..),
                ),
            ) => None,
            Ok(_) | Err(_) => Some(op),
        });
        self.apply_ops(index, entry, ops, &mut |_| ())
    }
}

impl QueueIndex {
    /// Whether any message is waiting for its dead-letter targets.
    pub fn has_pending_dead_letters(&self) -> bool {
        self.states().dead_letters().next().is_some()
    }

    /// Removes a store's copies of the publishes that it has yet to route. They are not values.
    pub fn remove_unrouted_copies(&mut self) {
        let states = self.states().iter();
        let copies =
            states.filter(|(_, state)| matches!(state.phase, DeliveryPhase::DeadLettering(_)));
        for position in Vec::from_iter(copies.map(|(position, _)| position)) {
            self.remove(position, 1);
        }
    }

    /// Returns the ranges of positions whose messages have been removed, in order.
    pub fn exported_removals(&self) -> impl Iterator<Item = Range<u64>> {
        self.removed_ranges()
    }

    /// Returns the delivery states, in the order of their positions.
    pub fn exported_states(&self) -> impl Iterator<Item = (u64, DeliveryState)> {
        self.states().iter()
    }

    /// Returns the annotations, in the order of their positions.
    pub fn exported_annotations(&self) -> impl Iterator<Item = (u64, &Annotations)> {
        self.annotations().range(0..u64::MAX)
    }

    /// Returns the keys, in the order of their expiry times and positions. It skips those whose memory is
    /// shared with `other`, so comparing two copies costs little more than their difference.
    pub fn unshared_keys(&self, other: &Self) -> impl Iterator<Item = ExportedKey> {
        self.keys()
            .into_iter()
            .flat_map(|keys| keys.export_unshared(other.keys()))
    }

    /// Returns the key of the message at `position`, if it has one.
    pub fn exported_key(&self, position: u64) -> Option<ExportedKey> {
        self.keys()?.export_at(position)
    }

    /// Returns the keys that have outlived their messages and follow `after` in the order of eviction.
    pub fn keys_without_message(
        &self,
        after: Option<ExportedKey>,
    ) -> impl Iterator<Item = ExportedKey> {
        let keys = self
            .keys()
            .into_iter()
            .flat_map(move |keys| keys.export_after(after));
        keys.take_while(|key| key.expires_ms != WITH_MESSAGE)
            .filter(|key| self.find(key.position).is_none())
    }

    /// Returns the positions of a stream's entries that directly follow lost ones.
    pub fn positions_after_gaps(&self) -> impl Iterator<Item = u64> {
        let first = self
            .stream()
            .map_or(u64::MAX, |stream| stream.first_position());
        let ends = self.removed_ranges().map(|range| range.end);
        ends.filter(move |end| first < *end && *end < self.next())
    }
}
