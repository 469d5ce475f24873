//! Extracts the payload from a client's frames, in place and in pieces of any size.

use super::{BINARY, CLOSE, CONTINUATION, FINAL, NORMAL_CLOSURE, PING, PONG, TEXT};

/// The bits of a frame's first byte that only extensions may set.
const RESERVED_BITS: u8 = 0x70;
const MASKED: u8 = 0x80;
const HEADER_BYTES_MAX: usize = 14;
const CONTROL_BYTES_MAX: u64 = 125;

/// A client's violation of the protocol, which ends its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Violation {
    #[error("invalid WebSocket frame: {0}")]
    Frame(&'static str),
    #[error("MQTT needs binary WebSocket messages, but the client sent text")]
    Text,
    #[error("WebSocket text is not valid UTF-8")]
    Utf8,
}

/// Why no more payload follows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The client has sent a close frame with this status.
    Closed(u16),
    Violated(Violation),
}

impl End {
    /// Returns the status for the server's close frame.
    pub(super) fn status(self) -> u16 {
        match self {
            Self::Closed(status) => status,
            Self::Violated(Violation::Frame(_)) => 1002,
            Self::Violated(Violation::Text) => 1003,
            Self::Violated(Violation::Utf8) => 1007,
        }
    }
}

/// The position in a client's frames.
#[derive(Default)]
pub(super) struct Decoder {
    accepts_text: bool,
    header: [u8; HEADER_BYTES_MAX],
    header_len: usize,
    /// The frame whose payload is next.
    frame: Option<Frame>,
    /// The opcode of the message whose final frame has not ended.
    message: Option<u8>,
    /// The start of a character that the next piece of text continues.
    partial_character: Vec<u8>,
    /// The payload of the current control frame.
    control: Vec<u8>,
    /// The payload of the latest unanswered ping. Earlier ones need no response.
    ping: Option<Vec<u8>>,
    end: Option<End>,
}

#[derive(Clone, Copy)]
struct Frame {
    opcode: u8,
    is_final: bool,
    /// The mask, rotated so that it starts at the next byte.
    mask: [u8; 4],
    remaining: u64,
}

impl Decoder {
    pub(super) fn new(accepts_text: bool) -> Self {
        Self {
            accepts_text,
            ..Self::default()
        }
    }

    pub(super) fn end(&self) -> Option<End> {
        self.end
    }

    pub(super) fn has_ping(&self) -> bool {
        self.ping.is_some()
    }

    pub(super) fn take_ping(&mut self) -> Option<Vec<u8>> {
        self.ping.take()
    }

    /// Consumes all of `input`, moves its payload to the front, and returns the payload's length.
    pub(super) fn decode(&mut self, input: &mut [u8]) -> usize {
        let (mut read, mut kept) = (0, 0);
        while self.end.is_none() {
            let step = match self.frame {
                Some(frame) if frame.remaining == 0 => self.finish_frame(frame),
                _ if read == input.len() => break,
                Some(frame) => {
                    let length = frame.remaining.min((input.len() - read) as u64) as usize;
                    let piece = read..read + length;
                    read += length;
                    let step = self.read_payload(frame, &mut input[piece.clone()]);
                    if step.is_ok() && frame.opcode < CLOSE {
                        input.copy_within(piece, kept);
                        kept += length;
                    }
                    step
                }
                None => {
                    read += 1;
                    self.read_header_byte(input[read - 1])
                }
            };
            if let Err(violation) = step {
                self.end = Some(End::Violated(violation));
            }
        }
        kept
    }

