//! Adds settlements with annotations or a due time to a shard's batches, so that they are ordered
//! and resent like all others.

use crate::cluster::wire::SettlementItem;
use crate::publish::{BATCH_BYTES, BatchTarget, Publisher};
use warren_model::consumer::{ANNOTATION_BYTES_MAX, Modification};
use warren_model::{QueueId, Settlement, ShardId};
use warren_queue::protocol::link::encode_modification;

/// The maximum bytes of annotations without an outcome. The publish window cannot bound them: it does
/// not hold settlements back, and one frame can annotate any number of messages.
const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// The settlements at which a batch with annotations is sent. Its log entry gets all annotations of
/// each message, however few the batch adds.
const BATCH_SETTLEMENTS_MAX: usize = (2 << 20) / ANNOTATION_BYTES_MAX;

impl Publisher {
    /// Settles a message of a replicated queue. Returns false if its annotations were dropped.
    pub fn modify(
        &mut self,
        (shard, queue): (ShardId, QueueId),
        (consumer, position): (u32, u64),
        mut modification: Modification<'_>,
    ) -> bool {
        let room = self
            .limit(IN_FLIGHT_BYTES_MAX)
            .saturating_sub(self.annotation_bytes);
        let fits = modification.annotations.len() <= room;
        if !fits {
            modification.annotations = &[];
        }
        let index = self.outgoing_index(BatchTarget::Shard(shard));
        let batch = &mut self.outgoing[index];
        batch.annotation_bytes += modification.annotations.len();
        self.annotation_bytes += modification.annotations.len();
        batch.settled.push(SettlementItem {
            queue,
            consumer,
            position: batch.block.len() as u64,
            settlement: Settlement::Modify,
        });
        encode_modification(position, &modification, &mut batch.block);
        if batch.block.len() >= BATCH_BYTES || batch.settled.len() >= BATCH_SETTLEMENTS_MAX {
            self.flush_one(index);
        }
        fits
    }
}
