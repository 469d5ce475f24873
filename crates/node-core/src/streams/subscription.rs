//! A reader of one stream. It requests one batch at a time, and batches get smaller as the node's
//! readers get more numerous. A caller keeps a batch that it cannot deliver as [`Evictable`], and
//! [rewinds](StreamSubscription::rewind) the reader if the node has dropped it.
//!
//! A reader that is behind reads from this node's replica if there is one, so a replay causes no
//! traffic between nodes. At the end of the stream it waits at the leader, which applies entries first.
//!
//! [`Evictable`]: crate::reclaim::evictable::Evictable

use super::filters::AdmittedFilter;
use super::large_reads::SMALL_ENTRY_BYTES;
use super::task::{Command, Target};
use super::{StreamBatch, StreamError, StreamSession};
use crate::cluster::inbox::ReadRoom;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use tokio::sync::{mpsc, oneshot, watch};
use warren_model::{ConsumerId, QueueRef};
use warren_queue::stream::{
    ReadRequest, ReaderLabel, ReaderProgress, StreamCursor, StreamRequest, StreamResponse,
};

type ReadResult = Result<StreamResponse, StreamError>;

/// A place in a stream, which counts as one of its consumers until it is dropped.
pub struct StreamSubscription {
    session: StreamSession,
    stream: QueueRef,
    offset: u64,
    /// The highest end of the stream that a batch has reported.
    known_end: u64,
    cursor: Option<StreamCursor>,
    /// The cursor from which the last batch was read.
    batch_cursor: Option<StreamCursor>,
    filter: Option<AdmittedFilter>,
    reads_chunks: bool,
    returns_empty_batches: bool,
    progress: StreamProgress,
    /// The read in flight. The mutex only makes the subscription `Sync`.
    read: Mutex<Option<BoxFuture<'static, ReadResult>>>,
    /// Set while the reader waits for its turn to fetch a [large entry](super::large_reads).
    awaited_permit: Option<oneshot::Receiver<ReadRoom>>,
    /// The permit of the read in flight.
    permit: Option<ReadRoom>,
    deletion: watch::Receiver<()>,
}

/// Reports what a subscription's client has received, for the stream's lag and rates.
#[derive(Clone)]
pub struct StreamProgress {
    reader: u32,
    /// The progress, and whether the session's task has yet to report it.
    state: Arc<Mutex<(ReaderProgress, bool)>>,
    label: Arc<OnceLock<ReaderLabel>>,
    /// Weak, because the task holds this value and must end when its callers are gone.
    commands: mpsc::WeakUnboundedSender<Command>,
}

impl StreamProgress {
    /// Records that the client has received `messages` more messages, and all before `next_offset`.
    pub fn delivered(&self, next_offset: u64, messages: u64) {
        let (progress, is_unreported) = &mut *self.state.lock();
        progress.next_offset = progress.next_offset.max(next_offset);
        progress.delivered += messages;
        if !std::mem::replace(is_unreported, true)
            && let Some(commands) = self.commands.upgrade()
        {
            // If the task has ended, there is nothing to report to.
            let _ = commands.send(Command::Progressed(self.reader));
        }
    }

    /// Returns the request that registers the reader with its current progress.
    pub(super) fn attach_request(&self) -> StreamRequest {
        let (progress, is_unreported) = &mut *self.state.lock();
        *is_unreported = false;
        StreamRequest::Attach {
            reader: self.reader,
            progress: *progress,
            label: self.label.get().cloned().unwrap_or_default(),
        }
    }
}

impl StreamSubscription {
    pub(super) async fn attach(
        session: StreamSession,
        stream: QueueRef,
        offset: u64,
        filter: Option<AdmittedFilter>,
    ) -> Result<Self, StreamError> {
        let start = ReaderProgress {
            next_offset: offset,
            delivered: 0,
        };
        let progress = StreamProgress {
            reader: session.last_reader.fetch_add(1, Ordering::Relaxed),
            state: Arc::new(Mutex::new((start, false))),
            label: Arc::default(),
            commands: session.commands.downgrade(),
        };
        session.send(Command::AddReader(
            progress.reader,
            stream,
            progress.clone(),
        ));
        let attached = session.request(stream, progress.attach_request());
        session
            .streams
            .chunks
            .readers
            .fetch_add(1, Ordering::Relaxed);
        // Build the value first, so that a failure or a cancellation detaches the reader.
        let subscription = Self {
            deletion: session.streams.watch(stream.id),
            session,
            stream,
            offset,
            known_end: 0,
            cursor: None,
            batch_cursor: None,
            filter,
            reads_chunks: false,
            returns_empty_batches: false,
            progress,
            read: Mutex::new(None),
            awaited_permit: None,
            permit: None,
        };
        attached.await.map(|_| subscription)
    }

    /// Returns the id under which the stream's statistics list this reader.
    pub fn id(&self) -> ConsumerId {
        ConsumerId {
            session: self.session.id,
            number: self.progress.reader,
        }
    }

    /// Names the reader for operators. Only the first call has an effect.
    pub fn set_label(&self, label: ReaderLabel) {
        if self.progress.label.set(label).is_ok() {
            self.progress.delivered(0, 0);
        }
    }

