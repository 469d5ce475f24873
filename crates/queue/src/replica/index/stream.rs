//! Applies appends and logged changes to the index of a queue that is a stream.

use super::{ExtentLocation, ExtentSummary, QueueIndex};
use crate::format::entry::{MessageRun, record_at};
use crate::stream::{StreamChange, StreamIndex};
use warren_model::stream::StreamPayload;

impl QueueIndex {
    /// Returns the stream's state, or `None` if the queue is not a stream.
    pub fn stream(&self) -> Option<&StreamIndex> {
        self.stream.as_deref()
    }

    /// Returns the approximate memory of a stream's stored offsets.
    pub fn offset_bytes(&self) -> u64 {
        self.stream().map_or(0, StreamIndex::offset_bytes)
    }

    /// Appends the records of a run in the log entry `index`, except for duplicates. Returns the
    /// numbers of new messages and of duplicates, or `None` if the queue is not a stream.
    #[inline]
    pub(crate) fn append_to_stream(
        &mut self,
        (index, entry): (u64, &[u8]),
        run: &MessageRun,
        at_ms: u64,
        is_loaded: bool,
    ) -> Option<(u64, u64)> {
        let mut stream = self.stream.take()?;
        let first_offset = stream.next_offset();
        // An extent has no holes, so each duplicate ends one.
        let (mut from, mut bytes, mut duplicates) = (0, 0, 0);
        for n in 0..=run.count {
            let record = (n < run.count).then(|| record_at(entry, run.items_at, run.block_at, n));
            if let Some((start, len)) = record.flatten() {
                let record = &entry[start as usize..][..len as usize];
                if stream.append(record, at_ms, is_loaded) {
                    bytes += u64::from(len);
                    continue;
                }
                duplicates += StreamPayload::of(record).records();
            }
            if from < n {
                let location = ExtentLocation::Entry {
                    index,
                    items_at: run.item_at(from),
                    block_at: run.block_at,
                };
                self.append(n - from, bytes, location);
                self.summarize_last_run(ExtentSummary::at(at_ms), false);
            }
            (from, bytes) = (n + 1, 0);
        }
        stream.finish_chunk(first_offset);
        let appended = self.stream.insert(stream).next_offset() - first_offset;
        Some((appended, duplicates))
    }

    /// Makes a stream that has never had a message start at offset 1.
    pub(crate) fn skip_unused_first_offset(&mut self) {
        if let Some(stream) = self
            .stream
            .as_mut()
            .filter(|stream| stream.next_offset() == 0)
        {
            stream.start_at(1);
            self.dirty = true;
        }
    }

    /// Applies a logged change. A layout makes the queue a stream.
    pub(crate) fn change_stream(&mut self, change: &StreamChange) {
        if matches!(change, StreamChange::Layout(_)) {
            self.stream.get_or_insert_default();
        }
        let Some(stream) = &mut self.stream else {
            return;
        };
        let mut position = stream.first_position();
        stream.apply(change);
        let until = stream.first_position();
        self.dirty = true;
        while position < until {
            let count = u32::try_from(until - position).unwrap_or(u32::MAX);
            self.remove(position, count);
            position += u64::from(count);
        }
    }
}
