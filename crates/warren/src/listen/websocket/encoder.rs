//! Wraps the server's output in frames.

use super::endpoint::Protocol;
use super::{BINARY, CONTINUATION, FINAL, TEXT};

/// The most payload that one call accepts. Larger STOMP frames become fragmented messages, so that a
/// pong or a close can follow any call.
pub(super) const PAYLOAD_BYTES_MAX: usize = u16::MAX as usize;

/// The position in the server's output.
pub(super) struct Encoder {
    protocol: Protocol,
    sends_text: bool,
    /// The bytes of the current message that no frame has carried yet.
    message_remaining: usize,
}

impl Encoder {
    pub(super) fn new(protocol: Protocol, sends_text: bool) -> Self {
        Self {
            protocol,
            sends_text,
            message_remaining: 0,
        }
    }

    /// Appends frames for the start of `bytes` to `out`, and returns how many bytes they carry. For
    /// STOMP, `bytes` must end where a frame ends, as a session's output does.
    pub(super) fn encode(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> usize {
        let limit = bytes.len().min(PAYLOAD_BYTES_MAX);
        let mut taken = 0;
        while taken < limit {
            let rest = &bytes[taken..];
            let opcode = match self.message_remaining {
                0 => self.start_message(rest),
                _ => CONTINUATION,
            };
            let length = self.message_remaining.min(limit - taken);
            self.message_remaining -= length;
            let end = if self.message_remaining == 0 {
                FINAL
            } else {
                0
            };
            write_frame(out, end | opcode, &rest[..length]);
            taken += length;
        }
        taken
    }

    /// Delimits the message at the start of `bytes`, and returns its opcode.
    fn start_message(&mut self, bytes: &[u8]) -> u8 {
        self.message_remaining = match self.protocol {
            Protocol::Mqtt => bytes.len().min(PAYLOAD_BYTES_MAX),
            Protocol::Stomp => warren_stomp_session::output_frame_len(bytes)
                .map_or(bytes.len(), |length| length.clamp(1, bytes.len())),
        };
        // Browsers close the connection if a text message is not UTF-8.
        match self.sends_text && str::from_utf8(&bytes[..self.message_remaining]).is_ok() {
            true => TEXT,
            false => BINARY,
        }
    }
}

/// Appends a frame with at most [`PAYLOAD_BYTES_MAX`] bytes of payload.
pub(super) fn write_frame(out: &mut Vec<u8>, first_byte: u8, payload: &[u8]) {
    let [high, low] = (payload.len() as u16).to_be_bytes();
    out.reserve(4 + payload.len());
    match payload.len() {
        ..126 => out.extend([first_byte, low]),
        _ => out.extend([first_byte, 126, high, low]),
    }
    out.extend_from_slice(payload);
}
