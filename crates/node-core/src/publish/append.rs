//! Publishes encoded records directly to one stream, without routing them.

use super::{BATCH_BYTES, PublishTag, Publisher};
use warren_model::QueueRef;

impl Publisher {
    /// Adds records with a total size of `bytes` to the stream's batches. Their outcomes have
    /// consecutive sequence numbers from `first` on. They share a batch if they fit in one.
    pub(crate) fn append_records<'a>(
        &mut self,
        stream: QueueRef,
        records: impl Iterator<Item = &'a [u8]>,
        bytes: usize,
        first: u64,
    ) {
        let assignment = self.handles.cluster.current_assignment();
        let hop = self.hop(&assignment, stream.id, stream.location);
        if let Some(index) = hop.outgoing.map(usize::from)
            && self.outgoing[index].block.len() + bytes >= BATCH_BYTES
        {
            self.flush_one(index);
        }
        for (sequence, record) in (first..).zip(records) {
            let tag = Some(PublishTag {
                series: 0,
                sequence,
            });
            self.enqueue_with(&[hop], tag, |block| block.extend_from_slice(record));
        }
    }
}
