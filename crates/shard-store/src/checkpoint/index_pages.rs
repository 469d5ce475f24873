//! Stores queue indexes, and tracks their *pages*: immutable records that hold a stream's offset
//! index or a large queue's journal. A checkpoint writes only the new pages. Its size would
//! otherwise grow with the length of each queue and the number of its keys.

use super::state_keys;
use crate::Generation;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use warren_model::QueueId;
use warren_queue::index::QueueIndex;
use warren_queue::stream::StreamIndex;
use warren_storage::Write;

/// The largest page of a journal. The state store handles huge values badly.
const JOURNAL_PAGE_BYTES: usize = 256 << 10;

/// For each queue, where each stored page ends, ascending: a position in a stream, or an offset in
/// a journal.
#[derive(Debug, Default)]
pub(crate) struct IndexPages(BTreeMap<QueueId, VecDeque<u64>>);

impl IndexPages {
    /// Records a page of a loaded checkpoint.
    pub(crate) fn restore(&mut self, id: QueueId, last: u64) {
        self.0.entry(id).or_default().push_back(last);
    }

    /// Adds the writes that bring a queue's stored index up to date.
    pub(crate) fn store_index(
        &mut self,
        generation: &Generation,
        (id, index): (QueueId, &mut QueueIndex),
        writes: &mut Vec<Write>,
    ) {
        let (shard, number) = (generation.shard, generation.number);
        let journal = index.take_journal_update();
        if journal.replaces {
            self.delete(generation, id, writes);
        }
        let appended = Bytes::from(journal.appended);
        for page in appended.chunks(JOURNAL_PAGE_BYTES) {
            let pages = self.0.entry(id).or_default();
            let end = pages.back().copied().unwrap_or(0) + page.len() as u64;
            let key = state_keys::page_key(shard, number, id, end);
            writes.push(Write::Put(key, appended.slice_ref(page)));
            pages.push_back(end);
        }
        let update = |stream| self.update_stream(generation, (id, stream), writes);
        let encoded = index.encode_without_pages(index.stream().map_or(0, update));
        writes.push(state_keys::put_queue(shard, number, id, encoded.into()));
    }

    /// Adds the writes that store a stream's new pages and delete its trimmed ones. Returns the
    /// position at which its pages end, or 0 if it has none.
    fn update_stream(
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
    pub(crate) fn delete(&mut self, generation: &Generation, id: QueueId, writes: &mut Vec<Write>) {
        let key = |last| state_keys::page_key(generation.shard, generation.number, id, last);
        let pages = self.0.remove(&id).unwrap_or_default();
        writes.extend(pages.into_iter().map(key).map(Write::Delete));
    }
}
