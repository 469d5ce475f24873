//! Counts a block once, however many queues of a leader keep records in it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use warren_model::QueueId;

/// The total size of a leader's shared blocks. It is atomic only so that the leader is `Send`.
#[derive(Debug, Default)]
pub(crate) struct SharedBlocks(Arc<AtomicU64>);

impl SharedBlocks {
    pub(crate) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Counts a block of `len` bytes until the last clone of the result is dropped.
    pub(crate) fn add(&self, len: usize) -> Arc<SharedBlock> {
        self.0.fetch_add(len as u64, Ordering::Relaxed);
        Arc::new(SharedBlock {
            total: self.0.clone(),
            bytes: len as u64,
            holders: OnceLock::new(),
        })
    }
}

/// One block's part of [`SharedBlocks`].
#[derive(Debug)]
pub(crate) struct SharedBlock {
    total: Arc<AtomicU64>,
    bytes: u64,
    holders: OnceLock<Box<[BlockHolder]>>,
}

/// A queue that has received records in a shared block. It may have released them since.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockHolder {
    pub(crate) queue: QueueId,
    /// The position of its first record in the block.
    pub(crate) first: u64,
}

impl SharedBlock {
    /// Records the queues that have received the block, which only paging needs.
    pub(crate) fn set_holders(&self, holders: Vec<BlockHolder>) {
        self.holders.get_or_init(|| holders.into());
    }

    pub(super) fn holders(&self) -> &[BlockHolder] {
        self.holders.get().map_or(&[], |holders| holders)
    }
}

impl Drop for SharedBlock {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::queue::{Record, RecordBuffer};
    use bytes::Bytes;

    #[test]
    fn block_counts_once_until_last_queue_releases_it() {
        let (total, block) = (SharedBlocks::default(), Bytes::from(vec![0; 5000]));
        let shared = total.add(block.len());
        let mut queues = [RecordBuffer::default(), RecordBuffer::default()];
        for records in &mut queues {
            let record = Record {
                block: &block,
                offset: 0,
                len: 5000,
                arrived_ms: 0,
            };
            records.push(1, &record);
            records.share_block(&block, || shared.clone());
            assert!(records.footprint() < 500);
        }
        drop(shared);
        queues[0].release(1);
        assert_eq!(total.bytes(), 5000);
        queues[1].release(1);
        assert_eq!((total.bytes(), queues[1].footprint()), (0, 0));
    }
}
