//! The entries that one read returns, packed into one buffer:
//! `{ offset (8) timestamp (8) length (4) record }*`, with little-endian integers.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

use super::StreamCursor;
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::stream::{StreamEntry, StreamPayload};

const HEADER_BYTES: usize = 20;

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
        let mut rest = &self.data[self.popped_bytes..];
        std::iter::from_fn(move || read_entry(&mut rest))
    }

    /// Removes and returns the first entry.
    #[inline]
    pub fn pop(&mut self) -> Option<StreamEntry<'_>> {
        let mut rest = &self.data[self.popped_bytes..];
        let entry = read_entry(&mut rest);
        self.popped_bytes = self.data.len() - entry.map_or(0, |_| rest.len());
        entry
    }

    /// Removes the first `count` entries without decoding them.
    pub fn skip(&mut self, count: usize) {
        let mut rest = &self.data[self.popped_bytes..];
        let is_intact = (0..count).all(|_| split_entry(&mut rest).is_some());
        self.popped_bytes = self.data.len() - if is_intact { rest.len() } else { 0 };
    }

    /// Whether no entry is left.
    pub fn is_empty(&self) -> bool {
        self.popped_bytes == self.data.len()
    }

    /// Returns the size of the batch, including popped entries.
    pub fn bytes(&self) -> usize {
        self.data.len()
    }

    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.data.reserve_exact(bytes);
    }

    #[inline]
    pub(crate) fn push(&mut self, offset: u64, timestamp_ms: u64, record: &[u8]) {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&offset.to_le_bytes());
        header[8..16].copy_from_slice(&timestamp_ms.to_le_bytes());
        header[16..].copy_from_slice(&(record.len() as u32).to_le_bytes());
        self.data.extend_from_slice(&header);
        self.data.extend_from_slice(record);
    }
}

#[inline]
fn read_entry<'a>(rest: &mut &'a [u8]) -> Option<StreamEntry<'a>> {
    let (header, record) = split_entry(rest)?;
    Some(StreamEntry {
        offset: u64::from_le_bytes(*header.first_chunk()?),
        timestamp_ms: u64::from_le_bytes(*header[8..].first_chunk()?),
        payload: StreamPayload::of(record),
    })
}

/// Splits off the header and the record of the first entry.
#[inline]
fn split_entry<'a>(rest: &mut &'a [u8]) -> Option<(&'a [u8; HEADER_BYTES], &'a [u8])> {
    let (header, mut tail) = rest.split_first_chunk::<HEADER_BYTES>()?;
    let record = tail.split_off(..u32::from_le_bytes(*header.last_chunk()?) as usize)?;
    *rest = tail;
    Some((header, record))
}
