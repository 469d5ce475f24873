//! Turns a stream's entries into messages for AMQP 0-9-1 and AMQP 1.0 consumers.
//!
//! A sub-batch of a few kilobytes can unpack to 64 MiB. A consumer therefore keeps only a *window* of
//! its messages, and unpacks the sub-batch again for the next window. Windows grow while the consumer
//! uses them up, and shrink when they are evicted.

use super::StreamBatch;
use warren_amqp10::Sections;
use warren_amqp091::header_frame_len;
use warren_model::message::Message;
use warren_model::stream::{Amqp10Entry, StreamPayload};

// Filters apply to the AMQP 1.0 form of a message, whichever protocol has published it.
pub use warren_amqp10::filter::{Condition, Selection};

const WINDOW_BYTES_MIN: usize = 16 << 10;
const FIRST_WINDOW_BYTES: usize = 64 << 10;
/// The factor by which a window grows or shrinks.
const WINDOW_FACTOR: usize = 4;
/// Room for the `x-stream-offset` header of a delivery.
const OFFSET_HEADER_BYTES: usize = 32;

/// The state of one consumer that outlives its batches.
pub struct Converter {
    stream_name: String,
    /// Appends the record for an encoded message and a default routing key.
    to_record: fn(&[u8], &[u8], &mut Vec<u8>),
    /// The frame size that converted properties must fit in, or 0.
    frame_max: u32,
    /// A window ends with the message that reaches this size.
    window_bytes: usize,
    /// The bytes that were unpacked since the last call of [`Self::take_unpacked_bytes`].
    unpacked_bytes: usize,
}

/// The messages of a batch that have yet to be delivered.
pub struct BatchMessages {
    batch: StreamBatch,
    /// Set while the first entry is a sub-batch that has been unpacked.
    window: Option<Window>,
}

/// A message of a batch.
#[derive(Clone, Copy)]
pub struct BatchMessage<'a> {
    /// The form that is delivered.
    pub message: Message<'a>,
    /// The bytes that a client of the stream protocol has published.
    encoded: Option<&'a [u8]>,
}

/// Consecutive messages of a sub-batch, still in AMQP 1.0 format.
#[derive(Default)]
struct Window {
    data: Vec<u8>,
    /// The end of each message in `data`.
    ends: Vec<usize>,
    /// The number of messages that have been removed.
    removed: usize,
    /// Whether the sub-batch has further messages.
    is_partial: bool,
}

impl Converter {
    pub fn new(stream_name: String) -> Self {
        Self {
            stream_name,
            to_record: warren_amqp10::to_amqp091,
            frame_max: 0,
            window_bytes: FIRST_WINDOW_BYTES,
            unpacked_bytes: 0,
        }
    }

    /// Returns a converter whose messages also keep their AMQP 1.0 encoding.
    pub fn native(stream_name: String) -> Self {
        Self {
            to_record: warren_amqp10::to_native_record,
            ..Self::new(stream_name)
        }
    }

    /// Returns a converter for the HTTP API, which shows the forms of both protocols.
    pub(crate) fn browsing(stream_name: String) -> Self {
        Self {
            to_record: warren_amqp10::to_browsed_record,
            ..Self::new(stream_name)
        }
    }

    /// Leaves a message encoded if its properties would exceed `frame_max`. Most clients disconnect
    /// on such a frame, and could never read past the entry.
    pub fn with_frame_max(self, frame_max: u32) -> Self {
        Self { frame_max, ..self }
    }

    /// Records that the consumer's batch was evicted.
    pub fn record_eviction(&mut self) {
        self.window_bytes = WINDOW_BYTES_MIN.max(self.window_bytes / WINDOW_FACTOR);
    }

    pub fn take_unpacked_bytes(&mut self) -> usize {
        std::mem::take(&mut self.unpacked_bytes)
    }

    fn convert<'a>(&self, encoded: &'a [u8], record: &'a mut Vec<u8>) -> Option<BatchMessage<'a>> {
        record.clear();
        (self.to_record)(encoded, self.stream_name.as_bytes(), record);
        let exceeds_frame = |len| {
            self.frame_max != 0
                && header_frame_len(len + OFFSET_HEADER_BYTES) > self.frame_max as usize
        };
        if exceeds_frame(record.len())
            && exceeds_frame(Message::read(record, 0).ok()?.properties.len())
        {
            record.clear();
            warren_amqp10::to_opaque_record(encoded, self.stream_name.as_bytes(), record);
        }
        Some(BatchMessage {
            message: Message::read(record, 0).ok()?,
            encoded: Some(encoded),
        })
    }

