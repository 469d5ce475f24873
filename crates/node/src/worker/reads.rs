//! Reads message records for leaders on blocking threads, so that disk I/O does not stall the
//! worker.

use super::store::state_keys;
use super::{ShardMessage, Worker};
use crate::worker::WorkerHandles;
use bytes::Bytes;
use warren_model::ShardId;
use warren_queue::leader::{DiskRead, RecordSource};
use warren_storage::Space;

impl Worker {
    /// Starts a background read. The leader of `term` receives the result in a later iteration.
    pub(super) fn begin_read(&self, shard: ShardId, term: u64, read: DiskRead) {
        let generation = self
            .replicas
            .get(&shard)
            .map_or(0, |replica| replica.generation);
        let handles = self.handles.clone();
        self.handles.cluster.local.spawn_blocking(move || {
            let contents =
                read.perform(|source| read_from_disk(&handles, (shard, generation), source));
            handles
                .workers
                .send_to_shard(shard, ShardMessage::ReadCompleted { term, contents });
        });
    }
}

/// Reads a log entry or a stored message. A missing source may have been removed along with its
/// messages in the meantime; the leader decides whether that is an error.
fn read_from_disk(
    handles: &WorkerHandles,
    (shard, generation): (ShardId, u32),
    source: RecordSource,
) -> Option<Bytes> {
    let read = match source {
        RecordSource::Entry(index) => handles.shards.read(shard, index),
        RecordSource::Stored(queue, position) => {
            let key = state_keys::message_key(shard, generation, queue, position);
            handles.storage.state().get(Space::Message, &key)
        }
    };
    read.unwrap_or_else(|error| {
        tracing::error!(shard = shard.0, ?source, %error, "failed to read messages from disk");
        None
    })
}
