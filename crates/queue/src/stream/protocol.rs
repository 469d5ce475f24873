//! Requests to a stream's leader and its responses. The rules of
//! [`crate::protocol`] for changing them apply.

// rkyv's derive generates public archived types that cannot be documented.
#![allow(missing_docs)]

use super::{StreamBatch, StreamCursor};
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use warren_model::ConsumerId;
use warren_model::stream::{StreamFilter, StreamStart};

/// An operation on a stream. Repeating one is harmless.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum StreamRequest {
    /// Registers a reader for the statistics, or updates it. Response: [`StreamResponse::Done`].
    Attach {
        reader: u32,
        progress: ReaderProgress,
        label: ReaderLabel,
    },
    /// Removes a reader and its waiting read. Response: [`StreamResponse::Done`].
    Detach {
        reader: u32,
    },
    /// Response: [`StreamResponse::Batch`], as soon as the stream has the offset.
    Read(ReadRequest),
    /// Stores or deletes an offset. Response: [`StreamResponse::Number`] with the offset that the
    /// name has once the change is applied.
    SetOffset {
        name: Vec<u8>,
        offset: Option<u64>,
    },
    /// Removes the messages before an offset. Response: [`StreamResponse::Stats`].
    Truncate {
        before: u64,
    },
    Query(StreamQuery),
    /// Like [`Self::Read`], but the batch ends before an entry above this size. If the scan starts
    /// at such an entry, the response is [`StreamResponse::LargeEntry`].
    ReadWithin(Box<ReadRequest>, u32),
}

/// A query, whose response reflects all changes that the leader received before it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub enum StreamQuery {
    /// The offset at which a reader would start. Response: [`StreamResponse::Number`].
    Resolve(StreamStart),
    /// A publisher's highest publishing id. Response: [`StreamResponse::Number`].
    Sequence(Vec<u8>),
    /// A stored offset. Response: [`StreamResponse::Number`].
    Offset(Vec<u8>),
    Tracking,
    Stats,
}

/// A request for the entries from an offset on.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ReadRequest {
    pub reader: u32,
    pub offset: u64,
    /// [`StreamBatch::next`] of the reader's previous batch, which saves a scan for the offset.
    pub cursor: Option<StreamCursor>,
    /// The batch ends with the entry that reaches this size.
    pub bytes_max: u32,
    /// The filter, with its values sorted.
    pub filter: Option<StreamFilter>,
    /// Asks for [`StreamBatch::encoded`] instead of entries. Neither field is sent between nodes, so
    /// only the reader's own node does that.
    #[rkyv(with = Skip)]
    pub is_encoded: bool,
}

/// What a reader has passed on to its client.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ReaderProgress {
    pub next_offset: u64,
    /// The number of messages since the reader started.
    pub delivered: u64,
}

/// The names under which operators know a reader.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct ReaderLabel {
    /// The name of the client's connection.
    pub connection: String,
    /// The consumer tag.
    pub consumer: String,
}

/// The response to a [`StreamRequest`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum StreamResponse {
    Done,
    Number(Option<u64>),
    Batch(StreamBatch),
    Tracking(StreamTracking),
    Stats(StreamStats),
    /// The size of the entry that [`StreamRequest::ReadWithin`] has stopped at.
    LargeEntry(u32),
}

/// The named numbers of a stream, sorted by name.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamTracking {
    /// The offsets that consumers have stored.
    pub offsets: Vec<(Vec<u8>, u64)>,
    /// The highest publishing id of each publisher reference.
    pub publishers: Vec<(Vec<u8>, u64)>,
}

/// The current state of a stream.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug, Default)]
pub struct StreamStats {
    /// The offset of the oldest message. It equals `next_offset` if the stream is empty.
    pub first_offset: u64,
    pub next_offset: u64,
    /// The offset at which [`StreamStart::Last`] starts.
    pub last_chunk_offset: u64,
    pub last_timestamp_ms: u64,
    pub bytes: u64,
    pub segments: u64,
    /// The leader's Raft term.
    pub term: u64,
    pub readers: Vec<ReaderStats>,
}

/// A reader, and the offset that its client receives next.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq, Debug)]
pub struct ReaderStats {
    pub id: ConsumerId,
    pub next_offset: u64,
    pub label: ReaderLabel,
}

impl StreamStats {
    /// Returns how many messages a reader has yet to receive if it continues at `next_offset`.
    pub fn lag(&self, next_offset: u64) -> u64 {
        self.next_offset
            .saturating_sub(next_offset.max(self.first_offset))
    }
}

impl StreamRequest {
    /// Returns the reader that the request belongs to.
    pub fn reader(&self) -> Option<u32> {
        match self {
            Self::ReadWithin(read, _) => Some(read.reader),
            Self::Attach { reader, .. } | Self::Detach { reader } => Some(*reader),
            Self::Read(read) => Some(read.reader),
            Self::SetOffset { .. } | Self::Truncate { .. } | Self::Query(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rkyv::rancor::Error;

    #[test]
    fn limited_reads_keep_their_encoding() {
        let read = ReadRequest {
            reader: 1,
            offset: 2,
            cursor: None,
            bytes_max: 3,
            filter: None,
            is_encoded: false,
        };
        let plain = rkyv::to_bytes::<Error>(&StreamRequest::Read(read.clone())).unwrap();
        let limited = rkyv::to_bytes::<Error>(&StreamRequest::ReadWithin(read.into(), 4)).unwrap();
        assert_eq!((plain.len(), &limited[..51]), (52, &plain[1..]));
        assert_eq!(limited[51..60], [6, 204, 255, 255, 255, 4, 0, 0, 0]);
        let response = rkyv::to_bytes::<Error>(&StreamResponse::LargeEntry(7)).unwrap();
        assert_eq!((response.len(), &response[..5]), (65, &[5, 7, 0, 0, 0][..]));
    }
}
