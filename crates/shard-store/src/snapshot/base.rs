//! Incremental snapshots: a replica keeps the chunks that it has, and receives only the rest.
//!
//! A queue position holds the same message on every replica, and a removed message never returns.
//! So the receiver describes its chunks by a [`SnapshotBase`], and the sender omits the messages
//! below it. The snapshot repeats the base in a record, which the [receiver](super::incoming) checks.
//!
//! ```text
//! base  next order (8) { queue (8) end position (8) }*        big endian
//! ```

use crate::Generation;
use crate::chunk::ChunkSummary;
use bytes::{Buf, BufMut, Bytes};
use std::collections::BTreeMap;
use warren_model::{QueueId, mutant};

/// The messages that a replica has in chunks.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SnapshotBase {
    /// An order beyond that of all its chunks.
    pub(crate) next_order: u64,
    /// For each queue, the position below which all live messages are in these chunks.
    ends: BTreeMap<QueueId, u64>,
}

impl SnapshotBase {
    /// Adds a chunk. The chunks that hold the earlier live messages of its queues must be added too.
    pub(crate) fn add(&mut self, order: u64, chunk: &ChunkSummary) {
        self.next_order = self.next_order.max(order + 1);
        for section in &chunk.sections {
            let end = self.ends.entry(section.queue).or_default();
            *end = section.positions.end.max(*end);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the position from which the replica needs the live messages of a queue.
    pub(crate) fn first_lacking(&self, queue: QueueId) -> u64 {
        let end = self.ends.get(&queue).copied().unwrap_or(0);
        if mutant!(SnapshotOmitsMessage) {
            return end.saturating_add(1);
        }
        end
    }

    /// Whether the replica may need a message of this chunk.
    pub(crate) fn lacks_any(&self, chunk: &ChunkSummary) -> bool {
        let mut sections = chunk.sections.iter();
        sections.any(|section| section.positions.end > self.first_lacking(section.queue))
    }

    /// Encodes the base for the snapshot's sender.
    pub fn encode(&self) -> Bytes {
        let mut out = self.next_order.to_be_bytes().to_vec();
        for (queue, end) in &self.ends {
            out.put_u64(queue.0);
            out.put_u64(*end);
        }
        out.into()
    }

    /// Returns `None` if `bytes` is malformed.
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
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
