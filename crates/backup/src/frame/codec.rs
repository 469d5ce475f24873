//! The encoding of one frame. `fields` describes the values.
//!
//! ```text
//! frame        length (4) CRC-32 of the body (4) CRC-32 of these 8 bytes (4) body
//!
//! begin        1 format version (4) header
//! definitions  2 the rest is JSON text
//! queue        3 queue info
//! section      4 number (4)
//! message      5 arrival time (8) list of placements; the rest is the record
//! keys         6 queue (8) list of detached keys
//! tracking     7 queue (8) stream names
//! heartbeat    8
//! end          9 messages (8)
//! failed      10 retryable (1) text
//! missing     11 queue (8) vhost name kind (1) optional time (8)
//! change      12 kind (1) fields
//! ```
//!
//! The length has its own checksum, so that a damaged one cannot make a reader buffer a file.

use super::fields::Field;
use super::{Frame, FrameError, MessageFrame, StreamNames};
use crate::BASE_VERSION;
use bytes::Bytes;
use warren_model::message::{Message, extension};

pub(super) const HEADER_BYTES: usize = 12;

const BEGIN: u8 = 1;
const DEFINITIONS: u8 = 2;
const QUEUE: u8 = 3;
const SECTION: u8 = 4;
const MESSAGE: u8 = 5;
const KEYS: u8 = 6;
const TRACKING: u8 = 7;
const HEARTBEAT: u8 = 8;
const END: u8 = 9;
const FAILED: u8 = 10;
const MISSING: u8 = 11;
const CHANGE: u8 = 12;

/// The maximum length of a stored offset's name and of a publisher's reference.
const STREAM_NAME_BYTES_MAX: usize = 255;

impl Frame {
    /// Appends the frame to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; HEADER_BYTES]);
        self.encode_body(out);
        let (header, body) = out[start..].split_at_mut(HEADER_BYTES);
        header[..4].copy_from_slice(&(body.len() as u32).to_le_bytes());
        header[4..8].copy_from_slice(&crc32fast::hash(body).to_le_bytes());
        let checksum = crc32fast::hash(&header[..8]);
        header[8..].copy_from_slice(&checksum.to_le_bytes());
    }

    fn encode_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Begin(header) => {
                (BEGIN, BASE_VERSION).put(out);
                header.put(out);
            }
            Self::Definitions(text) => {
                out.push(DEFINITIONS);
                out.extend_from_slice(text);
            }
            Self::Queue(queue) => {
                out.push(QUEUE);
                queue.put(out);
            }
            Self::Section(number) => (SECTION, *number).put(out),
            Self::Message(message) => {
                (MESSAGE, message.arrived_ms).put(out);
                message.placements.put(out);
                out.extend_from_slice(&message.record);
            }
            Self::Keys(queue, keys) => {
                (KEYS, *queue).put(out);
                keys.put(out);
            }
            Self::Tracking(queue, names) => {
                (TRACKING, *queue).put(out);
                names.put(out);
            }
            Self::Missing(number, queue) => {
                (MISSING, *number).put(out);
                queue.put(out);
            }
            Self::Change(change) => {
                out.push(CHANGE);
                change.put(out);
            }
            Self::Heartbeat => out.push(HEARTBEAT),
            Self::End { messages } => (END, *messages).put(out),
            Self::Failed {
                is_retryable,
                reason,
            } => {
                (FAILED, *is_retryable).put(out);
                reason.put(out);
            }
        }
    }

    /// Decodes a body whose checksum is correct.
    pub(super) fn decode_body(body: &Bytes) -> Result<Self, FrameError> {
        let input = &mut &body[..];
        let kind = u8::take(input).ok_or(FrameError::Malformed)?;
        if kind == BEGIN {
            let version = u32::take(input).ok_or(FrameError::Malformed)?;
            if version != BASE_VERSION {
                return Err(FrameError::Version(version));
            }
        }
        let frame = Self::take_fields(kind, input, body);
        frame
            .filter(|_| input.is_empty())
            .ok_or(FrameError::Malformed)
    }

    /// Reads the fields of a frame from `input`, which is the end of `body`.
    fn take_fields(kind: u8, input: &mut &[u8], body: &Bytes) -> Option<Self> {
        Some(match kind {
            BEGIN => Self::Begin(Field::take(input)?),
            DEFINITIONS => Self::Definitions(body.slice_ref(std::mem::take(input))),
            QUEUE => Self::Queue(Field::take(input)?),
            SECTION => Self::Section(Field::take(input)?),
            MESSAGE => Self::Message(MessageFrame {
                arrived_ms: Field::take(input)?,
                placements: Vec::take(input).filter(|placements| !placements.is_empty())?,
                record: is_one_record(input).then(|| body.slice_ref(std::mem::take(input)))?,
            }),
            KEYS => Self::Keys(Field::take(input)?, Field::take(input)?),
            TRACKING => Self::Tracking(
                Field::take(input)?,
                Field::take(input).filter(has_valid_names)?,
            ),
            MISSING => Self::Missing(Field::take(input)?, Field::take(input)?),
            CHANGE => Self::Change(Field::take(input)?),
            HEARTBEAT => Self::Heartbeat,
            END => Self::End {
                messages: Field::take(input)?,
            },
            FAILED => Self::Failed {
                is_retryable: Field::take(input)?,
                reason: Field::take(input)?,
            },
            _ => return None,
        })
    }
}

fn is_one_record(bytes: &[u8]) -> bool {
    Message::read(bytes, 0)
        .is_ok_and(|message| message.record_len() + extension(bytes).len() == bytes.len())
}

fn has_valid_names(names: &StreamNames) -> bool {
    let offsets = names.offsets.iter().map(|(name, _)| name);
    let publishers = names
        .publishers
        .iter()
        .map(|publisher| &publisher.reference);
    offsets
        .chain(publishers)
        .all(|name| name.len() <= STREAM_NAME_BYTES_MAX)
}
