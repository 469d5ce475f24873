//! Bounds the large entries that are on their way to a node's readers.
//!
//! Each reader gets its own copy of an entry, and one append answers all readers that wait for it. A
//! reader therefore learns only the size of an entry that exceeds its share of the node's memory. It
//! fetches the entry once it has a permit, which it keeps until its connection has the batch.
//!
//! A request first waits for its stream's *quota*, which is half of the node's. One stream therefore
//! never delays another, and several busy streams take turns, however many readers each has.

use crate::cluster::inbox::ReadRoom;
use crate::tasks;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use warren_memory::{Ledger, Pool};
use warren_model::QueueId;

/// Entries up to this size need no permit, however small a reader's share is.
pub(super) const SMALL_ENTRY_BYTES: u64 = 64 << 10;
/// Permits expire, so that streams without a leader do not stop the readers of other streams.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Grants permits to a node's readers in turn.
pub(super) struct LargeReads {
    memory: Arc<Ledger>,
    /// The total size of one stream's entries with a permit. A larger entry counts as this size.
    stream_bytes: u32,
    node: Semaphore,
    /// Only streams with a request or a permit have an entry.
    streams: Mutex<BTreeMap<QueueId, Arc<Semaphore>>>,
}

impl LargeReads {
    pub(super) fn new(memory: Arc<Ledger>) -> Arc<Self> {
        let bytes = memory.limit(Pool::StreamReads);
        Arc::new(Self {
            memory,
            stream_bytes: bytes as u32 / 2,
            node: Semaphore::new(bytes as usize),
            streams: Mutex::default(),
        })
    }

    /// Requests a permit for an entry of this size. Dropping the receiver withdraws the request.
    pub(super) fn request(
        self: &Arc<Self>,
        stream: QueueId,
        bytes: u32,
    ) -> oneshot::Receiver<ReadRoom> {
        let (quotas, (grant, granted)) = (self.clone(), oneshot::channel());
        // A task holds the bytes, so that they expire even if the reader is not polled.
        tasks::spawn(async move {
            quotas.hold(stream, bytes, grant).await;
            let mut streams = quotas.streams.lock();
            if streams.get(&stream).map(Arc::strong_count) == Some(1) {
                streams.remove(&stream);
            }
        });
        granted
    }

    /// Grants a permit in its turn, and returns when it has ended or its request is withdrawn.
    async fn hold(&self, stream: QueueId, bytes: u32, mut grant: oneshot::Sender<ReadRoom>) {
        let new = || Arc::new(Semaphore::new(self.stream_bytes as usize));
        let quota = Arc::clone(self.streams.lock().entry(stream).or_insert_with(new));
        let permits = bytes.min(self.stream_bytes);
        let acquire = async {
            let of_stream = quota.acquire_many(permits).await;
            (of_stream, self.node.acquire_many(permits).await)
        };
        let _held = tokio::select! {
            biased;
            () = grant.closed() => return,
            held = acquire => held,
        };
        let mut charge = self.memory.charge(Pool::StreamReads);
        charge.set(bytes.into());
        let (permit, dropped) = oneshot::channel();
        if grant.send(permit).is_ok() {
            let _ = tokio::time::timeout(PERMIT_TIMEOUT, dropped).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const STREAM: QueueId = QueueId(0);

    /// Returns how long a reader waits behind other streams, each with 100 reads that never finish.
    async fn wait_behind(stalled_streams: u64, bytes: u32) -> Duration {
        let (reads, start) = (LargeReads::new(Arc::default()), Instant::now());
        let stalled = (1..=stalled_streams).flat_map(|id| [QueueId(id); 100]);
        let _requests = Vec::from_iter(stalled.map(|stream| reads.request(stream, bytes)));
        reads.request(STREAM, bytes).await.unwrap();
        start.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_stream_does_not_delay_another() {
        for bytes in [1 << 20, u32::MAX] {
            assert_eq!(wait_behind(1, bytes).await, Duration::ZERO);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn streams_take_turns_within_the_nodes_quota() {
        for bytes in [1 << 20, u32::MAX] {
            assert_eq!(wait_behind(3, bytes).await, PERMIT_TIMEOUT);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn permit_ends_when_it_is_dropped_or_expires() {
        let (reads, start) = (LargeReads::new(Arc::default()), Instant::now());
        drop(reads.request(STREAM, u32::MAX));
        drop(reads.request(STREAM, u32::MAX).await.unwrap());
        let _kept = reads.request(STREAM, u32::MAX).await.unwrap();
        assert!(start.elapsed() < PERMIT_TIMEOUT);
        let mut last = reads.request(STREAM, 1).await.unwrap();
        assert!(start.elapsed() >= PERMIT_TIMEOUT);
        last.closed().await;
        assert!(reads.streams.lock().is_empty());
    }
}
