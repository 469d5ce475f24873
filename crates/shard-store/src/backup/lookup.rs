//! Reads single messages of a [`ShardCopy`]: keyed ones, those near a gap in a stream, and the intact
//! part of a damaged chunk.

use super::ShardCopy;
use super::shared_records::TimedRecord;
use crate::chunk::catalog::Catalog;
use crate::reclaim::jobs::read_entry;
use crate::repair::MessageKey;
use crate::{MessageReader, corrupt_messages};
use bytes::Bytes;
use std::sync::Arc;
use warren_model::QueueId;
use warren_queue::entry::record_at;
use warren_queue::index::ExtentLocation;
use warren_storage::StorageError;

#[derive(Default)]
pub(super) struct Lookup {
    /// Created on first use, because it needs a catalog of the copy's chunks.
    stored: Option<MessageReader>,
    /// The entry that was read last, with its index.
    entry: Option<(u64, Bytes)>,
}

impl Lookup {
    /// Returns those of a queue's needed messages that have failed to read before, and still do.
    pub(super) fn still_unreadable(
        &mut self,
        copy: &ShardCopy,
        queue: QueueId,
        is_needed: impl Fn(&u64) -> bool,
    ) -> impl Iterator<Item = u64> {
        let index = copy.state.queue(queue);
        let suspected = copy.failed_reads.of_queue(queue).into_iter().flatten();
        suspected.filter(is_needed).filter(move |&position| {
            index.is_some_and(|index| index.find(position).is_some())
                && self.read(copy, (queue, position)).is_err()
        })
    }

    /// Reads a live message. A failure is remembered for the next backup.
    pub(super) fn read(
        &mut self,
        copy: &ShardCopy,
        key: MessageKey,
    ) -> Result<TimedRecord, StorageError> {
        self.read_record(copy, key).inspect_err(|error| {
            copy.failed_reads.add(key.0, key.1);
            if let StorageError::UnreadableChunk { chunk, .. } = error {
                copy.failed_reads.add_chunk(*chunk);
            }
        })
    }

    fn read_record(
        &mut self,
        copy: &ShardCopy,
        key: MessageKey,
    ) -> Result<TimedRecord, StorageError> {
        let ((queue, position), shard) = (key, copy.generation.shard.0);
        let missing = || {
            let queue = queue.0;
            corrupt_messages(format!(
                "message {position} of queue {queue} of shard {shard} is missing"
            ))
        };
        let found = copy
            .state
            .queue(queue)
            .and_then(|index| index.find(position));
        let (extent, n) = found.ok_or_else(missing)?;
        let ExtentLocation::Entry {
            index,
            items_at,
            block_at,
        } = extent.location
        else {
            let value = self
                .stored(copy)
                .get(queue, position)?
                .ok_or_else(missing)?;
            return Ok(TimedRecord::from_stored(&value));
        };
        let entry = match self.entry.take().filter(|(cached, _)| *cached == index) {
            Some(entry) => entry,
            None => (index, read_entry(&copy.generation, &copy.log, index)?),
        };
        let (_, payload) = self.entry.insert(entry);
        let (start, len) = record_at(payload, items_at, block_at, n).ok_or_else(missing)?;
        Ok(TimedRecord {
            record: payload.slice(start as usize..(start + len) as usize),
            arrived_ms: extent.summary.arrived_ms,
        })
    }

    fn stored(&mut self, copy: &ShardCopy) -> &mut MessageReader {
        self.stored.get_or_insert_with(|| {
            let chunks = (0..).zip(copy.chunks.iter().map(|chunk| (**chunk).clone()));
            let catalog = Catalog::restore(chunks.collect());
            MessageReader::new(copy.generation.clone(), Arc::new(catalog.into()))
        })
    }
}
