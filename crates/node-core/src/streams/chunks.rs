//! Reads a stream's entries as chunks of the stream protocol, and shares them between the readers of
//! a node.
//!
//! A queue worker encodes the entries as it scans them, if the reader is on its node. Entries from
//! another node arrive as a plain batch, which the reader [encodes itself](into_chunks).
//!
//! While a stream has several such readers, [`SharedChunks`] keeps the latest results. A reader that
//! asks for the same entries then causes no read, verification or encoding. It therefore catches up
//! with the reader ahead of it.
//!
//! Invariants:
//! - Every read is planned from the stream's current index before a result is looked up, so removed
//!   entries are never served. Applied entries do not change, so a result never becomes wrong.
//! - Results are [`Evictable`], and take only the memory that the stream's readers leave unused of
//!   their shares, plus one batch.
//!
//! Cost: a lookup takes one lock and at most [`BATCHES_MAX`] comparisons.

use super::StreamBatch;
use super::timestamps::InClusterTime;
use crate::alarms::Alarms;
use crate::cluster::clock::steps::ClockSteps;
use crate::reclaim::evictable::Evictable;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use warren_model::QueueId;
use warren_model::stream::StreamEntry;
use warren_queue::protocol::QueueResponse;
use warren_queue::stream::{EntryWriter, PackedEntries, StreamCursor, StreamResponse};
use warren_queue::stream_read::{ReadKey, StreamRead, StreamStorage};
use warren_stream_protocol::{ChunkBuilder, Chunks};

/// Maximum results that are kept for one stream.
const BATCHES_MAX: usize = 32;
/// The least that a reader's share of the node's memory allows it to request.
const BATCH_BYTES_MIN: u64 = 16 << 10;

/// A node's readers, and the results that they share.
pub struct SharedChunks {
    alarms: Arc<Alarms>,
    /// The number of subscriptions on this node, of all protocols.
    pub(super) readers: AtomicU64,
    streams: Mutex<BTreeMap<QueueId, SharedStream>>,
}

#[derive(Default)]
struct SharedStream {
    /// The number of subscriptions that read chunks.
    readers: u64,
    /// Oldest first.
    batches: VecDeque<SharedBatch>,
}

struct SharedBatch {
    key: (ReplicaVersion, ReadKey),
    next: StreamCursor,
    bytes: u64,
    chunks: Evictable<Bytes>,
}

/// Changes when a worker replaces a replica. After a forced recovery, the new replica may hold other
/// entries at the same offsets.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReplicaVersion(u64);

impl ReplicaVersion {
    pub fn advance(&mut self) {
        self.0 += 1;
    }
}

impl SharedChunks {
    pub(super) fn new(alarms: Arc<Alarms>) -> Self {
        Self {
            alarms,
            readers: AtomicU64::new(0),
            streams: Mutex::default(),
        }
    }

    /// Performs a read, in the encoding that its reader has requested. It may block on `disk`.
    pub fn perform(
        &self,
        version: ReplicaVersion,
        read: StreamRead,
        steps: &ClockSteps,
        disk: &mut dyn StreamStorage,
    ) -> QueueResponse {
        if !read.is_encoded() {
            return read.perform_with(disk, InClusterTime(PackedEntries::default(), steps));
        }
        // Another reader's request may have been performed while this one waited.
        if let Some(response) = self.find(version, &read) {
            return response;
        }
        let key = read.key();
        let response = read.perform_with(disk, InClusterTime(ChunkWriter::default(), steps));
        if let (Some(key), QueueResponse::Stream(response)) = (key, &response)
            && let StreamResponse::Batch(batch) = &**response
        {
            self.keep(version, key, batch);
        }
        response
    }

    /// Returns the response to a read if its result is kept.
    pub fn find(&self, version: ReplicaVersion, read: &StreamRead) -> Option<QueueResponse> {
        let key = read.key()?;
        let mut streams = self.streams.lock();
        let batches = &mut streams.get_mut(&key.queue)?.batches;
        let at = batches
            .iter()
            .rposition(|batch| batch.key == (version, key))?;
        let batch = &mut batches[at];
        let Some(chunks) = batch.chunks.get().cloned() else {
            batches.remove(at);
            return None;
        };
        batch.chunks.set_idle(&self.alarms.idle_values, Bytes::len);
        Some(read.respond_with(batch.next, chunks))
    }

    fn keep(&self, version: ReplicaVersion, key: ReadKey, batch: &StreamBatch) {
        let (bytes, requested) = (batch.bytes() as u64, key.bytes_max as u64);
        // A reader with an oversized entry already exceeds its share.
        let Some(chunks) = batch.encoded().filter(|_| bytes < 2 * requested) else {
            return;
        };
        let unused = 2 * self.batch_bytes_max().saturating_sub(requested);
        let mut streams = self.streams.lock();
        let Some(stream) = streams
            .get_mut(&key.queue)
            .filter(|stream| stream.readers > 1)
        else {
            return;
        };
        let bytes_max = unused.saturating_mul(stream.readers) + requested;
        let mut total = bytes + stream.batches.iter().map(|kept| kept.bytes).sum::<u64>();
        while (total > bytes_max || stream.batches.len() >= BATCHES_MAX)
            && let Some(oldest) = stream.batches.pop_front()
        {
            total -= oldest.bytes;
        }
        let mut chunks = Evictable::new(chunks.clone());
        chunks.set_idle(&self.alarms.idle_values, Bytes::len);
        stream.batches.push_back(SharedBatch {
            key: (version, key),
            next: batch.next,
            bytes,
            chunks,
        });
    }

    /// Returns the size of the batches that the node's memory allows each reader. It is half of the
    /// reader's share, because a batch's last entry and an unpacked sub-batch come on top.
    pub(super) fn batch_bytes_max(&self) -> u64 {
        let batches = 2 * self.readers.load(Relaxed).max(1);
        BATCH_BYTES_MIN.max(self.alarms.idle_values.bytes_max() / batches)
    }

    pub(super) fn add_reader(&self, stream: QueueId) {
        self.streams.lock().entry(stream).or_default().readers += 1;
    }

    pub(super) fn remove_reader(&self, id: QueueId) {
        let mut streams = self.streams.lock();
        let Some(stream) = streams.get_mut(&id) else {
            return;
        };
        stream.readers -= 1;
        match stream.readers {
            0 => drop(streams.remove(&id)),
            1 => stream.batches = VecDeque::new(),
            _ => {}
        }
    }
}

/// Returns the entries of a batch as chunks.
pub fn into_chunks(batch: StreamBatch) -> Chunks {
    Chunks::new(batch.encoded().cloned().unwrap_or_else(|| {
        let mut builder = ChunkBuilder::default();
        builder.reserve(batch.bytes());
        batch.entries().for_each(|entry| builder.push(&entry));
        builder.finish()
    }))
}

#[derive(Default)]
struct ChunkWriter(ChunkBuilder);

impl EntryWriter for ChunkWriter {
    fn reserve(&mut self, bytes: usize) {
        self.0.reserve(bytes);
    }

    #[inline]
    fn push(&mut self, entry: &StreamEntry<'_>, _: &[u8]) {
        self.0.push(entry);
    }

    #[inline]
    fn bytes(&self) -> usize {
        self.0.bytes()
    }

    fn finish(self, batch: &mut StreamBatch) {
        batch.set_encoded(self.0.finish());
    }
}
