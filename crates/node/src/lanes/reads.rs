//! Reads of records that leaders want, on threads where the disk holds up nobody.

use super::{Lane, ShardMessage, state_keys};
use crate::node::Node;
use bytes::Bytes;
use warren_model::ShardId;
use warren_queue::leader::{Read, Source};
use warren_storage::Space;

impl Lane {
    /// The leader of this term gets the contents in a later turn.
    pub(super) fn begin_read(&self, shard: ShardId, term: u64, read: Read) {
        let generation = self
            .shards
            .get(&shard)
            .map_or(0, |hosted| hosted.generation);
        let node = self.node.clone();
        self.node.in_background(move || {
            let contents = read.perform(|source| from_disk(&node, (shard, generation), source));
            node.to_shard(shard, ShardMessage::Contents { term, contents });
        });
    }
}

/// A source that is missing may have gone with its messages meanwhile, which the leader can tell.
fn from_disk(node: &Node, (shard, generation): (ShardId, u32), source: Source) -> Option<Bytes> {
    let read = match source {
        Source::Entry(index) => node.shards().read(shard, index),
        Source::Stored(queue, position) => {
            let key = state_keys::message_key(shard, generation, queue, position);
            node.storage().state().get(Space::Message, &key)
        }
    };
    read.unwrap_or_else(|error| {
        tracing::error!(shard = shard.0, ?source, %error, "messages cannot be read");
        None
    })
}
