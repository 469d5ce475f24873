//! Traffic classes, and the wire format of frames on a link's streams.
//!
//! A frame consists of `u32 total` (the number of bytes that follow), `u8 kind`, `u64 id`,
//! `u32 head_len`, the head and the bulk. Integers are little-endian. The id of a one-way message is
//! sent as 0, and ignored.
//!
//! A stream's writer uses [`Encoder`] to coalesce frames into large chunks. Its reader uses
//! [`Decoder`] to split received bytes into frames.

use bytes::{BufMut, Bytes, BytesMut};
use std::fmt;

/// The number of traffic classes.
pub(crate) const CLASSES: usize = 6;

/// A class of traffic that has its own stream on each link. Frames are ordered within a class, but
/// not across classes. The discriminant is the wire byte.
#[derive(Copy, Clone, Eq, PartialEq, Hash, Debug)]
pub enum TrafficClass {
    /// Heartbeats, votes and appends of the metadata Raft group. Has the highest priority.
    Raft = 0,
    /// Commands, queries, leases and flow control, which are small and latency-sensitive.
    Control = 1,
    /// Publishes sent to queue leaders.
    Publish = 2,
    /// Deliveries sent to consumers.
    Delivery = 3,
    /// Heartbeats, votes and leadership transfers of the shard groups. These are small, and
    /// delaying them causes elections.
    ShardHeartbeat = 4,
    /// Log entries and snapshots of the shard groups. This is bulk traffic on which publisher
    /// confirms wait.
    Shard = 5,
}

impl TrafficClass {
    /// All classes, indexed by their wire byte.
    pub const ALL: [TrafficClass; CLASSES] = [
        TrafficClass::Raft,
        TrafficClass::Control,
        TrafficClass::Publish,
        TrafficClass::Delivery,
        TrafficClass::ShardHeartbeat,
        TrafficClass::Shard,
    ];

    /// Returns the name used in metrics and the management API.
    pub fn name(self) -> &'static str {
        match self {
            TrafficClass::Raft => "raft",
            TrafficClass::Control => "control",
            TrafficClass::Publish => "publish",
            TrafficClass::Delivery => "delivery",
            TrafficClass::ShardHeartbeat => "shard_pulse",
            TrafficClass::Shard => "shard",
        }
    }

    pub(crate) fn index(self) -> usize {
        self as usize
    }

    pub(crate) fn byte(self) -> u8 {
        self as u8
    }

    pub(crate) fn from_byte(byte: u8) -> Option<TrafficClass> {
        TrafficClass::ALL.get(usize::from(byte)).copied()
    }

    /// Returns the QUIC stream priority. A packet is filled from the highest-priority streams that
    /// have data. The bulk classes take turns, because a peer that catches up on a log would otherwise
    /// get no publish, delivery or status request until it has finished.
    pub(crate) fn priority(self) -> i32 {
        match self {
            TrafficClass::Raft => 4,
            TrafficClass::ShardHeartbeat | TrafficClass::Control => 3,
            TrafficClass::Shard | TrafficClass::Delivery | TrafficClass::Publish => 2,
        }
    }
}

/// The contents of one message, request or reply.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Frame {
    /// The serialized message, which should be small.
    pub head: Bytes,
    /// A payload that is too large to copy into the head. May be empty.
    pub bulk: Bytes,
}

impl Frame {
    /// Creates a frame from a head and a bulk payload.
    pub fn new(head: impl Into<Bytes>, bulk: impl Into<Bytes>) -> Self {
        Self {
            head: head.into(),
            bulk: bulk.into(),
        }
    }

    /// Creates a frame without a bulk payload.
    pub fn from_head(head: impl Into<Bytes>) -> Self {
        Self {
            head: head.into(),
            bulk: Bytes::new(),
        }
    }

    /// Returns the frame's size on the wire.
    pub fn wire_len(&self) -> usize {
        PREFIX_LEN + self.head.len() + self.bulk.len()
    }
}

/// Prints only lengths, because the contents may be large or sensitive.
impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Frame({} + {} bytes)", self.head.len(), self.bulk.len())
    }
}

