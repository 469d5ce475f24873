//! Packs the live messages of log entries into chunks: one for each stream, and one that all other
//! queues share.
//!
//! A stream's chunks are its *segment files*. A replay reads them sequentially, and retention
//! deletes them without copying the messages of any other queue.

use super::dense::DenseSource;
use super::jobs::records_of;
use crate::chunk::ChunkBuilder;
use bytes::Bytes;
use std::collections::BTreeMap;
use warren_model::QueueId;
use warren_queue::index::Extent;

/// The chunks that are being assembled. The default packs streams into the shared chunk too.
#[derive(Default)]
pub(crate) struct ChunkPacker {
    shared: ChunkBuilder,
    streams: BTreeMap<QueueId, ChunkBuilder>,
    record_bytes: u64,
}

impl ChunkPacker {
    /// Creates a packer that gives each of `streams` a chunk of its own.
    pub(crate) fn new(streams: impl Iterator<Item = QueueId>) -> Self {
        Self {
            shared: ChunkBuilder::default(),
            streams: streams.map(|id| (id, ChunkBuilder::default())).collect(),
            record_bytes: 0,
        }
    }

    /// Returns the number of items that [`Self::into_builders`] yields.
    pub(crate) fn chunks(&self) -> u64 {
        1 + self.streams.len() as u64
    }

    /// Returns the size of the records so far, counting each once. The builders hold at most twice as
    /// much of their log entries.
    pub(crate) fn record_bytes(&self) -> u64 {
        self.record_bytes
    }

    /// Adds the live messages of one log entry, and returns the approximate bytes added. Queues that
    /// share a record in the entry also share its value in the shared chunk.
    pub(crate) fn add_entry(&mut self, payload: &Bytes, extents: &[(QueueId, Extent)]) -> u64 {
        let (mut handles, mut added) = (BTreeMap::new(), 0);
        let records = extents
            .iter()
            .flat_map(|(_, extent)| records_of(extent, payload));
        let dense = DenseSource::new(payload, records.map(|(_, record)| record));
        self.record_bytes += dense.used_bytes as u64;
        for (queue, extent) in extents {
            let own = self.streams.get_mut(queue);
            let may_share = own.is_none() && extents.len() > 1;
            let builder = own.unwrap_or(&mut self.shared);
            let (before, source) = (builder.bytes(), builder.add_source(dense.bytes.clone()));
            for (position, record) in records_of(extent, payload) {
                let key = (record.start, record.end);
                let record = dense.locate(record);
                let add = || builder.add_value(source, record, extent.summary.arrived_ms);
                let handle = match may_share {
                    true => *handles.entry(key).or_insert_with(add),
                    false => add(),
                };
                builder.add_message(*queue, position, handle);
            }
            added += builder.bytes() - before;
        }
        added
    }

    /// Returns the builders, some of which may be empty.
    pub(crate) fn into_builders(self) -> impl Iterator<Item = ChunkBuilder> {
        [self.shared].into_iter().chain(self.streams.into_values())
    }
}
