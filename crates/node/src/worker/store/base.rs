//! Incremental snapshots: a replica keeps the chunks that it has, and receives only the rest.
//!
//! A queue position holds the same message on every replica, and a removed message never returns.
//! So the receiver describes its chunks by a [`SnapshotBase`], and the sender omits the messages
//! below it. The snapshot repeats the base in a record. When the receiver stages that record, it
//! checks that its chunks still match, and adds them to the staged catalog without copying them.
//!
//! ```text
//! base  next order (8) { queue (8) end position (8) }*        big endian
//! ```

use super::chunk::ChunkSummary;
use super::{Generation, state_keys};
use crate::worker::ShardReplica;
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use std::sync::Arc;
use warren_model::{QueueId, mutant};
use warren_storage::{Space, StorageError};

/// The messages that a replica has in chunks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SnapshotBase {
    /// An order beyond that of all its chunks.
    pub(super) next_order: u64,
    /// For each queue, the position below which all live messages are in these chunks.
    ends: BTreeMap<QueueId, u64>,
}

/// The chunks that a staged snapshot takes over, by order.
pub(crate) struct KeptChunks(Vec<(u64, Arc<ChunkSummary>)>);

impl SnapshotBase {
    /// Returns the base of a replica, which is empty if some of its messages are under keys.
    pub(crate) fn of(replica: &ShardReplica) -> Self {
        let mut base = Self::default();
        if !replica.store.keyed.is_empty() || !Generation::can_be_inherited(replica.generation) {
            return base;
        }
        for (order, summary) in replica.store.catalog.read().chunks() {
            base.next_order = order + 1;
            for section in &summary.sections {
                let end = base.ends.entry(section.queue).or_default();
                *end = section.positions.end.max(*end);
            }
        }
        base
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Whether the replica needs the message at a position, if that message is live.
    pub(super) fn lacks(&self, queue: QueueId, position: u64) -> bool {
        let end = self.ends.get(&queue).copied().unwrap_or(0);
        position >= end + u64::from(mutant!(SnapshotOmitsMessage))
    }

    /// Whether the replica may need a message of this chunk.
    pub(super) fn lacks_any(&self, chunk: &ChunkSummary) -> bool {
        let mut sections = chunk.sections.iter();
        sections.any(|section| self.lacks(section.queue, section.positions.end - 1))
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = self.next_order.to_be_bytes().to_vec();
        for (queue, end) in &self.ends {
            out.put_u64(queue.0);
            out.put_u64(*end);
        }
        out.into()
    }

    /// Returns `None` if `bytes` is malformed.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        let next_order = bytes
            .try_get_u64()
            .ok()
            .filter(|n| Generation::is_own(*n))?;
        let mut ends = BTreeMap::new();
        while !bytes.is_empty() {
            ends.insert(
                QueueId(bytes.try_get_u64().ok()?),
                bytes.try_get_u64().ok()?,
            );
        }
        Some(Self { next_order, ends })
    }
}

impl KeptChunks {
    /// Returns the chunks to keep for a part of a snapshot, which are none unless the part has the
    /// base record. They are not deleted until the snapshot is installed or discarded.
    ///
    /// Returns `None` if the replica's chunks have changed since the sender learned the base.
    pub(crate) fn pin(replica: &mut ShardReplica, records: &[(Bytes, Bytes)]) -> Option<Self> {
        let Some((_, base)) = (records.iter()).find(|(key, _)| key[..] == [state_keys::BASE])
        else {
            return Some(Self(Vec::new()));
        };
        if SnapshotBase::of(replica).encode() != base {
            return None;
        }
        let pin = replica.kept_chunks_pin.insert(Arc::new(()));
        replica.snapshot_pins.push(Arc::downgrade(pin));
        let catalog = replica.store.catalog.read();
        let chunks = catalog
            .chunks()
            .map(|(order, chunk)| (order, chunk.clone()));
        Some(Self(chunks.collect()))
    }

    /// Adds the chunks to the catalog of the next generation. Blocks on the disk.
    pub(crate) fn stage(self, staged: &Generation) -> Result<(), StorageError> {
        if self.0.is_empty() {
            return Ok(());
        }
        let writes = self.0.into_iter().map(|(order, summary)| {
            let mut summary = Arc::unwrap_or_clone(summary);
            summary.number = staged.inherit(summary.number);
            state_keys::set_chunk(staged.shard, staged.number, order, Some(&summary))
        });
        staged.store.write(Space::Queue, writes.collect())
    }
}
