//! Reads message records on blocking threads, so that disk I/O does not stall the worker.

use super::persistence::{generation_of, log_reader};
use crate::worker::environment::WorkerEnvironment;
use crate::worker::{QueueGroup, ShardMessage, Worker, WorkerHandles};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use warren_memory::{Charge, Pool};
use warren_model::{QueueId, ShardId};
use warren_node_core::cluster::wire::{QueueRequest, ToSession};
use warren_queue::leader::{DiskRead, RecordSource, RecordStorage};
use warren_queue::stream_read::{StoredValues, StreamRead, StreamStorage};
use warren_shard_store::{LogReader, MessageReader};
use warren_storage::StorageError;

/// A shard reads the backlogs of its streams on up to 2 to the power of this many threads.
const READ_QUEUE_BITS: u32 = 2;

impl Worker {
    /// Starts a background read. The leader of `term` receives the result in a later iteration.
    pub(in crate::worker) fn begin_read(&self, shard: ShardId, term: u64, read: DiskRead) {
        let mut reader = self.shard_reader(shard);
        let bytes = read.bytes as u64;
        self.run_read(bytes, move |mut charge| {
            let contents = read.perform(&mut reader);
            charge.set(bytes);
            let completed = ShardMessage::ReadCompleted {
                term,
                contents,
                charge,
            };
            reader.handles.workers.send_to_shard(shard, completed);
        });
    }

    /// Runs a read of about `bytes` on a blocking thread, and passes it the charge for its memory.
    pub(in crate::worker) fn run_read(
        &self,
        bytes: u64,
        read: impl FnOnce(Charge) + Send + 'static,
    ) {
        let mut charge = self.handles.alarms.memory.charge(Pool::Caches);
        // The storage engine has a second copy during the read.
        let has_room = charge.try_set(2 * bytes);
        let task = move || read(charge);
        if has_room {
            self.handles.cluster.local.spawn_blocking(task);
        } else {
            self.run_serially(self.handles.serial_reads.clone(), task);
        }
    }

    /// Serves a request from a replica that does not lead, if it reads a part of a stream that the
    /// replica has. Returns whether it did.
    pub(in crate::worker) fn read_stream_on_follower(&mut self, request: &QueueRequest) -> bool {
        let handles = &*self.handles;
        let mut replicas = self.replicas.iter().filter(|(_, replica)| !replica.failed);
        let planned = replicas.find_map(|(&shard, replica)| {
            let (group, term) = (
                QueueGroup::Shard(shard),
                handles.cluster.leaders().get(shard)?.term,
            );
            let env = WorkerEnvironment {
                handles,
                group,
                replica,
                log_space: &self.log_space,
            };
            Some((
                shard,
                StreamRead::on_follower(request, &replica.state, &env, term)?,
            ))
        });
        planned
            .map(|(shard, read)| self.read_stream(shard, read))
            .is_some()
    }

    /// Performs a read of a stream and responds to its session.
    pub(in crate::worker) fn read_stream(&mut self, shard: ShardId, read: StreamRead) {
        let (session, id, version) = (read.session, read.id, self.persistence.replica_version);
        if let Some(response) = self.handles.stream_chunks.find(version, &read) {
            return self.out.outbox.respond(session, id, response);
        }
        let (chunks, mut reader) = (self.handles.stream_chunks.clone(), self.shard_reader(shard));
        let steps = self.handles.cluster.clock.steps();
        if !read.needs_disk() && self.memory.may_read_inline() {
            let response = chunks.perform(version, read, &steps, &mut reader);
            self.memory.record_inline_read(&response);
            return self.out.outbox.respond(session, id, response);
        }
        self.run_stream_read(shard, read_queue_of(&read), move || {
            let response = chunks.perform(version, read, &steps, &mut reader);
            reader
                .handles
                .messenger
                .send_to_session(session, vec![ToSession::Response { id, response }]);
        });
    }

    fn shard_reader(&self, shard: ShardId) -> ShardReader {
        let replica = self.replicas.get(&shard).unwrap_or(&self.no_replica);
        ShardReader {
            handles: self.handles.clone(),
            shard,
            log: log_reader(&self.handles, shard, replica),
            last_error: None,
            stored: replica
                .store
                .reader(generation_of(&self.handles, shard, replica)),
        }
    }
}

/// Spreads the reads of backlogs over a shard's read queues. Equal reads get the same queue, so that the
/// later one finds the result of the earlier. All other reads use queue 0, because they may be large.
fn read_queue_of(read: &StreamRead) -> u64 {
    // Fibonacci hashing, because the positions are often multiples of a power of two.
    let hash = |position: u64| position.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    read.backlog_position().map_or(0, |position| {
        hash(position) >> (u64::BITS - READ_QUEUE_BITS)
    })
}

/// Reads a shard's log entries and stored messages. A missing source may have been removed along
/// with its messages in the meantime; the caller decides whether that is an error.
struct ShardReader {
    handles: Arc<WorkerHandles>,
    shard: ShardId,
    log: LogReader,
    stored: MessageReader,
    /// The last error that was reported. One damaged chunk can fail thousands of lookups.
    last_error: Option<StorageError>,
}

impl ShardReader {
    fn read(&mut self, source: RecordSource) -> Option<Bytes> {
        let read = match source {
            RecordSource::Entry(index) => (self.log)(index),
            RecordSource::Stored(queue, position) => self.stored.get(queue, position),
        };
        self.report_failure(source, read)
    }

    fn report_failure<T>(
        &mut self,
        source: RecordSource,
        read: Result<Option<T>, StorageError>,
    ) -> Option<T> {
        read.unwrap_or_else(|error| {
            if error != StorageError::Closed && self.last_error.as_ref() != Some(&error) {
                tracing::error!(shard = self.shard.0, ?source, %error, "failed to read messages from disk");
                self.handles.workers.report_read_error(self.shard, &error);
                self.last_error = Some(error);
            }
            None
        })
    }
}

impl RecordStorage for ShardReader {
    fn read(&mut self, source: RecordSource) -> Option<Bytes> {
        Self::read(self, source)
    }

    fn read_stored(
        &mut self,
        queue: QueueId,
        positions: &[u64],
        bytes_max: u64,
        each: &mut dyn FnMut(u64, &[u8]),
    ) {
        self.stored.get_many(queue, positions, bytes_max, each);
    }
}

impl StreamStorage for ShardReader {
    fn entry(&mut self, index: u64) -> Option<Bytes> {
        self.read(RecordSource::Entry(index))
    }

    fn values(
        &mut self,
        queue: QueueId,
        positions: Range<u64>,
        bytes_max: usize,
    ) -> Option<StoredValues> {
        let source = RecordSource::Stored(queue, positions.start);
        let read = self.stored.get_run(queue, positions, bytes_max as u64);
        self.report_failure(source, read)
    }
}
