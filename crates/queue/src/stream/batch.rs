//! The entries that one read returns, packed into one buffer:
//! `{ offset (8) timestamp (8) length (4) record }*`, with little-endian integers.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

use super::StreamCursor;
use crate::format::codec::{ByteReader, put_u32, put_u64};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::stream::{StreamEntry, StreamPayload};

/// Entries of a stream, in order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default)]
pub struct StreamBatch {
    /// The place after the last entry that was scanned, whether or not it matched the filter.
    pub next: StreamCursor,
    /// The offset that the stream's next message will get.
    pub end_offset: u64,
    /// The offset of the first of the messages that were appended together most recently.
    pub last_chunk_offset: u64,
    /// The leader's Raft term.
    pub term: u64,
    data: Vec<u8>,
    #[rkyv(with = Skip)]
    popped_bytes: usize,
}

impl StreamBatch {
    /// Returns the entries that have not been popped.
    pub fn entries(&self) -> impl Iterator<Item = StreamEntry<'_>> {
        let mut rest = ByteReader(&self.data[self.popped_bytes..]);
        std::iter::from_fn(move || read_entry(&mut rest))
    }

    /// Removes and returns the first entry.
    #[inline]
    pub fn pop(&mut self) -> Option<StreamEntry<'_>> {
        let mut rest = ByteReader(&self.data[self.popped_bytes..]);
        let entry = read_entry(&mut rest);
        self.popped_bytes = self.data.len() - entry.map_or(0, |_| rest.0.len());
        entry
    }

    /// Whether no entry is left.
    pub fn is_empty(&self) -> bool {
        self.popped_bytes == self.data.len()
    }

    /// Returns the size of the batch, including popped entries.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    #[inline]
    pub(super) fn push(&mut self, offset: u64, timestamp_ms: u64, record: &[u8]) {
        put_u64(&mut self.data, offset);
        put_u64(&mut self.data, timestamp_ms);
        put_u32(&mut self.data, record.len() as u32);
        self.data.extend_from_slice(record);
    }
}

#[inline]
fn read_entry<'a>(read: &mut ByteReader<'a>) -> Option<StreamEntry<'a>> {
    let (offset, timestamp_ms, len) = (read.u64()?, read.u64()?, read.u32()?);
    Some(StreamEntry {
        offset,
        timestamp_ms,
        payload: StreamPayload::of(read.0.split_off(..len as usize)?),
    })
}
