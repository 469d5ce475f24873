//! Builds Deliver frames. Streams store single entries, so each chunk is assembled for its reader.
//!
//! Clients count offsets from a chunk's first one and apply its timestamp to every message, so a
//! chunk holds only adjacent entries with one timestamp. A sub-entry batch gets a chunk of its own,
//! because the JavaScript client cannot read a chunk that mixes both kinds of entry.

use super::key;
use super::publish::{COMPRESSION_SHIFT, SUB_BATCH_FLAG};
use super::wire::FrameWriter;
use crate::sub_batch::SubBatch;
use warren_model::message::Message;

const MAGIC_AND_VERSION: u8 = 0x50;
/// The chunk type for messages.
const USER_DATA: u8 = 0;

/// An entry that was read from a stream.
#[derive(Clone, Copy, Debug)]
pub struct StoredEntry<'a> {
    /// The offset of its first message.
    pub offset: u64,
    /// When it was stored, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// Its contents.
    pub payload: StoredPayload<'a>,
}

/// The contents of an entry, in the format in which it was published.
#[derive(Clone, Copy, Debug)]
pub enum StoredPayload<'a> {
    /// An encoded message.
    Encoded(&'a [u8]),
    /// A sub-entry batch and its data.
    SubBatch(SubBatch, &'a [u8]),
    /// A message that must be converted.
    Amqp091(Message<'a>),
}

/// The state of a stream when entries were read from it.
#[derive(Clone, Copy, Debug)]
pub struct ChunkOrigin {
    /// The leader's term.
    pub epoch: u64,
    /// The first offset of the newest committed chunk.
    pub committed_chunk: u64,
}

/// What a Deliver frame contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DeliveredChunk {
    /// The number of entries.
    pub entries: u16,
    /// The number of messages.
    pub messages: u32,
    /// The offset after the last message.
    pub next_offset: u64,
}

/// How a connection wants its Deliver frames.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeliverFormat {
    pub(crate) version: u16,
    /// A frame exceeds this size only if its single entry does.
    pub(crate) frame_max: usize,
}

/// Appends a Deliver frame with as many leading `entries` as one chunk can hold. Returns `None` if
/// there are no entries.
pub(crate) fn write_deliver<'a>(
    out: &mut Vec<u8>,
    format: DeliverFormat,
    subscription: u8,
    origin: ChunkOrigin,
    mut entries: impl Iterator<Item = StoredEntry<'a>>,
) -> Option<DeliveredChunk> {
    let first = entries.next()?;
    let mut frame = FrameWriter::versioned(out, key::DELIVER, format.version);
    frame.u8(subscription);
    if format.version >= 2 {
        frame.u64(origin.committed_chunk);
    }
    let counts_at = frame.u8(MAGIC_AND_VERSION).u8(USER_DATA).out.len();
    frame
        .u16(0)
        .u32(0)
        .u64(first.timestamp_ms)
        .u64(origin.epoch);
    let crc_at = frame.u64(first.offset).out.len();
    // The checksum, the sizes of the data and the trailer, the filter's size and padding.
    let data_at = frame.raw(&[0; 16]).out.len();
    let mut chunk = DeliveredChunk {
        entries: 1,
        messages: write_entry(&mut frame, first.payload),
        next_offset: 0,
    };
    let is_simple = |entry: &StoredEntry<'_>| !matches!(entry.payload, StoredPayload::SubBatch(..));
    for entry in entries.take(usize::from(u16::MAX) - 1) {
        let is_adjacent = entry.offset == first.offset + u64::from(chunk.messages)
            && entry.timestamp_ms == first.timestamp_ms;
        if !is_adjacent || !is_simple(&first) || !is_simple(&entry) {
            break;
        }
        let end = frame.out.len();
        write_entry(&mut frame, entry.payload);
        if frame.len() > format.frame_max {
            frame.out.truncate(end);
            break;
        }
        chunk.entries += 1;
        chunk.messages += 1;
    }
    chunk.next_offset = first.offset + u64::from(chunk.messages);
    let data = &frame.out[data_at..];
    let (crc, data_len) = (crc32fast::hash(data), data.len() as u32);
    frame.patch(counts_at, &chunk.entries.to_be_bytes());
    frame.patch(counts_at + 2, &chunk.messages.to_be_bytes());
    frame.patch(crc_at, &crc.to_be_bytes());
    frame.patch(crc_at + 4, &data_len.to_be_bytes());
    Some(chunk)
}

/// Appends an entry and returns its number of messages.
#[inline]
fn write_entry(frame: &mut FrameWriter<'_>, payload: StoredPayload<'_>) -> u32 {
    match payload {
        StoredPayload::Encoded(data) => {
            frame.u32(data.len() as u32).raw(data);
            1
        }
        StoredPayload::SubBatch(batch, data) => {
            frame.u8(SUB_BATCH_FLAG | batch.compression << COMPRESSION_SHIFT);
            frame.u16(batch.records).u32(batch.uncompressed_bytes);
            frame.u32(data.len() as u32).raw(data);
            batch.records.into()
        }
        StoredPayload::Amqp091(message) => {
            let start = frame.u32(0).out.len();
            warren_amqp10::from_amqp091(&message, frame.out);
            let len = (frame.out.len() - start) as u32;
            frame.patch(start - 4, &len.to_be_bytes());
            1
        }
    }
}
