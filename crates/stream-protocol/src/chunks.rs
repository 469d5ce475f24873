//! Encodes a stream's entries as chunks, the unit of delivery and of credit.
//!
//! Streams store single entries. A [`ChunkBuilder`] encodes and checksums them once, in a form that
//! does not depend on the connection, so any number of readers can share the result. Each reader walks
//! it with its own [`Chunks`], and cuts a chunk only if that exceeds the reader's [`ChunkLimits`].
//!
//! Clients count offsets from a chunk's first one and apply its timestamp to every message, so a
//! chunk holds only adjacent entries with one timestamp.
//!
//! The buffer never leaves the process. It is a sequence of headers, each followed by its chunk's
//! entries as they appear in a Deliver frame.
//!
//! Cost: taking a whole chunk is O(1). Cutting one is linear in the part that is taken.

use crate::frame::publish::{COMPRESSION_SHIFT, SUB_BATCH_FLAG};
use crate::frame::wire::{DecodeError, Reader};
use bytes::{BufMut as _, Bytes};
use warren_model::stream::{Amqp10Entry, StreamEntry, StreamPayload};

/// A chunk ends with the entry that reaches this size.
const CHUNK_BYTES: usize = 512 << 10;
const HEADER_BYTES: usize = 31;

/// Encodes entries, which must be pushed in the order of their offsets.
#[derive(Debug, Default)]
pub struct ChunkBuilder {
    buffer: Vec<u8>,
    /// The header of the last chunk. It has no entries if no chunk is open.
    open: Header,
    /// Where the entries of the open chunk start.
    data_at: usize,
}

/// One reader's place in the output of a [`ChunkBuilder`].
#[derive(Clone, Debug)]
pub struct Chunks {
    buffer: Bytes,
    /// Where the next header starts, or the rest of a chunk that was cut.
    at: usize,
    /// Describes the rest of a chunk that was cut.
    remainder: Option<Header>,
}

/// Adjacent entries with one timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Chunk<'a> {
    /// The offset of the first message.
    pub first_offset: u64,
    /// When the entries were stored, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// The number of entries.
    pub entries: u16,
    /// The number of messages.
    pub messages: u32,
    /// The CRC-32 of `data`.
    pub crc: u32,
    /// The encoded entries.
    pub data: &'a [u8],
}

/// The limits of one chunk.
#[derive(Clone, Copy, Debug)]
pub struct ChunkLimits {
    /// A chunk's data exceeds this size only if its single entry does.
    pub bytes_max: usize,
    /// A chunk ends before an entry with more data than this.
    pub entry_bytes_max: usize,
    /// Whether each sub-entry batch needs a chunk of its own.
    pub isolates_sub_batches: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Header {
    first_offset: u64,
    timestamp_ms: u64,
    entries: u16,
    messages: u32,
    data_bytes: u32,
    /// Not valid for the rest of a chunk that was cut.
    crc: u32,
    has_sub_batches: bool,
}

impl ChunkBuilder {
    /// Reserves room for `bytes` more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.buffer.reserve_exact(bytes);
    }

    /// Returns the size of the output so far.
    #[must_use]
    #[inline]
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Adds an entry. An AMQP 0-9-1 message is converted.
    #[inline]
    pub fn push(&mut self, entry: &StreamEntry<'_>) {
        let continues_chunk = (1..u16::MAX).contains(&self.open.entries)
            && entry.offset == self.open.first_offset + u64::from(self.open.messages)
            && entry.timestamp_ms == self.open.timestamp_ms
            && self.buffer.len() - self.data_at < CHUNK_BYTES;
        if !continues_chunk {
            self.open_chunk(entry.offset, entry.timestamp_ms);
        }
        self.open.entries += 1;
        self.open.messages += entry.payload.records() as u32;
        match &entry.payload {
            StreamPayload::Amqp10(Amqp10Entry {
                data, sub_batch, ..
            }) => {
                if let Some(batch) = sub_batch {
                    self.open.has_sub_batches = true;
                    self.buffer
                        .put_u8(SUB_BATCH_FLAG | batch.compression << COMPRESSION_SHIFT);
                    self.buffer.put_u16(batch.records.max(1));
                    self.buffer.put_u32(batch.uncompressed_bytes);
                }
                self.buffer
                    .extend_from_slice(&(data.len() as u32).to_be_bytes());
                self.buffer.extend_from_slice(data);
            }
            StreamPayload::Amqp091(message) => {
                self.buffer.extend_from_slice(&[0; 4]);
                let start = self.buffer.len();
                warren_amqp10::from_amqp091(message, &mut self.buffer);
                let len = (self.buffer.len() - start) as u32;
                self.buffer[start - 4..start].copy_from_slice(&len.to_be_bytes());
            }
        }
    }

    /// Returns the input for [`Chunks::new`], which is empty if no entry was pushed.
    #[must_use]
    pub fn finish(mut self) -> Bytes {
        self.close_chunk();
        // Callers account for the length, so a reservation that went unused must not stay.
        if self.buffer.len() < self.buffer.capacity() / 2 {
            self.buffer.shrink_to_fit();
        }
        self.buffer.into()
    }

