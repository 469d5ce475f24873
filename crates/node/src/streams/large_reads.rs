//! Bounds the large entries that are on their way to a node's readers.
//!
//! Each reader gets its own copy of an entry, and one append answers all readers that wait for it. A
//! reader therefore learns only the size of an entry that exceeds its share of the node's memory. It
//! fetches the entry once it has a permit, which it keeps until its connection has the batch.

use crate::cluster::inbox::ReadPermit;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// Entries up to this size need no permit, however small a reader's share is.
pub(super) const SMALL_ENTRY_BYTES: u64 = 64 << 10;
/// The total size of the entries with a permit. A larger entry is fetched alone.
const PERMITTED_BYTES_MAX: u32 = 16 << 20;
/// Permits expire, so that a stream without a leader does not stop the readers of other streams.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Grants permits to a node's readers in turn.
pub(super) struct LargeReads(Arc<Semaphore>);

impl LargeReads {
    pub(super) fn new() -> Self {
        Self(Arc::new(Semaphore::new(PERMITTED_BYTES_MAX as usize)))
    }

    /// Requests a permit for an entry of this size. Dropping the receiver withdraws the request.
    pub(super) fn request(&self, bytes: u32) -> oneshot::Receiver<ReadPermit> {
        let (semaphore, (mut grant, granted)) = (self.0.clone(), oneshot::channel());
        // A task holds the bytes, so that they expire even if the reader is not polled.
        tokio::spawn(async move {
            let _held = tokio::select! {
                biased;
                () = grant.closed() => return,
                held = semaphore.acquire_many(bytes.min(PERMITTED_BYTES_MAX)) => held,
            };
            let (permit, dropped) = oneshot::channel();
            if grant.send(permit).is_ok() {
                let _ = tokio::time::timeout(PERMIT_TIMEOUT, dropped).await;
            }
        });
        granted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn permit_ends_when_it_is_dropped_or_expires() {
        let (reads, start) = (LargeReads::new(), Instant::now());
        drop(reads.request(u32::MAX));
        drop(reads.request(u32::MAX).await.unwrap());
        let _kept = reads.request(u32::MAX).await.unwrap();
        assert!(start.elapsed() < PERMIT_TIMEOUT);
        reads.request(1).await.unwrap();
        assert!(start.elapsed() >= PERMIT_TIMEOUT);
    }
}
