//! Reads of records that leaders want, on threads where the disk holds up nobody.

use super::{ShardMessage, Worker, state_keys};
use crate::node::Node;
use bytes::Bytes;
use warren_model::ShardId;
use warren_queue::leader::{DiskRead, RecordSource};
use warren_storage::Space;

impl Worker {
    /// The leader of this term gets the contents in a later turn.
    pub(super) fn begin_read(&self, shard: ShardId, term: u64, read: DiskRead) {
        let generation = self
            .replicas
            .get(&shard)
            .map_or(0, |replica| replica.generation);
        let node = self.node.clone();
        self.node.spawn_blocking(move || {
            let contents =
                read.perform(|source| read_from_disk(&node, (shard, generation), source));
            node.send_to_shard(shard, ShardMessage::ReadCompleted { term, contents });
        });
    }
}

/// A source that is missing may have gone with its messages meanwhile, which the leader can tell.
fn read_from_disk(
    node: &Node,
    (shard, generation): (ShardId, u32),
    source: RecordSource,
) -> Option<Bytes> {
    let read = match source {
        RecordSource::Entry(index) => node.shards().read(shard, index),
        RecordSource::Stored(queue, position) => {
            let key = state_keys::message_key(shard, generation, queue, position);
            node.storage().state().get(Space::Message, &key)
        }
    };
    read.unwrap_or_else(|error| {
        tracing::error!(shard = shard.0, ?source, %error, "messages cannot be read");
        None
    })
}
