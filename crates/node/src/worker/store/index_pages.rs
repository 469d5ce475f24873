//! Tracks the stored pages of the streams' offset indexes, so that a checkpoint writes only the new
//! ones. Its size would otherwise grow with the length of each stream.

use super::{Generation, state_keys};
use std::collections::{BTreeMap, VecDeque};
use warren_model::QueueId;
use warren_queue::stream::StreamIndex;
use warren_storage::Write;

/// For each stream, the position at which each stored page ends, ascending.
#[derive(Debug, Default)]
pub(super) struct IndexPages(BTreeMap<QueueId, VecDeque<u64>>);

impl IndexPages {
    /// Records a page of a loaded checkpoint.
    pub(super) fn restore(&mut self, id: QueueId, last: u64) {
        self.0.entry(id).or_default().push_back(last);
    }

    /// Adds the writes that store a stream's new pages and delete its trimmed ones. Returns the
    /// position at which its pages end, or 0 if it has none.
    pub(super) fn update(
        &mut self,
        generation: &Generation,
        (id, stream): (QueueId, &StreamIndex),
        writes: &mut Vec<Write>,
    ) -> u64 {
        let key = |last| state_keys::page_key(generation.shard, generation.number, id, last);
        let pages = self.0.entry(id).or_default();
        let trimmed = pages.partition_point(|last| *last <= stream.first_position());
        writes.extend(pages.drain(..trimmed).map(key).map(Write::Delete));
        for (last, page) in stream.pages_after(pages.back().copied().unwrap_or(0)) {
            writes.push(Write::Put(key(last), page.into()));
            pages.push_back(last);
        }
        pages.back().copied().unwrap_or(0)
    }

    /// Adds the writes that delete all pages of a queue.
    pub(super) fn delete(&mut self, generation: &Generation, id: QueueId, writes: &mut Vec<Write>) {
        let key = |last| state_keys::page_key(generation.shard, generation.number, id, last);
        let pages = self.0.remove(&id).unwrap_or_default();
        writes.extend(pages.into_iter().map(key).map(Write::Delete));
    }
}
