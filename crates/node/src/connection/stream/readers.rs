//! Fetches entries for a connection's subscriptions, and turns them into chunks.
//!
//! A reader delivers one batch while it reads the next, so a slow client holds at most two batches
//! for each subscription. Readers take turns, one chunk at a time.

use crate::streams::{StreamBatch, StreamError, StreamSubscription};
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use std::collections::{BTreeMap, VecDeque};
use std::task::{Context, Poll};
use warren_model::stream::{StreamEntry, StreamPayload};
use warren_stream_protocol::{
    ChunkOrigin, Session, StoredEntry, StoredPayload, SubBatch, SubscriptionKey,
};

/// A connection's readers share this many bytes of batches, within the bounds below.
const BUDGET_BYTES: usize = 4 << 20;
const BATCH_BYTES_MIN: usize = 16 << 10;
const BATCH_BYTES_MAX: usize = 512 << 10;

/// The result of a fetch. The first fetch of a reader only subscribes, and has no batch.
pub(super) struct Fetched {
    key: SubscriptionKey,
    result: Result<(StreamSubscription, Option<StreamBatch>), StreamError>,
    /// Tells whether the reader was stopped after the fetch had finished.
    handle: Option<AbortHandle>,
}

#[derive(Default)]
pub(super) struct Readers {
    by_key: BTreeMap<SubscriptionKey, Reader>,
    fetches: FuturesUnordered<Abortable<BoxFuture<'static, Fetched>>>,
    /// The readers that have a batch, in the order of their turns.
    ready: VecDeque<ReadyReader>,
}

struct Reader {
    /// Cancels the latest fetch.
    fetch: AbortHandle,
    /// The offset of the next message to deliver, once the reader has subscribed.
    next_offset: Option<u64>,
}

struct ReadyReader {
    key: SubscriptionKey,
    subscription: StreamSubscription,
    batch: StreamBatch,
    /// The size that was requested for the next batch, or 0.
    ahead_bytes: usize,
}

impl Readers {
    pub(super) fn start(
        &mut self,
        key: SubscriptionKey,
        subscribed: impl Future<Output = Result<StreamSubscription, StreamError>> + Send + 'static,
    ) {
        let subscribed = async move { Ok((subscribed.await?, None)) };
        self.begin_fetch(key, None, subscribed);
    }

    pub(super) fn stop(&mut self, key: SubscriptionKey) {
        if let Some(reader) = self.by_key.remove(&key) {
            reader.fetch.abort();
            self.ready.retain(|ready| ready.key != key);
        }
    }

    pub(super) fn poll_fetched(&mut self, cx: &mut Context<'_>) -> Poll<Fetched> {
        while let Poll::Ready(Some(result)) = self.fetches.poll_next_unpin(cx) {
            if let Ok(fetched) = result {
                let reader = self.by_key.get(&fetched.key);
                let handle = reader.map(|reader| reader.fetch.clone());
                return Poll::Ready(Fetched { handle, ..fetched });
            }
        }
        Poll::Pending
    }

    /// Takes the result of a fetch. Returns what the session must learn: that the reader has
    /// started, or that it has failed.
    pub(super) fn accept(
        &mut self,
        fetched: Fetched,
    ) -> Option<(SubscriptionKey, Result<(), StreamError>)> {
        let Fetched {
            key,
            result,
            handle,
        } = fetched;
        handle.filter(|handle| !handle.is_aborted())?;
        match result {
            Ok((mut subscription, Some(batch))) => {
                // Reading ahead would double the memory that oversized entries take.
                let bytes_max = self.batch_bytes_max();
                let reads_ahead =
                    batch.bytes() < 2 * bytes_max && subscription.read_ahead(bytes_max);
                self.ready.push_back(ReadyReader {
                    ahead_bytes: usize::from(reads_ahead) * bytes_max,
                    key,
                    subscription,
                    batch,
                });
                None
            }
            Ok((subscription, None)) => {
                self.fetch_batch(key, subscription);
                Some((key, Ok(())))
            }
            Err(error) => Some((key, Err(error))),
        }
    }

