//! Reads message records for leaders on blocking threads, so that disk I/O does not stall the
//! worker.

use super::persistence::generation_of;
use super::store::MessageReader;
use super::{QueueGroup, ShardMessage, Worker};
use crate::cluster::wire::ToSession;
use crate::worker::WorkerHandles;
use bytes::Bytes;
use warren_model::ShardId;
use warren_queue::leader::{DiskRead, RecordSource};
use warren_queue::stream::StreamRead;

impl Worker {
    /// Starts a background read. The leader of `term` receives the result in a later iteration.
    pub(super) fn begin_read(&self, shard: ShardId, term: u64, read: DiskRead) {
        let replica = self.replicas.get(&shard).unwrap_or(&self.no_replica);
        let mut stored = replica
            .store
            .reader(generation_of(&self.handles, shard, replica));
        let handles = self.handles.clone();
        self.handles.cluster.local.spawn_blocking(move || {
            let contents =
                read.perform(|source| read_from_disk(&handles, shard, &mut stored, source));
            handles
                .workers
                .send_to_shard(shard, ShardMessage::ReadCompleted { term, contents });
        });
    }

    /// Performs a read of a stream and responds to its session.
    pub(super) fn read_stream(&mut self, group: QueueGroup, read: StreamRead) {
        let (session, id) = (read.session, read.id);
        let Some(shard) = group.shard().filter(|_| read.needs_disk()) else {
            return self.out.outbox.respond(session, id, read.perform(|_| None));
        };
        let replica = self.replicas.get(&shard).unwrap_or(&self.no_replica);
        let mut stored = (replica.store).reader(generation_of(&self.handles, shard, replica));
        let handles = self.handles.clone();
        self.run_stream_read(shard, move || {
            let response =
                read.perform(|source| read_from_disk(&handles, shard, &mut stored, source));
            (handles.messenger)
                .send_to_session(session, vec![ToSession::Response { id, response }]);
        });
    }
}

/// Reads a log entry or a stored message. A missing source may have been removed along with its
/// messages in the meantime; the leader decides whether that is an error.
fn read_from_disk(
    handles: &WorkerHandles,
    shard: ShardId,
    stored: &mut MessageReader,
    source: RecordSource,
) -> Option<Bytes> {
    let read = match source {
        RecordSource::Entry(index) => handles.shards.read(shard, index),
        RecordSource::Stored(queue, position) => stored.get(queue, position),
    };
    read.unwrap_or_else(|error| {
        tracing::error!(shard = shard.0, ?source, %error, "failed to read messages from disk");
        None
    })
}