/// The role of a frame in the request-reply protocol. The discriminant is the wire byte.
#[derive(Copy, Clone, Eq, PartialEq, Debug)]
pub(crate) enum FrameKind {
    Message = 0,
    Request = 1,
    Reply = 2,
    /// The peer dropped the request and will not reply. The frame is empty.
    NoReply = 3,
}

impl FrameKind {
    fn byte(self) -> u8 {
        self as u8
    }

    fn from_byte(byte: u8) -> Option<FrameKind> {
        match byte {
            0 => Some(FrameKind::Message),
            1 => Some(FrameKind::Request),
            2 => Some(FrameKind::Reply),
            3 => Some(FrameKind::NoReply),
            _ => None,
        }
    }
}

/// A frame with its kind and request id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Envelope {
    pub kind: FrameKind,
    pub id: u64,
    pub frame: Frame,
}

const TOTAL_LEN: usize = 4;
/// The size of `kind`, `id` and `head_len`, which `total` includes.
const FIXED_LEN: usize = 1 + 8 + 4;
const PREFIX_LEN: usize = TOTAL_LEN + FIXED_LEN;

/// The size of the chunks into which small frames are copied. QUIC searches its unacknowledged
/// chunks for every packet, so a few large chunks are faster than many small ones.
const CHUNK_LEN: usize = 64 * 1024;
/// Bulk payloads of at least this size are passed to QUIC without copying.
const ZERO_COPY_MIN_LEN: usize = 16 * 1024;
/// After a frame of this size, a decoder starts a new buffer. An idle stream would otherwise keep the
/// memory of its last frame.
const LARGE_FRAME_LEN: usize = 1 << 20;
/// The most that a decoder reserves for bytes that are only announced.
const RESERVED_LEN_MAX: usize = 16 << 20;
/// Room for the rest of the packet in which a frame ends.
const PACKET_LEN: usize = 8 << 10;

/// Coalesces frames into chunks for one write.
#[derive(Default)]
pub(crate) struct Encoder {
    chunks: Vec<Bytes>,
    current: BytesMut,
    len: usize,
}

impl Encoder {
    /// Appends a frame. The caller must have checked it against the size limit, which fits in a
    /// `u32`.
    pub(crate) fn push(&mut self, envelope: Envelope) {
        let Envelope { kind, id, frame } = envelope;
        self.len += frame.wire_len();
        let copied = PREFIX_LEN
            + frame.head.len()
            + if frame.bulk.len() < ZERO_COPY_MIN_LEN {
                frame.bulk.len()
            } else {
                0
            };
        if !self.current.is_empty() && self.current.len() + copied > CHUNK_LEN {
            self.finish_chunk();
        }
        if self.current.capacity() < copied {
            self.current.reserve(copied.max(CHUNK_LEN));
        }
        self.current
            .put_u32_le(wire_u32(FIXED_LEN + frame.head.len() + frame.bulk.len()));
        self.current.put_u8(kind.byte());
        self.current.put_u64_le(id);
        self.current.put_u32_le(wire_u32(frame.head.len()));
        self.current.put_slice(&frame.head);
        if frame.bulk.len() < ZERO_COPY_MIN_LEN {
            self.current.put_slice(&frame.bulk);
        } else {
            self.finish_chunk();
            self.chunks.push(frame.bulk);
        }
    }

    /// Returns the number of buffered bytes.
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Takes the buffered chunks, which must be written in order.
    pub(crate) fn take(&mut self) -> Vec<Bytes> {
        self.finish_chunk();
        self.len = 0;
        std::mem::take(&mut self.chunks)
    }

    fn finish_chunk(&mut self) {
        if !self.current.is_empty() {
            self.chunks.push(self.current.split().freeze());
        }
    }
}

fn wire_u32(len: usize) -> u32 {
    u32::try_from(len)
        .expect("the frame limit fits in a u32 and is checked before a frame is queued")
}

/// Splits the bytes of one stream into frames.
pub(crate) struct Decoder {
    buffer: BytesMut,
    total_max: usize,
}

/// A violation of the frame format.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("invalid frame length of {total} bytes; expected {FIXED_LEN} to {total_max}")]
    Length { total: usize, total_max: usize },
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("frame of {total} bytes is too short for a head of {head_len} bytes")]
    HeadLength { total: usize, head_len: usize },
}

