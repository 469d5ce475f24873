//! Splits bytes into frames, and verifies their checksums.
//!
//! Invariant: no input causes a panic, and memory is allocated only for bytes that have arrived.

use super::Frame;
use super::codec::HEADER_BYTES;
use super::fields::Field;
use crate::FORMAT_VERSION;
use bytes::{Buf as _, Bytes, BytesMut};

/// The maximum size of a frame: a message of 512 MiB with its properties and placements.
pub const FRAME_BYTES_MAX: usize = 576 << 20;

/// Why bytes are not a sequence of frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The bytes end within a frame.
    #[error("the last frame is truncated")]
    Truncated,
    /// The bytes were changed.
    #[error("a frame has the wrong checksum")]
    Checksum,
    /// A frame exceeds [`FRAME_BYTES_MAX`].
    #[error("a frame exceeds the limit of {FRAME_BYTES_MAX} bytes")]
    TooLarge,
    /// A frame is of an unknown kind, or has an invalid field.
    #[error("a frame is malformed")]
    Malformed,
    /// The sender uses another version of the format.
    #[error("the backup has format {0}, but this release supports format {FORMAT_VERSION}")]
    Version(u32),
}

/// Decodes frames from bytes that arrive in pieces. It must not be used after an error.
#[derive(Clone, Debug, Default)]
pub struct FrameDecoder {
    buffer: BytesMut,
}

impl FrameDecoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next frame, or `None` if it needs more bytes.
    pub fn next_frame(&mut self) -> Result<Option<Frame>, FrameError> {
        let Some(length) = verified_body_length(&self.buffer)? else {
            return Ok(None);
        };
        self.buffer.advance(HEADER_BYTES);
        Frame::decode_body(&self.buffer.split_to(length).freeze()).map(Some)
    }

    /// Checks that no bytes are left at the end of the input.
    pub fn finish(&self) -> Result<(), FrameError> {
        self.buffer
            .is_empty()
            .then_some(())
            .ok_or(FrameError::Truncated)
    }
}

impl Frame {
    /// Decodes a sequence of whole frames, without copying their records.
    pub fn decode_all(mut bytes: Bytes) -> Result<Vec<Self>, FrameError> {
        let mut frames = Vec::new();
        while !bytes.is_empty() {
            let length = verified_body_length(&bytes)?.ok_or(FrameError::Truncated)?;
            bytes.advance(HEADER_BYTES);
            frames.push(Self::decode_body(&bytes.split_to(length))?);
        }
        Ok(frames)
    }
}

/// Returns the length of the first frame's body, or `None` if that frame is incomplete.
fn verified_body_length(bytes: &[u8]) -> Result<Option<usize>, FrameError> {
    let mut rest = bytes;
    let Some(((length, body_crc), header_crc)) = <((u32, u32), u32)>::take(&mut rest) else {
        return Ok(None);
    };
    if crc32fast::hash(&bytes[..8]) != header_crc {
        return Err(FrameError::Checksum);
    }
    if length as usize > FRAME_BYTES_MAX - HEADER_BYTES {
        return Err(FrameError::TooLarge);
    }
    match rest.get(..length as usize) {
        Some(body) if crc32fast::hash(body) != body_crc => Err(FrameError::Checksum),
        body => Ok(body.map(<[u8]>::len)),
    }
}
