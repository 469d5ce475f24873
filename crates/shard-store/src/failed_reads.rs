//! [`FailedReads`], by which a backup learns of damage that an earlier attempt has met.
//!
//! A backup must name its incomplete queues before it sends any message, but it finds damage only while
//! it reads. The next attempt therefore reads these places first. They are only hints, because a repair
//! may have succeeded since.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::ops::Range;
use warren_model::QueueId;
use warren_storage::ChunkId;

/// Positions are remembered in blocks of this size, so that a failed disk takes little memory.
const BLOCK_LEN: u64 = 256;

/// The places of one replica at which backups have failed to read.
#[derive(Debug, Default)]
pub(crate) struct FailedReads {
    blocks: Mutex<BTreeSet<(QueueId, u64)>>,
    /// The chunks whose repair has yet to be requested.
    chunks: Mutex<BTreeSet<ChunkId>>,
}

impl FailedReads {
    pub(crate) fn add(&self, queue: QueueId, position: u64) {
        self.blocks.lock().insert((queue, position / BLOCK_LEN));
    }

    pub(crate) fn add_chunk(&self, chunk: ChunkId) {
        self.chunks.lock().insert(chunk);
    }

    pub(crate) fn take_chunks(&self) -> BTreeSet<ChunkId> {
        std::mem::take(&mut self.chunks.lock())
    }

    /// Returns, in order, ranges that include all positions of a queue at which a read has failed.
    pub(crate) fn of_queue(&self, queue: QueueId) -> Vec<Range<u64>> {
        let blocks = self.blocks.lock();
        let of_queue = blocks.range((queue, 0)..=(queue, u64::MAX));
        of_queue.map(|(_, block)| positions(*block)).collect()
    }

    pub(crate) fn retain(&self, has_messages: impl Fn(QueueId, Range<u64>) -> bool) {
        let mut blocks = self.blocks.lock();
        blocks.retain(|(queue, block)| has_messages(*queue, positions(*block)));
    }
}

fn positions(block: u64) -> Range<u64> {
    block * BLOCK_LEN..(block + 1).saturating_mul(BLOCK_LEN)
}