impl Decoder {
    /// Creates a decoder that rejects frames larger than `frame_bytes_max` on the wire.
    pub(crate) fn new(frame_bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            total_max: frame_bytes_max.saturating_sub(TOTAL_LEN),
        }
    }

    /// Appends received bytes. If [`Self::next`] has taken all complete frames, the buffer grows to the
    /// size of the current frame in one step.
    pub(crate) fn push(&mut self, received: &[u8]) {
        let spare = self.buffer.capacity() - self.buffer.len();
        let missing = match self.peek() {
            Ok(Some((total, ..))) => (TOTAL_LEN + total).saturating_sub(self.buffer.len()),
            Ok(None) | Err(_) => 0,
        };
        let needed = missing.min(RESERVED_LEN_MAX).max(received.len());
        if spare < needed {
            self.buffer.reserve(CHUNK_LEN.max(needed + PACKET_LEN));
        }
        self.buffer.extend_from_slice(received);
    }

    /// Returns the next frame if it is complete. After an error, the stream is unusable.
    pub(crate) fn next(&mut self) -> Result<Option<Envelope>, FrameError> {
        let Some((total, kind, head_len)) = self.peek()? else {
            return Ok(None);
        };
        if self.buffer.len() < TOTAL_LEN + total {
            return Ok(None);
        }
        let mut bytes = self.buffer.split_to(TOTAL_LEN + total).freeze();
        if total >= LARGE_FRAME_LEN {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        let id = u64::from_le_bytes(array(&bytes[5..13]));
        let mut rest = bytes.split_off(PREFIX_LEN);
        let head = rest.split_to(head_len);
        Ok(Some(Envelope {
            kind,
            id,
            frame: Frame { head, bulk: rest },
        }))
    }

    /// Parses `total`, `kind` and `head_len`, validating each as soon as its bytes are available.
    fn peek(&self) -> Result<Option<(usize, FrameKind, usize)>, FrameError> {
        let Some(prefix) = self.buffer.get(..TOTAL_LEN) else {
            return Ok(None);
        };
        let total = u32::from_le_bytes(array(prefix)) as usize;
        if total < FIXED_LEN || total > self.total_max {
            return Err(FrameError::Length {
                total,
                total_max: self.total_max,
            });
        }
        let Some(prefix) = self.buffer.get(..PREFIX_LEN) else {
            return Ok(None);
        };
        let kind = FrameKind::from_byte(prefix[4]).ok_or(FrameError::Kind(prefix[4]))?;
        let head_len = u32::from_le_bytes(array(&prefix[13..17])) as usize;
        if head_len > total - FIXED_LEN {
            return Err(FrameError::HeadLength { total, head_len });
        }
        Ok(Some((total, kind, head_len)))
    }
}

/// Copies the first `N` bytes of `bytes`, which must be long enough.
fn array<const N: usize>(bytes: &[u8]) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[..N]);
    array
}

#[cfg(test)]
mod tests {
    use super::*;

    fn envelope(kind: FrameKind, id: u64, head: usize, bulk: usize) -> Envelope {
        let fill = |len: usize, salt: usize| -> Bytes {
            (0..len)
                .map(|i| (i * 7 + salt) as u8)
                .collect::<Vec<u8>>()
                .into()
        };
        Envelope {
            kind,
            id,
            frame: Frame::new(fill(head, 1), fill(bulk, 2)),
        }
    }

    fn decode_all(decoder: &mut Decoder) -> Vec<Envelope> {
        std::iter::from_fn(|| decoder.next().unwrap()).collect()
    }

    #[test]
    fn messages_take_turns_with_replication_below_queries() {
        let priority = TrafficClass::priority;
        for class in [TrafficClass::Publish, TrafficClass::Delivery] {
            assert_eq!(priority(class), priority(TrafficClass::Shard));
            assert!(priority(class) < priority(TrafficClass::Control));
        }
    }

