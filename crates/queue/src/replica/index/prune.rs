//! Operations on ranges of positions, for replicas that catch up by snapshot.

use super::{Extent, FIRST_POSITION, QueueIndex};
use crate::stream::StreamChange;
use crate::types::keys::KeyIndex;
use std::ops::Range;

impl QueueIndex {
    /// Returns the maximal ranges of positions whose messages have been removed, in order.
    pub(crate) fn removed_ranges(&self) -> impl Iterator<Item = Range<u64>> {
        let live = self.extents_from(0).flat_map(live_runs);
        let mut start = FIRST_POSITION;
        live.chain(std::iter::once(self.next..self.next))
            .map(move |run| std::mem::replace(&mut start, run.end)..run.start)
            .filter(|range| !range.is_empty())
    }

    /// Returns the number of live messages at `positions`.
    pub fn live_in(&self, positions: Range<u64>) -> u64 {
        let extents = self.extents_from(positions.start);
        let runs = extents
            .take_while(|extent| extent.first < positions.end)
            .flat_map(live_runs);
        runs.map(|run| {
            run.end
                .min(positions.end)
                .saturating_sub(run.start.max(positions.start))
        })
        .sum()
    }

    /// Estimates the encoded size of the keys, delivery states and annotations, which dominate a
    /// large index.
    pub fn keys_and_states_bytes(&self) -> u64 {
        self.states.encoded_bytes_before(u64::MAX)
            + self.annotations.bytes()
            + self.keys().map_or(0, KeyIndex::encoded_bytes)
    }

    /// Removes messages without a log entry that says so.
    ///
    /// Their keys stay until the log removes the messages. The number of keys decides which ones
    /// are evicted, so this replica would otherwise keep keys that its peers have lost.
    pub fn discard(&mut self, positions: Range<u64>) {
        let keys = self.keys.take();
        let (mut position, end) = (
            positions.start.max(self.first()),
            positions.end.min(self.next),
        );
        while position < end {
            let count = u32::try_from(end - position).unwrap_or(u32::MAX);
            self.remove(position, count);
            position += u64::from(count);
        }
        self.keys = keys;
    }

    /// Trims a stream without a log entry that says so. The last message stays, because emptying a
    /// stream opens a segment, which all replicas must do at the same entry.
    pub(crate) fn discard_offsets_before(&mut self, offset: u64) {
        let Some(stream) = self.stream() else {
            return;
        };
        let offset = offset.min(stream.next_offset().saturating_sub(1));
        if offset > stream.first_offset() {
            self.change_stream(&StreamChange::Trim(offset));
        }
    }

    /// Returns the keys with which a new leader starts. After a forced recovery, the log may never
    /// remove the messages that were [discarded](Self::discard), so their keys are left out.
    pub(crate) fn keys_for_leader(&self) -> Option<KeyIndex> {
        let mut keys = self.keys()?.clone();
        for positions in self.removed_ranges() {
            keys.messages_removed(positions);
        }
        Some(keys)
    }
}

/// Returns an extent's live positions: one range if it has no holes, and otherwise one per message.
fn live_runs(extent: &Extent) -> impl Iterator<Item = Range<u64>> {
    let span = extent.span();
    let step = if u64::from(extent.live()) == span.end - span.start {
        extent.live().max(1)
    } else {
        1
    };
    span.step_by(step as usize)
        .filter(|position| extent.is_live((position - extent.first) as u32))
        .map(move |position| position..position + u64::from(step))
}
