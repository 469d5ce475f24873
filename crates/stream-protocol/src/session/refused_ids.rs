//! The publishing ids that were refused to a named publisher.
//!
//! A stream remembers only a publisher's highest id. Once it has stored a later one, it takes the
//! retry of a refused id for a duplicate, and confirms it without storing it. The session refuses
//! such a retry instead.

use std::ops::RangeInclusive;

/// Tracks one publisher's outcomes in constant memory. If in doubt, it refuses a duplicate.
#[derive(Clone, Debug, Default)]
pub(super) struct RefusedIds {
    /// A range that contains every id that was refused and has not been stored since.
    refused: Option<RangeInclusive<u64>>,
    highest_confirmed: Option<u64>,
}

impl RefusedIds {
    pub(super) fn record_refusals(&mut self, ids: &[u64]) {
        for &id in ids {
            let (first, last) = self
                .refused
                .take()
                .map_or((id, id), RangeInclusive::into_inner);
            self.refused = Some(first.min(id)..=last.max(id));
        }
    }

    /// Records that the stream has confirmed an id. Returns false if it may not have the message.
    pub(super) fn record_confirm(&mut self, id: u64) -> bool {
        if Some(id) <= self.highest_confirmed {
            return !self.refused.as_ref().is_some_and(|ids| ids.contains(&id));
        }
        self.highest_confirmed = Some(id);
        if let Some(ids) = self.refused.take_if(|ids| *ids.start() == id) {
            self.refused = (id < *ids.end()).then(|| id + 1..=*ids.end());
        }
        true
    }
}
