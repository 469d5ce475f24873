//! Converts the timestamps of a stream's entries, which are stored in queue time, for their readers.

use crate::cluster::clock::steps::ClockSteps;
use warren_model::stream::StreamEntry;
use warren_queue::stream::{EntryWriter, StreamBatch};

/// A writer whose entries have the cluster's time at which they were appended.
pub(super) struct InClusterTime<'a, W>(pub(super) W, pub(super) &'a ClockSteps);

impl<W: EntryWriter> EntryWriter for InClusterTime<'_, W> {
    fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    #[inline]
    fn push(&mut self, entry: &StreamEntry<'_>, record: &[u8]) {
        let mut entry = *entry;
        entry.timestamp_ms = self.1.cluster_time_at(entry.timestamp_ms);
        self.0.push(&entry, record);
    }

    #[inline]
    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn finish(self, batch: &mut StreamBatch) {
        self.0.finish(batch);
    }
}