    fn open_chunk(&mut self, first_offset: u64, timestamp_ms: u64) {
        self.close_chunk();
        self.open = Header {
            first_offset,
            timestamp_ms,
            ..Header::default()
        };
        self.buffer.extend_from_slice(&[0; HEADER_BYTES]);
        self.data_at = self.buffer.len();
    }

    fn close_chunk(&mut self) {
        if self.open.entries > 0 {
            let (before, data) = self.buffer.split_at_mut(self.data_at);
            (self.open.data_bytes, self.open.crc) = (data.len() as u32, crc32fast::hash(data));
            self.open.write(&mut before[self.data_at - HEADER_BYTES..]);
        }
    }
}

impl Chunks {
    /// Starts at the first chunk of a buffer from [`ChunkBuilder::finish`].
    #[must_use]
    pub fn new(buffer: Bytes) -> Self {
        Self {
            buffer,
            at: 0,
            remainder: None,
        }
    }

    /// Whether no entry is left.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.at == self.buffer.len()
    }

    /// Returns the size of the buffer, including the chunks that were taken.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Removes and returns the next chunk, or as much of it as the limits allow. Returns `None` if
    /// no entry is left, or if the next one exceeds [`ChunkLimits::entry_bytes_max`].
    pub fn take(&mut self, limits: ChunkLimits) -> Option<Chunk<'_>> {
        let mut rest = Reader(&self.buffer[self.at..]);
        let header = self.remainder.or_else(|| Header::read(&mut rest).ok())?;
        let data_at = self.buffer.len() - rest.0.len();
        let data = rest.take(header.data_bytes as usize).ok()?;
        let is_whole = self.remainder.is_none()
            && data.len() <= limits.bytes_max.min(limits.entry_bytes_max)
            && !(header.has_sub_batches && limits.isolates_sub_batches);
        let mut chunk = Chunk {
            first_offset: header.first_offset,
            timestamp_ms: header.timestamp_ms,
            entries: header.entries,
            messages: header.messages,
            crc: header.crc,
            data,
        };
        if !is_whole {
            chunk = chunk.cut(limits)?;
        }
        self.at = data_at + chunk.data.len();
        self.remainder = (chunk.entries < header.entries).then(|| Header {
            first_offset: chunk.next_offset(),
            entries: header.entries - chunk.entries,
            messages: header.messages - chunk.messages,
            data_bytes: header.data_bytes - chunk.data.len() as u32,
            ..header
        });
        Some(chunk)
    }
}

impl Chunk<'_> {
    /// Returns the offset after the last message.
    #[must_use]
    pub fn next_offset(&self) -> u64 {
        self.first_offset + u64::from(self.messages)
    }

    /// Returns the leading entries that fit the limits, if there are any.
    fn cut(self, limits: ChunkLimits) -> Option<Self> {
        let (mut rest, mut entries, mut messages, mut len) = (Reader(self.data), 0, 0, 0);
        while let Ok((records, entry_bytes)) = skip_entry(&mut rest) {
            let end = self.data.len() - rest.0.len();
            let is_isolated = limits.isolates_sub_batches && records.is_some();
            if entry_bytes > limits.entry_bytes_max
                || (entries > 0 && (is_isolated || end > limits.bytes_max))
            {
                break;
            }
            (entries, len) = (entries + 1, end);
            messages += u32::from(records.unwrap_or(1));
            if is_isolated {
                break;
            }
        }
        let data = &self.data[..len];
        (entries > 0).then(|| Self {
            entries,
            messages,
            crc: crc32fast::hash(data),
            data,
            ..self
        })
    }
}

/// Moves past an entry. Returns its number of messages if it is a sub-entry batch, and the size of
/// its data.
fn skip_entry(rest: &mut Reader<'_>) -> Result<(Option<u16>, usize), DecodeError> {
    let mut records = None;
    if rest
        .0
        .first()
        .is_some_and(|byte| byte & SUB_BATCH_FLAG != 0)
    {
        rest.u8()?;
        records = Some(rest.u16()?);
        rest.u32()?;
    }
    Ok((records, rest.bytes()?.len()))
}

impl ChunkLimits {
    /// Admits every chunk whole.
    pub const NONE: Self = Self {
        bytes_max: usize::MAX,
        entry_bytes_max: usize::MAX,
        isolates_sub_batches: false,
    };
}

impl Header {
    fn write(&self, mut out: &mut [u8]) {
        out.put_u64(self.first_offset);
        out.put_u64(self.timestamp_ms);
        out.put_u16(self.entries);
        out.put_u32(self.messages);
        out.put_u32(self.data_bytes);
        out.put_u32(self.crc);
        out.put_u8(self.has_sub_batches.into());
    }

    fn read(fields: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self {
            first_offset: fields.u64()?,
            timestamp_ms: fields.u64()?,
            entries: fields.u16()?,
            messages: fields.u32()?,
            data_bytes: fields.u32()?,
            crc: fields.u32()?,
            has_sub_batches: fields.u8()? != 0,
        })
    }
}