    fn read_header_byte(&mut self, byte: u8) -> Result<(), Violation> {
        self.header[self.header_len] = byte;
        self.header_len += 1;
        let [first, second, ref rest @ ..] = self.header[..self.header_len] else {
            return Ok(());
        };
        if second & MASKED == 0 {
            return Err(Violation::Frame("the payload is not masked"));
        }
        let Some((extended, mask)) = rest.split_last_chunk::<4>() else {
            return Ok(());
        };
        let remaining = match (second & !MASKED, extended.len()) {
            (126, 2) | (127, 8) => extended
                .iter()
                .fold(0, |length, byte| (length << 8) | u64::from(*byte)),
            (126 | 127, _) => return Ok(()),
            (length, _) => length.into(),
        };
        let frame = Frame {
            opcode: first & 0x0f,
            is_final: first & FINAL != 0,
            mask: *mask,
            remaining,
        };
        if first & RESERVED_BITS != 0 || remaining > i64::MAX as u64 {
            return Err(Violation::Frame("a reserved bit is set"));
        }
        self.header_len = 0;
        self.start_frame(frame)
    }

    fn start_frame(&mut self, frame: Frame) -> Result<(), Violation> {
        match (frame.opcode, self.message) {
            (TEXT, None) if !self.accepts_text => return Err(Violation::Text),
            (TEXT | BINARY, None) => self.message = Some(frame.opcode),
            (CONTINUATION, Some(_)) => {}
            (CLOSE | PING | PONG, _) if frame.is_final && frame.remaining <= CONTROL_BYTES_MAX => {}
            (CLOSE | PING | PONG, _) => {
                return Err(Violation::Frame(
                    "a control frame is fragmented or too long",
                ));
            }
            _ => return Err(Violation::Frame("unexpected opcode")),
        }
        self.frame = Some(frame);
        Ok(())
    }

    fn read_payload(&mut self, mut frame: Frame, piece: &mut [u8]) -> Result<(), Violation> {
        unmask(piece, frame.mask);
        frame.mask.rotate_left(piece.len() % 4);
        frame.remaining -= piece.len() as u64;
        self.frame = Some(frame);
        if frame.opcode >= CLOSE {
            self.control.extend_from_slice(piece);
        } else if self.message == Some(TEXT) {
            self.check_text(piece)?;
        }
        Ok(())
    }

    fn check_text(&mut self, mut text: &[u8]) -> Result<(), Violation> {
        let partial = &mut self.partial_character;
        while let (false, [next, rest @ ..]) = (partial.is_empty(), text) {
            partial.push(*next);
            text = rest;
            if incomplete_character(partial)?.is_empty() {
                partial.clear();
            }
        }
        partial.extend_from_slice(incomplete_character(text)?);
        Ok(())
    }

    fn finish_frame(&mut self, frame: Frame) -> Result<(), Violation> {
        self.frame = None;
        let control = std::mem::take(&mut self.control);
        match frame.opcode {
            CLOSE => self.end = Some(End::Closed(close_status(&control)?)),
            PING => self.ping = Some(control),
            PONG => {}
            _ if !frame.is_final => {}
            _ if self.partial_character.is_empty() => self.message = None,
            _ => return Err(Violation::Utf8),
        }
        Ok(())
    }
}

fn unmask(bytes: &mut [u8], mask: [u8; 4]) {
    let (words, rest) = bytes.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
    }
    for (byte, mask) in rest.iter_mut().zip(mask) {
        *byte ^= mask;
    }
}

/// Validates UTF-8, and returns the bytes at its end that only begin a character.
fn incomplete_character(text: &[u8]) -> Result<&[u8], Violation> {
    match str::from_utf8(text) {
        Ok(_) => Ok(&[]),
        Err(error) if error.error_len().is_none() => Ok(&text[error.valid_up_to()..]),
        Err(_) => Err(Violation::Utf8),
    }
}

fn close_status(payload: &[u8]) -> Result<u16, Violation> {
    let invalid = Violation::Frame("invalid close status");
    let Some((status, reason)) = payload.split_first_chunk() else {
        return payload.is_empty().then_some(NORMAL_CLOSURE).ok_or(invalid);
    };
    str::from_utf8(reason).map_err(|_| Violation::Utf8)?;
    match u16::from_be_bytes(*status) {
        status @ (1000..=1003 | 1007..=1014 | 3000..=4999) => Ok(status),
        _ => Err(invalid),
    }
}
