//! A shard's replica in the storage of a stopped node, as of the end of its log.

use bytes::Bytes;
use std::io;
use warren_consensus::offline::StoredShardLog;
use warren_model::metadata::RecordFlags;
use warren_model::stream::StreamPayload;
use warren_model::{QueueId, ShardId};
use warren_node_core::streams::convert::to_amqp091;
use warren_queue::delivery_state::DeliveryPhase;
use warren_queue::entry::record_at;
use warren_queue::index::{Extent, ExtentLocation, QueueIndex};
use warren_queue::stored;
use warren_shard_store::backup::ShardCopy;
use warren_shard_store::snapshot::{SnapshotReader, staging};
use warren_shard_store::{Generation, MessageReader, ShardLogLimits, ShardReplica, checkpoint};
use warren_storage::{Storage, StorageError};

/// A message in the storage of a stopped node.
#[derive(Clone, Debug)]
pub struct StoredMessage {
    /// The message's record.
    pub record: Bytes,
    /// When the message's delay ends, in Unix milliseconds, if it has or had one.
    pub due_ms: Option<u64>,
}

impl StoredMessage {
    /// Converts a stream's entry to the messages that an AMQP 0-9-1 consumer would receive.
    pub(super) fn into_amqp091(self, queue: &str) -> Vec<Self> {
        if RecordFlags::of(&self.record).has(RecordFlags::AMQP10)
            && let StreamPayload::Amqp10(entry) = StreamPayload::of(&self.record)
        {
            let message = |record: Vec<u8>| Self {
                record: record.into(),
                due_ms: None,
            };
            return to_amqp091(queue, &entry).into_iter().map(message).collect();
        }
        vec![self]
    }
}

pub(super) struct StoredShard {
    pub(super) log: StoredShardLog,
    /// The log position of the stored checkpoint, if there is one.
    pub(super) checkpoint: Option<Bytes>,
    replica: ShardReplica,
    generation: Generation,
}

impl StoredShard {
    /// Loads the checkpoint and replays the log. Returns `None` if the node has no replica.
    pub(super) fn read(storage: &dyn Storage, shard: ShardId) -> io::Result<Option<Self>> {
        let store = storage.state();
        let (mut replica, checkpoint) =
            checkpoint::load(&store, shard).map_err(io::Error::other)?;
        // A stopped node cannot repair itself, so another survivor's replica must be preferred.
        if let Some(source) = replica.store.damage.sources().next() {
            return Err(io::Error::other(format!("{source} is missing")));
        }
        let apply = |index, entry: &[u8]| {
            let applied = replica.state.apply(index, entry, &mut |_| {});
            applied.map_err(|error| io::Error::other(format!("entry {index}: {error}")))
        };
        let log = StoredShardLog::replay(storage, shard, checkpoint.as_deref(), apply)?;
        let generation = Generation {
            store,
            shard,
            number: replica.generation,
        };
        Ok(log.map(|log| Self {
            log,
            checkpoint,
            replica,
            generation,
        }))
    }

    pub(super) fn message_count(&self, queue: QueueId) -> u64 {
        self.replica.state.queue(queue).map_or(0, QueueIndex::live)
    }

    /// Returns the number of messages that the selected queues have ever received.
    pub(super) fn received_count(&self, is_selected: impl Fn(QueueId) -> bool) -> u64 {
        let selected = self
            .replica
            .state
            .queues()
            .filter(|(id, _)| is_selected(*id));
        selected.fold(0, |sum, (_, index)| sum.saturating_add(index.received()))
    }

    pub(super) fn messages(
        &self,
        queue: QueueId,
    ) -> impl Iterator<Item = io::Result<StoredMessage>> {
        let index = self.replica.state.queue(queue);
        let extents = index.into_iter().flat_map(|index| index.extents_from(0));
        let live = extents.flat_map(|extent| {
            let offsets = (0..extent.count).filter(|n| extent.is_live(*n));
            offsets.map(move |n| (extent, n))
        });
        let mut records = RecordReader {
            log: &self.log,
            entry: None,
            stored: self.replica.store.reader(self.generation.clone()),
        };
        live.map(move |(extent, n)| {
            let position = extent.first + u64::from(n);
            let record = records.read(queue, extent, n).map_err(io::Error::other)?;
            let annotated =
                index.and_then(|index| index.annotations_of(position)?.apply_to(record.as_ref()?));
            let record = annotated.or(record);
            let state = index.and_then(|index| index.states().get(position));
            let delayed = state.filter(|state| state.phase == DeliveryPhase::Delayed);
            Ok(StoredMessage {
                record: record.ok_or_else(|| io::Error::other("its record is missing"))?,
                due_ms: delayed.map(|state| state.at),
            })
        })
    }

    pub(super) fn queues_with_dead_letters(&self) -> impl Iterator<Item = QueueId> {
        self.replica
            .state
            .queues()
            .filter_map(|(id, index)| index.has_pending_dead_letters().then_some(id))
    }

    pub(super) fn copy_for_backup(&self) -> ShardCopy {
        let log = self.log.clone();
        let log = Box::new(move |index| log.payload(index));
        ShardCopy::of_stopped(&self.replica, self.generation.clone(), log)
    }

    /// Installs this replica as a snapshot in `storage`, which must have no state for the shard.
    /// Returns the log position of the installed state.
    pub(super) fn copy_to(mut self, storage: &dyn Storage) -> io::Result<Bytes> {
        let position = self.log.position()?;
        let staged = Generation {
            store: storage.state(),
            shard: self.generation.shard,
            number: 1,
        };
        let log = Box::new(move |index| self.log.payload(index));
        let limits = ShardLogLimits::default();
        SnapshotReader::new(&mut self.replica, self.generation, log, limits)
            .try_for_each(|record| staging::stage(&staged, vec![record?], limits))
            .and_then(|()| staging::install(&staged, &position))
            .map_err(io::Error::other)?;
        Ok(position)
    }
}

/// Reads the records of one queue, from the log or the state store.
struct RecordReader<'a> {
    log: &'a StoredShardLog,
    /// The entry that was read last, with its index.
    entry: Option<(u64, Bytes)>,
    stored: MessageReader,
}

impl RecordReader<'_> {
    fn read(
        &mut self,
        queue: QueueId,
        extent: &Extent,
        n: u32,
    ) -> Result<Option<Bytes>, StorageError> {
        match extent.location {
            ExtentLocation::Stored => {
                let value = self.stored.get(queue, extent.first + u64::from(n))?;
                Ok(value.map(|value| value.slice_ref(stored::split(&value).0)))
            }
            ExtentLocation::Entry {
                index,
                items_at,
                block_at,
            } => {
                if self.entry.as_ref().is_none_or(|(last, _)| *last != index) {
                    self.entry = self.log.payload(index)?.map(|payload| (index, payload));
                }
                Ok(self.entry.as_ref().and_then(|(_, payload)| {
                    let (start, len) = record_at(payload, items_at, block_at, n)?;
                    Some(payload.slice(start as usize..(start + len) as usize))
                }))
            }
        }
    }
}
