//! [`StreamSession`], the handle through which callers send operations to a session's task.

use super::task::{Command, Target};
use super::{StreamError, StreamStats, StreamSubscription, StreamTracking, Streams};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use tokio::sync::{mpsc, oneshot};
use warren_model::stream::{Amqp10Entry, StreamFilter, StreamStart};
use warren_model::{QueueRef, SessionId};
use warren_queue::stream::{StreamQuery, StreamRequest, StreamResponse};

/// The most that a record adds to the variable parts of its entry.
const RECORD_OVERHEAD: usize = 30;

/// Entries to append to a stream together.
#[derive(Debug, Default)]
pub struct StreamAppend {
    block: Vec<u8>,
    /// The end of each record in `block`.
    ends: Vec<usize>,
    pub(super) is_deduplicated: bool,
}

impl StreamAppend {
    /// Reserves room for `entries` entries whose data, filter values and references take `bytes`.
    pub fn with_capacity(entries: usize, bytes: usize) -> Self {
        Self {
            block: Vec::with_capacity(bytes + entries * RECORD_OVERHEAD),
            ends: Vec::with_capacity(entries),
            is_deduplicated: false,
        }
    }

    /// Adds an entry.
    #[inline]
    pub fn push(&mut self, entry: &Amqp10Entry<'_>) {
        entry.append(&mut self.block);
        self.ends.push(self.block.len());
        self.is_deduplicated |= entry.publisher.is_some();
    }

    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Returns the size of the entries' records.
    pub fn bytes(&self) -> usize {
        self.block.len()
    }

    pub(super) fn records(&self) -> impl Iterator<Item = &[u8]> {
        let starts = [0].into_iter().chain(self.ends.iter().copied());
        starts
            .zip(&self.ends)
            .map(|(start, end)| &self.block[start..*end])
    }
}

/// Sends operations to streams, on any node.
///
/// An operation starts when its method is called, and dropping the returned future does not cancel
/// it. Operations on one stream take effect in the order of the calls.
#[derive(Clone)]
pub struct StreamSession {
    pub(super) streams: Arc<Streams>,
    pub(super) id: SessionId,
    pub(super) commands: mpsc::UnboundedSender<Command>,
    pub(super) last_reader: Arc<AtomicU32>,
}

impl StreamSession {
    /// Appends entries, and returns the indexes of those that were refused. All others are on the
    /// disks of a majority, or are duplicates. The caller must bound the bytes that await a result.
    /// If deduplicated entries find no leader, the session ends instead.
    pub fn append(
        &self,
        stream: QueueRef,
        entries: StreamAppend,
    ) -> impl Future<Output = Result<Vec<u32>, StreamError>> + Send + use<> {
        let (reply, refused) = oneshot::channel();
        self.send(Command::Append(stream, entries, reply));
        async move { refused.await.map_err(|_| StreamError::Closed) }
    }

    /// Returns the highest publishing id that was stored under a reference.
    pub fn publisher_sequence(
        &self,
        stream: QueueRef,
        reference: &[u8],
    ) -> impl Future<Output = Result<Option<u64>, StreamError>> + Send + use<> {
        let query = StreamQuery::Sequence(reference.to_vec());
        number(self.request(stream, StreamRequest::Query(query)))
    }

    /// Stores an offset under a name of 1 to 255 bytes.
    pub fn store_offset(
        &self,
        stream: QueueRef,
        name: &[u8],
        offset: u64,
    ) -> impl Future<Output = Result<(), StreamError>> + Send + use<> {
        let stored = self.set_offset(stream, name, Some(offset));
        async move {
            stored.await?.map(drop).ok_or_else(|| {
                let reason = "its name must have 1 to 255 bytes, and a new name needs room; delete the stream's unused offsets, or raise the memory watermark";
                // The stream protocol cannot tell the client.
                tracing::warn!(stream = stream.id.0, "failed to store an offset: {reason}");
                StreamError::Refused(format!("offset not stored: {reason}"))
            })
        }
    }

    /// Deletes a stored offset, if there is one.
    pub fn delete_offset(
        &self,
        stream: QueueRef,
        name: &[u8],
    ) -> impl Future<Output = Result<(), StreamError>> + Send + use<> {
        let deleted = self.set_offset(stream, name, None);
        async move { deleted.await.map(drop) }
    }

    /// Returns the offset that is stored under a name.
    pub fn stored_offset(
        &self,
        stream: QueueRef,
        name: &[u8],
    ) -> impl Future<Output = Result<Option<u64>, StreamError>> + Send + use<> {
        let query = StreamQuery::Offset(name.to_vec());
        number(self.request(stream, StreamRequest::Query(query)))
    }

