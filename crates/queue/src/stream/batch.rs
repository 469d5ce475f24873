//! The entries that one read returns, packed into one buffer:
//! `{ offset (8) timestamp (8) length (4) record }*`, with little-endian integers.
//!
//! A batch that stays on its node may instead hold the entries in the encoding of the reader's protocol.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

use super::StreamCursor;
use bytes::Bytes;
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
    #[rkyv(with = Skip)]
    encoded: Bytes,
}

/// Collects the entries that a scan finds.
pub trait EntryWriter {
    /// Reserves room for the size that the output will probably reach.
    fn reserve(&mut self, bytes: usize);

    /// Adds an entry, which was decoded from `record`.
    fn push(&mut self, entry: &StreamEntry<'_>, record: &[u8]);

    /// Returns the size of the output so far.
    fn bytes(&self) -> usize;

    /// Moves the output into a batch.
    fn finish(self, batch: &mut StreamBatch);
}

/// Writes the entries that [`StreamBatch::entries`] reads.
#[derive(Default)]
pub struct PackedEntries(Vec<u8>);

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

    /// Returns the entries if they are [encoded](super::ReadRequest::is_encoded). The batch then has
    /// no other ones.
    pub fn encoded(&self) -> Option<&Bytes> {
        Some(&self.encoded).filter(|encoded| !encoded.is_empty())
    }

    /// Sets the result of [`Self::encoded`].
    pub fn set_encoded(&mut self, encoded: Bytes) {
        self.encoded = encoded;
    }

    /// Whether no entry is left.
    pub fn is_empty(&self) -> bool {
        self.popped_bytes == self.data.len() && self.encoded.is_empty()
    }

    /// Returns the size of the batch, including popped entries.
    pub fn bytes(&self) -> usize {
        self.data.len() + self.encoded.len()
    }
}

impl EntryWriter for PackedEntries {
    fn reserve(&mut self, bytes: usize) {
        self.0.reserve_exact(bytes);
    }

    #[inline]
    fn push(&mut self, entry: &StreamEntry<'_>, record: &[u8]) {
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&entry.offset.to_le_bytes());
        header[8..16].copy_from_slice(&entry.timestamp_ms.to_le_bytes());
        header[16..].copy_from_slice(&(record.len() as u32).to_le_bytes());
        self.0.extend_from_slice(&header);
        self.0.extend_from_slice(record);
    }

    #[inline]
    fn bytes(&self) -> usize {
        self.0.len()
    }

    fn finish(self, batch: &mut StreamBatch) {
        batch.data = self.0;
    }
}

#[inline]
fn read_entry<'a>(rest: &mut &'a [u8]) -> Option<StreamEntry<'a>> {
    let (header, mut tail) = rest.split_first_chunk::<HEADER_BYTES>()?;
    let record = tail.split_off(..u32::from_le_bytes(*header.last_chunk()?) as usize)?;
    *rest = tail;
    Some(StreamEntry {
        offset: u64::from_le_bytes(*header.first_chunk()?),
        timestamp_ms: u64::from_le_bytes(*header[8..].first_chunk()?),
        payload: StreamPayload::of(record),
    })
}
