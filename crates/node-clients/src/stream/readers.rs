//! Fetches chunks for a connection's subscriptions, and delivers them.
//!
//! A reader holds one batch, which is [`Evictable`] between iterations. A reader whose batch was
//! dropped reads it again once it has credit. Readers take turns, one chunk at a time.

use crate::unread::StreamAllowance;
use futures::future::{AbortHandle, Abortable, BoxFuture, abortable};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};
use warren_node_core::alarms::Alarms;
use warren_node_core::reclaim::evictable::Evictable;
use warren_node_core::streams::{StreamBatch, StreamError, StreamSubscription, into_chunks};
use warren_session_host::ProtocolSession as _;
use warren_stream_protocol::{ChunkLimits, ChunkOrigin, Chunks, Session, SubscriptionKey};

/// A connection's readers share this many bytes of batches, within the bounds below.
const BUDGET_BYTES: usize = 2 << 20;
const BATCH_BYTES_MIN: usize = 16 << 10;
const BATCH_BYTES_MAX: usize = 1 << 20;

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
    origin: ChunkOrigin,
    batch: Evictable<Chunks>,
    /// The size of the batch if its next entry has needed a reservation, or 0.
    waiting_bytes: usize,
}

/// The result of [`Readers::deliver`].
#[derive(Default)]
pub(super) struct Delivered {
    pub(super) messages: u64,
    /// The largest reservation that a reader with credit needs.
    pub(super) waiting_bytes: Option<usize>,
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
            Ok((subscription, Some(batch))) => {
                self.ready.push_back(ReadyReader {
                    key,
                    subscription,
                    origin: ChunkOrigin {
                        epoch: batch.term,
                        committed_chunk: batch.last_chunk_offset,
                    },
                    batch: Evictable::new(into_chunks(batch)),
                    waiting_bytes: 0,
                });
                None
            }
            Ok((mut subscription, None)) => {
                subscription.read_chunks();
                self.fetch_batch(key, subscription);
                Some((key, Ok(())))
            }
            Err(error) => Some((key, Err(error))),
        }
    }

    /// Delivers chunks until the allowance is used up, or no reader has both entries and credit.
    pub(super) fn deliver(
        &mut self,
        session: &mut Session,
        (allowance, alarms): (StreamAllowance, &Arc<Alarms>),
        may_receive: impl Fn(SubscriptionKey) -> bool,
    ) -> Delivered {
        let (mut delivered, mut skipped) = (Delivered::default(), 0);
        let output_max = session.out().len() + allowance.bytes;
        let limits = ChunkLimits {
            bytes_max: if allowance.is_congested {
                allowance.bytes
            } else {
                usize::MAX
            },
            entry_bytes_max: allowance.entry_bytes_max,
            ..ChunkLimits::NONE
        };
        while skipped < self.ready.len()
            && session.out().len() < output_max
            && let Some(mut ready) = self.ready.pop_front()
        {
            let has_credit = may_receive(ready.key) && session.has_credit(ready.key);
            if !has_credit || ready.waiting_bytes > allowance.entry_bytes_max {
                skipped += 1;
                self.ready.push_back(ready);
                continue;
            }
            let Some(batch) = ready.batch.get() else {
                if let Some(offset) = self.next_offset(ready.key) {
                    ready.subscription.rewind(offset);
                }
                self.fetch_batch(ready.key, ready.subscription);
                continue;
            };
            let Some(chunk) = session.deliver(ready.key, ready.origin, batch, limits) else {
                ready.waiting_bytes = batch.bytes();
                skipped += 1;
                self.ready.push_back(ready);
                continue;
            };
            let (messages, next_offset) = (u64::from(chunk.messages), chunk.next_offset());
            (delivered.messages, skipped) = (delivered.messages + messages, 0);
            ready.waiting_bytes = 0;
            let progress = ready.subscription.progress();
            if batch.is_empty() {
                // Entries that a filter has skipped do not count as lag.
                progress.delivered(ready.subscription.next_offset(), messages);
                self.fetch_batch(ready.key, ready.subscription);
            } else {
                progress.delivered(next_offset, messages);
                self.by_key
                    .entry(ready.key)
                    .and_modify(|reader| reader.next_offset = Some(next_offset));
                self.ready.push_back(ready);
            }
        }
        for ready in &mut self.ready {
            ready.batch.set_idle(&alarms.idle_values, Chunks::bytes);
            if allowance.bytes > 0
                && ready.waiting_bytes > allowance.entry_bytes_max
                && may_receive(ready.key)
            {
                delivered.waiting_bytes = delivered.waiting_bytes.max(Some(ready.waiting_bytes));
            }
        }
        delivered
    }

    /// Returns the offset of the next message to deliver to a subscription that is reading.
    pub(super) fn next_offset(&self, key: SubscriptionKey) -> Option<u64> {
        self.by_key.get(&key)?.next_offset
    }

    fn batch_bytes_max(&self) -> usize {
        let share = BUDGET_BYTES / self.by_key.len().max(1);
        share.clamp(BATCH_BYTES_MIN, BATCH_BYTES_MAX)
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