    /// Returns the window that follows the first `skipped` messages of a sub-batch.
    fn unpack(&mut self, entry: &Amqp10Entry<'_>, skipped: usize) -> Window {
        let declared = entry.sub_batch.map_or(0, |batch| batch.uncompressed_bytes);
        self.unpacked_bytes += declared as usize;
        with_messages(entry, |messages| {
            let mut window = Window::default();
            for message in messages.skip(skipped) {
                if window.data.len() + size_of_val(&window.ends[..]) >= self.window_bytes {
                    window.is_partial = true;
                    break;
                }
                window.data.extend_from_slice(message);
                window.ends.push(window.data.len());
            }
            window.data.shrink_to_fit();
            window
        })
    }
}

impl BatchMessages {
    pub fn new(batch: StreamBatch) -> Self {
        Self {
            batch,
            window: None,
        }
    }

    /// Returns the memory that the messages take.
    pub fn bytes(&self) -> usize {
        let window = self.window.as_ref();
        self.batch.bytes() + window.map_or(0, |w| w.data.len() + size_of_val(&w.ends[..]))
    }

    /// Returns the offset at which the next batch starts, once no message is left.
    pub fn finished_at(&self) -> Option<u64> {
        self.batch.is_empty().then_some(self.batch.next.offset)
    }

    /// Returns when the first message was appended.
    pub(crate) fn timestamp_ms(&self) -> Option<u64> {
        Some(self.batch.entries().next()?.timestamp_ms)
    }

    /// Returns the first message with its offset, or only the offset if the message is unreadable.
    /// `from` must follow the last removed message; a sub-batch's earlier messages are skipped. A
    /// converted message is written to `record`.
    #[inline]
    pub fn peek<'a>(
        &'a mut self,
        from: u64,
        converter: &mut Converter,
        record: &'a mut Vec<u8>,
    ) -> Option<(u64, Option<BatchMessage<'a>>)> {
        let entry = self.batch.entries().next()?;
        let encoded = match entry.payload {
            StreamPayload::Amqp091(message) => {
                let encoded = None;
                return Some((entry.offset, Some(BatchMessage { message, encoded })));
            }
            StreamPayload::Amqp10(encoded) => encoded,
        };
        if encoded.sub_batch.is_none() {
            return Some((entry.offset, converter.convert(encoded.data, record)));
        }
        let offset = from.max(entry.offset);
        if self
            .window
            .take_if(|window| window.first().is_none())
            .is_some()
        {
            converter.window_bytes = converter.window_bytes.saturating_mul(WINDOW_FACTOR);
        }
        let skipped = (offset - entry.offset) as usize;
        let window = self
            .window
            .get_or_insert_with(|| converter.unpack(&encoded, skipped));
        let first = window.first();
        Some((offset, first.and_then(|m| converter.convert(m, record))))
    }

    /// Removes the message that [`Self::peek`] has returned.
    #[inline]
    pub fn advance(&mut self) {
        if let Some(window) = &mut self.window {
            window.removed += 1;
            if window.is_partial || window.first().is_some() {
                return;
            }
            self.window = None;
        }
        self.batch.pop();
    }
}

impl<'a> BatchMessage<'a> {
    /// Returns the sections to which a [`Condition`] applies.
    pub fn filter_sections(self, scratch: &'a mut Vec<u8>) -> Sections<'a> {
        match self.encoded {
            // The record of a message that could not be converted lacks its properties.
            Some(encoded) if self.message.native.is_empty() => Sections::head_of(encoded),
            Some(_) | None => warren_amqp10::filter_sections(&self.message, scratch),
        }
    }
}

impl Window {
    fn first(&self) -> Option<&[u8]> {
        let end = *self.ends.get(self.removed)?;
        let start = self.ends[..self.removed].last().copied().unwrap_or(0);
        Some(&self.data[start..end])
    }
}

/// Returns one AMQP 0-9-1 message record for each message of an entry, in order.
pub fn to_amqp091(stream_name: &str, entry: &Amqp10Entry<'_>) -> Vec<Vec<u8>> {
    let convert = |message: &[u8]| {
        let mut record = Vec::new();
        warren_amqp10::to_amqp091(message, stream_name.as_bytes(), &mut record);
        record
    };
    with_messages(entry, |messages| messages.map(convert).collect())
}

/// Passes the encoded messages of an entry to `read`. Data that cannot be unpacked becomes the first
/// message, so that no entry stops a consumer.
fn with_messages<R>(
    entry: &Amqp10Entry<'_>,
    read: impl FnOnce(&mut dyn Iterator<Item = &[u8]>) -> R,
) -> R {
    let Some(header) = entry.sub_batch else {
        return read(&mut std::iter::once(entry.data));
    };
    let batch = warren_stream_protocol::SubBatch {
        compression: header.compression,
        records: header.records,
        uncompressed_bytes: header.uncompressed_bytes,
    };
    match batch.unpack(entry.data) {
        Ok(unpacked) => read(&mut unpacked.messages()),
        // The stream protocol refuses such a batch, but other callers of `append` need not.
        Err(_) => {
            let message = |index| if index == 0 { entry.data } else { &[][..] };
            read(&mut (0..header.records).map(message))
        }
    }
}