    #[test]
    fn frames_round_trip_at_any_chunk_size() {
        let sent = vec![
            envelope(FrameKind::Message, 0, 0, 0),
            envelope(FrameKind::Request, 1, 5, 0),
            envelope(FrameKind::Reply, u64::MAX, 0, ZERO_COPY_MIN_LEN),
            envelope(FrameKind::NoReply, 9, 0, 0),
            envelope(FrameKind::Message, 0, 300, ZERO_COPY_MIN_LEN - 1),
            envelope(FrameKind::Message, 0, 100_000, 200_000),
        ];
        let mut encoder = Encoder::default();
        for e in &sent {
            encoder.push(e.clone());
        }
        let announced = encoder.len();
        let wire: Vec<u8> = encoder.take().concat();
        assert_eq!(wire.len(), announced);
        for step in [1, 3, 1_400, 70_000, wire.len()] {
            let mut decoder = Decoder::new(1 << 20);
            let mut got = Vec::new();
            for chunk in wire.chunks(step) {
                decoder.push(chunk);
                got.extend(decode_all(&mut decoder));
            }
            assert!(got == sent, "cut into {step} bytes");
        }
    }

    #[test]
    fn encoder_coalesces_small_frames_and_shares_large_bulk() {
        let mut encoder = Encoder::default();
        let bulk = Bytes::from(vec![7u8; ZERO_COPY_MIN_LEN]);
        for _ in 0..50 {
            encoder.push(envelope(FrameKind::Message, 0, 10, 1_000));
        }
        encoder.push(Envelope {
            kind: FrameKind::Message,
            id: 0,
            frame: Frame::new("head", bulk.clone()),
        });
        let chunks = encoder.take();
        assert_eq!(chunks.len(), 2);
        assert_eq!(chunks[1].as_ptr(), bulk.as_ptr());
        assert_eq!(encoder.len(), 0);
    }

    #[test]
    fn decoder_grows_once_for_large_frame() {
        let mut encoder = Encoder::default();
        encoder.push(envelope(FrameKind::Message, 0, 0, LARGE_FRAME_LEN));
        let (mut decoder, mut sizes) = (Decoder::new(usize::MAX), Vec::new());
        for packet in encoder.take().concat().chunks(1_400) {
            decoder.push(packet);
            sizes.push(decoder.buffer.capacity());
        }
        sizes.dedup();
        assert_eq!(
            sizes,
            [CHUNK_LEN, PREFIX_LEN + LARGE_FRAME_LEN + PACKET_LEN]
        );
    }

    #[test]
    fn decoder_does_not_keep_large_frame_alive() {
        let mut encoder = Encoder::default();
        encoder.push(envelope(FrameKind::Message, 0, 0, LARGE_FRAME_LEN));
        encoder.push(envelope(FrameKind::Message, 0, 3, 0));
        let mut decoder = Decoder::new(2 * LARGE_FRAME_LEN);
        decoder.push(&encoder.take().concat());
        let Frame { head, bulk } = decoder.next().unwrap().unwrap().frame;
        drop(head);
        assert!(bulk.is_unique());
        assert_eq!(decoder.next().unwrap().unwrap().frame.head.len(), 3);
    }

    #[test]
    fn invalid_length_is_rejected_before_allocation() {
        let frame = |total: u32, kind: u8, head_len: u32| {
            let mut b = total.to_le_bytes().to_vec();
            b.push(kind);
            b.extend_from_slice(&1u64.to_le_bytes());
            b.extend_from_slice(&head_len.to_le_bytes());
            b
        };
        for (bytes, expected) in [
            (u32::MAX.to_le_bytes().to_vec(), "4294967295 bytes"),
            (12u32.to_le_bytes().to_vec(), "12 bytes"),
            (1_021u32.to_le_bytes().to_vec(), "1021 bytes"),
            (frame(13, 4, 0), "kind 4"),
            (frame(20, 0, 8), "head of 8"),
            (frame(20, 0, u32::MAX), "head of 4294967295"),
        ] {
            let mut decoder = Decoder::new(1_024);
            decoder.push(&bytes);
            let error = decoder.next().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
        let mut decoder = Decoder::new(768 << 20);
        decoder.push(&frame(700 << 20, 0, 0));
        assert_eq!(decoder.next(), Ok(None));
        assert!(
            decoder.buffer.capacity() < 1 << 20,
            "announcing a large frame must not allocate"
        );
        decoder.push(&[0]);
        assert!(decoder.buffer.capacity() < 2 * RESERVED_LEN_MAX);
    }
}
