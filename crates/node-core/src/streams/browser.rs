//! Reads a range of a stream for an operator, as AMQP 0-9-1 messages. Unlike a subscription, a
//! browser does not count as a consumer, so it changes neither the stream's lag nor its rates.

use super::convert::{BatchMessages, Converter};
use super::{StreamBatch, StreamError, StreamSession};
use std::ops::Range;
use std::sync::atomic::Ordering;
use warren_amqp091::Properties;
use warren_model::QueueRef;
use warren_model::message::Message;
use warren_model::metadata::RecordFlags;
use warren_queue::stream::{ReadRequest, StreamCursor, StreamRequest, StreamResponse};

/// The size of one read.
const BATCH_BYTES: u32 = 256 << 10;

/// A copy of a stream's message.
#[derive(Debug)]
pub struct StreamMessage {
    /// The message's offset.
    pub offset: u64,
    /// The Unix time in milliseconds at which it was appended.
    pub timestamp_ms: u64,
    /// The message record.
    pub record: Vec<u8>,
}

/// Iterates over the messages in a range of offsets that the stream has reached.
pub struct StreamBrowser {
    session: StreamSession,
    stream: QueueRef,
    reader: u32,
    offsets: Range<u64>,
    cursor: Option<StreamCursor>,
    batch: BatchMessages,
    converter: Converter,
}

impl StreamBrowser {
    /// Creates a browser for the stream called `name`.
    pub fn new(session: StreamSession, stream: QueueRef, name: &str, offsets: Range<u64>) -> Self {
        Self {
            reader: session.last_reader.fetch_add(1, Ordering::Relaxed),
            session,
            stream,
            offsets,
            cursor: None,
            batch: BatchMessages::new(StreamBatch::default()),
            converter: Converter::browsing(name.to_owned()),
        }
    }

    /// Returns the offset after the messages returned so far.
    pub fn next_offset(&self) -> u64 {
        self.offsets.start
    }

    /// Returns the next message, or `None` at the end of the range. The caller must limit the time,
    /// because a read waits while the stream has no leader or has just been emptied.
    pub async fn next(&mut self) -> Result<Option<StreamMessage>, StreamError> {
        // Unpacking a sub-batch can take milliseconds.
        if self.converter.take_unpacked_bytes() > 0 {
            tokio::task::yield_now().await;
        }
        while !self.offsets.is_empty() {
            match self.batch.finished_at() {
                Some(end) if end > self.offsets.start => self.offsets.start = end,
                Some(_) => self.read_batch().await?,
                None => {
                    if let Some(message) = self.take_message() {
                        return Ok(Some(message));
                    }
                }
            }
        }
        Ok(None)
    }

    async fn read_batch(&mut self) -> Result<(), StreamError> {
        let request = StreamRequest::Read(ReadRequest {
            reader: self.reader,
            offset: self.offsets.start,
            cursor: self.cursor,
            bytes_max: BATCH_BYTES,
            filter: None,
            is_encoded: false,
        });
        let StreamResponse::Batch(batch) = self.session.request(self.stream, request).await? else {
            return Err(StreamError::Unavailable);
        };
        self.cursor = Some(batch.next);
        self.batch = BatchMessages::new(batch);
        Ok(())
    }

    /// Removes the batch's first message, and returns it unless it is unreadable.
    fn take_message(&mut self) -> Option<StreamMessage> {
        let (timestamp_ms, mut converted) = (self.batch.timestamp_ms(), Vec::new());
        let first = self
            .batch
            .peek(self.offsets.start, &mut self.converter, &mut converted);
        let copy = first.and_then(|(offset, peeked)| {
            self.offsets.start = offset + 1;
            Some(StreamMessage {
                offset,
                timestamp_ms: timestamp_ms?,
                record: to_record(&peeked?.message),
            })
        });
        self.batch.advance();
        copy
    }
}

/// Withdraws a waiting read, which would keep the session's task alive.
impl Drop for StreamBrowser {
    fn drop(&mut self) {
        let reader = self.reader;
        drop(
            self.session
                .request(self.stream, StreamRequest::Detach { reader }),
        );
    }
}

/// Encodes a message, with the flag that keeps its `BCC` header from being shown.
fn to_record(message: &Message<'_>) -> Vec<u8> {
    let mut record = Vec::new();
    message.append(&mut record);
    let headers = Properties::parse(message.properties)
        .ok()
        .and_then(|all| all.headers);
    if headers.is_some_and(|headers| headers.get("BCC").is_some()) {
        RecordFlags::HAS_BCC.set_in(&mut record);
    }
    record
}