    /// Delivers chunks until the output has `output_max` bytes, or no reader has both entries and
    /// credit. Returns the number of messages.
    pub(super) fn deliver(
        &mut self,
        session: &mut Session,
        output_max: usize,
        may_receive: impl Fn(SubscriptionKey) -> bool,
    ) -> u64 {
        let (mut messages, mut skipped) = (0, 0);
        while skipped < self.ready.len()
            && session.out().len() < output_max
            && let Some(mut ready) = self.ready.pop_front()
        {
            let origin = ChunkOrigin {
                epoch: ready.batch.term,
                committed_chunk: ready.batch.last_chunk_offset,
            };
            let entries = ready.batch.entries().map(stored_entry);
            let chunk = may_receive(ready.key).then(|| session.deliver(ready.key, origin, entries));
            let Some(chunk) = chunk.flatten() else {
                skipped += 1;
                self.ready.push_back(ready);
                continue;
            };
            (messages, skipped) = (messages + u64::from(chunk.messages), 0);
            ready.batch.skip(chunk.entries.into());
            let progress = ready.subscription.progress();
            if ready.batch.is_empty() {
                // Entries that a filter has skipped do not count as lag.
                progress.delivered(ready.subscription.next_offset(), chunk.messages.into());
                self.fetch_batch(ready.key, ready.subscription);
            } else {
                progress.delivered(chunk.next_offset, chunk.messages.into());
                (self.by_key.entry(ready.key))
                    .and_modify(|reader| reader.next_offset = Some(chunk.next_offset));
                self.ready.push_back(ready);
            }
        }
        messages
    }

    /// Returns the offset of the next message to deliver to a subscription that is reading.
    pub(super) fn next_offset(&self, key: SubscriptionKey) -> Option<u64> {
        self.by_key.get(&key)?.next_offset
    }

    /// Returns the size of the batches that wait for delivery.
    pub(super) fn bytes(&self) -> usize {
        self.ready
            .iter()
            .map(|ready| ready.batch.bytes() + ready.ahead_bytes)
            .sum()
    }

    fn batch_bytes_max(&self) -> usize {
        let share = BUDGET_BYTES / self.by_key.len().max(1);
        (share / 2).clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
    }

    fn fetch_batch(&mut self, key: SubscriptionKey, mut subscription: StreamSubscription) {
        let bytes_max = self.batch_bytes_max();
        self.begin_fetch(key, Some(subscription.next_offset()), async move {
            let batch = subscription.next(bytes_max).await?;
            Ok((subscription, Some(batch)))
        });
    }

    fn begin_fetch<F>(&mut self, key: SubscriptionKey, next_offset: Option<u64>, fetch: F)
    where
        F: Future<Output = Result<(StreamSubscription, Option<StreamBatch>), StreamError>>
            + Send
            + 'static,
    {
        let fetched = fetch.map(move |result| Fetched {
            key,
            result,
            handle: None,
        });
        let (fetched, fetch) = abortable(fetched.boxed());
        self.fetches.push(fetched);
        self.by_key.insert(key, Reader { fetch, next_offset });
    }
}

#[inline]
fn stored_entry(entry: StreamEntry<'_>) -> StoredEntry<'_> {
    let payload = match entry.payload {
        StreamPayload::Amqp091(message) => StoredPayload::Amqp091(message),
        StreamPayload::Amqp10(encoded) => match encoded.sub_batch {
            None => StoredPayload::Encoded(encoded.data),
            Some(header) => {
                let batch = SubBatch {
                    compression: header.compression,
                    records: header.records,
                    uncompressed_bytes: header.uncompressed_bytes,
                };
                StoredPayload::SubBatch(batch, encoded.data)
            }
        },
    };
    StoredEntry {
        offset: entry.offset,
        timestamp_ms: entry.timestamp_ms,
        payload,
    }
}