    /// Returns all stored offsets and publisher sequences.
    pub fn tracking(
        &self,
        stream: QueueRef,
    ) -> impl Future<Output = Result<StreamTracking, StreamError>> + Send + use<> {
        let response = self.request(stream, StreamRequest::Query(StreamQuery::Tracking));
        async move {
            let StreamResponse::Tracking(tracking) = response.await? else {
                return Err(StreamError::Unavailable);
            };
            Ok(tracking)
        }
    }

    /// Returns a stream's offsets, size and readers.
    pub fn stats(
        &self,
        stream: QueueRef,
    ) -> impl Future<Output = Result<StreamStats, StreamError>> + Send + use<> {
        let response = self.request(stream, StreamRequest::Query(StreamQuery::Stats));
        let steps = self.streams.handles.cluster.clock.steps();
        async move {
            let StreamResponse::Stats(mut stats) = response.await? else {
                return Err(StreamError::Unavailable);
            };
            stats.last_timestamp_ms = steps.cluster_time_at(stats.last_timestamp_ms);
            Ok(stats)
        }
    }

    /// Removes the messages before an offset, or all if the stream has not reached it. Unlike other
    /// operations, this one completes only if its future is polled.
    pub fn truncate(
        &self,
        stream: QueueRef,
        before: u64,
    ) -> impl Future<Output = Result<(), StreamError>> + Send + use<> {
        let (session, stats) = (self.clone(), self.stats(stream));
        async move {
            // With a fixed offset, a request that is repeated or late removes nothing more.
            let before = before.min(stats.await?.next_offset);
            let request = StreamRequest::Truncate { before };
            session.request(stream, request).await.map(drop)
        }
    }

    /// Returns the offset at which a reader would start.
    pub fn resolve(
        &self,
        stream: QueueRef,
        mut start: StreamStart,
    ) -> impl Future<Output = Result<u64, StreamError>> + Send + use<> {
        if let StreamStart::Timestamp(time_ms) = &mut start {
            *time_ms = self
                .streams
                .handles
                .cluster
                .clock
                .steps()
                .first_queue_time_at(*time_ms);
        }
        let request = StreamRequest::Query(StreamQuery::Resolve(start));
        let offset = number(self.request(stream, request));
        async move { offset.await?.ok_or(StreamError::Unavailable) }
    }

    /// Starts a reader.
    pub fn subscribe(
        &self,
        stream: QueueRef,
        start: StreamStart,
        filter: Option<StreamFilter>,
    ) -> impl Future<Output = Result<StreamSubscription, StreamError>> + Send + use<> {
        let (session, offset) = (self.clone(), self.resolve(stream, start));
        let filter = filter.map(|filter| self.streams.admit_filter(filter));
        async move {
            let filter = filter.transpose()?;
            StreamSubscription::attach(session, stream, offset.await?, filter).await
        }
    }

    /// Returns the offset that the name has after the change.
    fn set_offset(
        &self,
        stream: QueueRef,
        name: &[u8],
        offset: Option<u64>,
    ) -> impl Future<Output = Result<Option<u64>, StreamError>> + Send + use<> {
        let stored = (1..=255).contains(&name.len()).then(|| {
            let name = name.to_vec();
            number(self.request(stream, StreamRequest::SetOffset { name, offset }))
        });
        async move {
            match stored {
                Some(stored) => stored.await,
                None => Ok(None),
            }
        }
    }

    pub(super) fn request(
        &self,
        stream: QueueRef,
        request: StreamRequest,
    ) -> impl Future<Output = Result<StreamResponse, StreamError>> + Send + use<> {
        self.request_at(Target::Leader, stream, request)
    }

    pub(super) fn request_at(
        &self,
        target: Target,
        stream: QueueRef,
        request: StreamRequest,
    ) -> impl Future<Output = Result<StreamResponse, StreamError>> + Send + use<> {
        let (reply, response) = oneshot::channel();
        self.send(Command::Request(stream, request, target, reply));
        async move { response.await.unwrap_or(Err(StreamError::Closed)) }
    }

    /// If the task has ended, the command's reply channel is dropped, which reports that.
    pub(super) fn send(&self, command: Command) {
        let _ = self.commands.send(command);
    }
}

async fn number(
    response: impl Future<Output = Result<StreamResponse, StreamError>>,
) -> Result<Option<u64>, StreamError> {
    let StreamResponse::Number(number) = response.await? else {
        return Err(StreamError::Unavailable);
    };
    Ok(number)
}