    /// Makes the reader prefer chunks of the stream protocol, which it shares with the node's other
    /// readers. The caller must pass each later batch to [`into_chunks`](super::into_chunks).
    pub fn read_chunks(&mut self) {
        if !std::mem::replace(&mut self.reads_chunks, true) {
            self.session.streams.chunks.add_reader(self.stream.id);
        }
    }

    /// Makes [`Self::next`] return after each scan, even if no entry has matched the filter.
    pub fn return_empty_batches(&mut self) {
        self.returns_empty_batches = true;
    }

    /// Returns the offset at which the next batch starts.
    pub fn next_offset(&self) -> u64 {
        self.offset
    }

    /// Returns the handle through which the caller reports deliveries.
    pub fn progress(&self) -> StreamProgress {
        self.progress.clone()
    }

    /// Waits for the next entries that match the filter: at least one, and about `bytes_max` at
    /// most. A sub-batch that holds the start offset is returned whole. If retention has removed
    /// the next offset, the reader continues at the oldest. This method is cancel safe.
    pub async fn next(&mut self, bytes_max: usize) -> Result<StreamBatch, StreamError> {
        Ok(self.next_with_permit(bytes_max).await?.0)
    }

    /// Like [`Self::next`], for a caller that passes the batch to another task.
    pub async fn next_with_permit(
        &mut self,
        bytes_max: usize,
    ) -> Result<(StreamBatch, Option<ReadRoom>), StreamError> {
        loop {
            if let Some(awaited) = &mut self.awaited_permit {
                self.permit = awaited.await.ok();
                self.awaited_permit = None;
            }
            let read = self
                .read
                .get_mut()
                .take()
                .unwrap_or_else(|| self.start_read(bytes_max).boxed());
            let read = self.read.get_mut().insert(read);
            let response = tokio::select! {
                biased;
                _ = self.deletion.changed() => return Err(StreamError::NotFound),
                response = read => response,
            };
            *self.read.get_mut() = None;
            let permit = self.permit.take();
            if let Ok(StreamResponse::LargeEntry(bytes)) = response {
                let large_reads = &self.session.streams.large_reads;
                self.awaited_permit = Some(large_reads.request(self.stream.id, bytes));
                self.known_end = self.known_end.max(self.offset.saturating_add(1));
                continue;
            }
            let StreamResponse::Batch(batch) = response? else {
                return Err(StreamError::Unavailable);
            };
            self.batch_cursor = self.cursor;
            (self.offset, self.cursor) = (self.offset.max(batch.next.offset), Some(batch.next));
            self.known_end = self.known_end.max(batch.end_offset);
            if !batch.is_empty() || self.returns_empty_batches {
                return Ok((batch, permit));
            }
            // Entries that the filter skips do not count as lag.
            self.progress.delivered(self.offset, 0);
        }
    }

    /// Makes the next batch start at `offset`, which must not precede the request for the last one.
    pub fn rewind(&mut self, offset: u64) {
        (self.offset, self.cursor) = (offset, self.batch_cursor);
        (self.awaited_permit, self.permit) = (None, None);
        *self.read.get_mut() = None;
    }

    fn start_read(&self, bytes_max: usize) -> impl Future<Output = ReadResult> + Send + use<> {
        let share = self.session.streams.chunks.batch_bytes_max();
        let mut bytes_max = share.min(bytes_max as u64);
        if self.reads_chunks {
            // Only reads of the same size are shared, and the limits change with every new reader.
            bytes_max = 1 << bytes_max.max(1).ilog2();
        }
        let read = ReadRequest {
            reader: self.progress.reader,
            offset: self.offset,
            cursor: self.cursor,
            bytes_max: u32::try_from(bytes_max).unwrap_or(u32::MAX),
            filter: self.filter.as_ref().map(|admitted| admitted.filter.clone()),
            is_encoded: self.reads_chunks,
        };
        let request = if self.permit.is_some() {
            StreamRequest::Read(read)
        } else {
            let entry_bytes_max = u32::try_from(share.max(SMALL_ENTRY_BYTES)).unwrap_or(u32::MAX);
            StreamRequest::ReadWithin(Box::new(read), entry_bytes_max)
        };
        let target = if self.offset < self.known_end {
            Target::LocalReplica
        } else {
            Target::Leader
        };
        self.session.request_at(target, self.stream, request)
    }

    /// Ends the subscription, and waits briefly until the leader no longer counts it.
    pub async fn close(self) {
        let reader = self.progress.reader;
        let detached = self
            .session
            .request(self.stream, StreamRequest::Detach { reader });
        // A leader that does not respond has failed, and its successor does not know the reader.
        let _ = detached.await;
    }
}

impl Drop for StreamSubscription {
    fn drop(&mut self) {
        let chunks = &self.session.streams.chunks;
        chunks.readers.fetch_sub(1, Ordering::Relaxed);
        if self.reads_chunks {
            chunks.remove_reader(self.stream.id);
        }
        let reader = self.progress.reader;
        drop(
            self.session
                .request(self.stream, StreamRequest::Detach { reader }),
        );
    }
}
