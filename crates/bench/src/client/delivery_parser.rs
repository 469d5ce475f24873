//! Incremental, zero-copy parser for deliveries, used by the consumers. A socket read may end at
//! any byte.
//!
//! A consumer tag is the queue's index in decimal, so no map lookup is needed to find the queue.
//! Methods other than `basic.deliver` are decoded by the protocol crate; a close or a cancel is an
//! error.

use anyhow::{Context as _, Result, bail, ensure};
use warren_amqp091::{FrameKind, Method, parse_content_header, parse_frame};

use crate::client::connection::ensure_not_closed;
use crate::verify::stamp::STAMP_LEN;

/// A parsed delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParsedDelivery {
    /// The queue's index.
    pub queue: u32,
    /// The delivery tag.
    pub tag: u64,
    /// The `redelivered` flag.
    pub redelivered: bool,
    /// Size of the body in bytes.
    pub size: u64,
    /// The first bytes of the body, zero-padded if it is shorter.
    pub head: [u8; STAMP_LEN],
}

/// The kind of frame that must come next.
#[derive(Clone, Copy, Debug)]
enum ExpectedFrame {
    Method,
    Header,
    Body { received: u64 },
}

/// Parser state that is kept between reads.
#[derive(Debug)]
pub struct DeliveryParser {
    expecting: ExpectedFrame,
    current: ParsedDelivery,
    frame_max: u32,
}

/// Encoded class id and method id of `basic.deliver`.
const DELIVER: [u8; 4] = [0, 60, 0, 60];

impl DeliveryParser {
    /// Creates a parser for a connection with the given maximum frame size.
    pub const fn new(frame_max: u32) -> Self {
        let current = ParsedDelivery {
            queue: 0,
            tag: 0,
            redelivered: false,
            size: 0,
            head: [0; STAMP_LEN],
        };
        Self {
            expecting: ExpectedFrame::Method,
            current,
            frame_max,
        }
    }

    /// Parses all complete frames at the start of `bytes`, calls `each` for every complete
    /// delivery, and returns the number of bytes consumed.
    ///
    /// # Errors
    /// Fails on malformed input, or if the broker sends a close or a cancel.
    #[inline]
    pub fn parse(&mut self, bytes: &[u8], mut each: impl FnMut(&ParsedDelivery)) -> Result<usize> {
        let mut used = 0;
        while let Some(frame) = parse_frame(&bytes[used..], self.frame_max)? {
            used += frame.wire_len();
            let complete = match (frame.kind, self.expecting) {
                (FrameKind::Method, ExpectedFrame::Method) => self.parse_method(frame.payload)?,
                (FrameKind::Header, ExpectedFrame::Header) => self.parse_header(frame.payload)?,
                (FrameKind::Body, ExpectedFrame::Body { received }) => {
                    self.parse_body(frame.payload, received)?
                }
                (FrameKind::Heartbeat, _) => false,
                // `connection.close` may interrupt a message's content frames.
                (FrameKind::Method, ExpectedFrame::Header | ExpectedFrame::Body { .. }) => {
                    ensure_not_closed(&Method::decode(frame.payload)?)?;
                    bail!("unexpected method frame inside message content");
                }
                (kind @ (FrameKind::Header | FrameKind::Body), expecting) => {
                    bail!("unexpected {kind:?} frame; expected {expecting:?}")
                }
            };
            if complete {
                self.expecting = ExpectedFrame::Method;
                each(&self.current);
            }
        }
        Ok(used)
    }

    #[inline]
    fn parse_method(&mut self, payload: &[u8]) -> Result<bool> {
        let Some(rest) = payload.strip_prefix(&DELIVER) else {
            ensure_not_closed(&Method::decode(payload)?)?;
            return Ok(false);
        };
        let (queue, tag, redelivered) = parse_deliver_arguments(rest)
            .context("invalid basic.deliver: truncated, or unknown consumer tag")?;
        self.current = ParsedDelivery {
            queue,
            tag,
            redelivered,
            size: 0,
            head: [0; STAMP_LEN],
        };
        self.expecting = ExpectedFrame::Header;
        Ok(false)
    }

    #[inline]
    fn parse_header(&mut self, payload: &[u8]) -> Result<bool> {
        self.current.size = parse_content_header(payload)?.body_size;
        self.expecting = ExpectedFrame::Body { received: 0 };
        Ok(self.current.size == 0)
    }

    #[inline]
    fn parse_body(&mut self, payload: &[u8], received: u64) -> Result<bool> {
        // The stamp is almost always in the first body frame, but a broker may split a body
        // anywhere.
        match (received, payload.first_chunk()) {
            (0, Some(head)) => self.current.head = *head,
            (0..STAMP_END, _) => {
                for (to, from) in self
                    .current
                    .head
                    .iter_mut()
                    .skip(usize::try_from(received)?)
                    .zip(payload)
                {
                    *to = *from;
                }
            }
            (STAMP_END.., _) => {}
        }
        let received = received + payload.len() as u64;
        self.expecting = ExpectedFrame::Body { received };
        ensure!(
            received <= self.current.size,
            "received {received} body bytes, but the content header announced {}",
            self.current.size
        );
        Ok(received == self.current.size)
    }
}

const STAMP_END: u64 = STAMP_LEN as u64;

/// Parses the queue index, delivery tag and redelivered flag from the arguments of `basic.deliver`.
#[inline]
fn parse_deliver_arguments(arguments: &[u8]) -> Option<(u32, u64, bool)> {
    let (&length, rest) = arguments.split_first()?;
    let (consumer, rest) = rest.split_at_checked(length as usize)?;
    let mut queue = 0u32;
    for digit in consumer {
        let digit = digit.wrapping_sub(b'0');
        if digit > 9 {
            return None;
        }
        queue = queue.checked_mul(10)?.checked_add(u32::from(digit))?;
    }
    let (tag, rest) = rest.split_first_chunk()?;
    Some((queue, u64::from_be_bytes(*tag), rest.first()? & 1 == 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::{BasicAck, ConnectionClose, ShortStr, write_deliver, write_heartbeat};

    fn stream(frame_max: u32) -> (Vec<u8>, Vec<ParsedDelivery>) {
        let mut bytes = Vec::new();
        let mut expected = Vec::new();
        for (index, size) in [16usize, 0, 5, 40, 9000, 16].into_iter().enumerate() {
            let queue = u32::try_from(index * 37).unwrap();
            let body: Vec<u8> = (0..size)
                .map(|byte| u8::try_from(byte % 251).unwrap())
                .collect();
            let tag = index as u64 + 1;
            let consumer = queue.to_string();
            write_deliver(
                &mut bytes,
                1,
                frame_max,
                consumer.as_bytes(),
                tag,
                index == 2,
                b"x",
                b"key",
                &[0x10, 0, 2],
                &body,
            );
            write_heartbeat(&mut bytes);
            Method::BasicAck(BasicAck {
                delivery_tag: 1,
                multiple: false,
            })
            .write(1, &mut bytes);
            let mut head = [0; STAMP_LEN];
            let head_len = size.min(STAMP_LEN);
            head[..head_len].copy_from_slice(&body[..head_len]);
            expected.push(ParsedDelivery {
                queue,
                tag,
                redelivered: index == 2,
                size: size as u64,
                head,
            });
        }
        (bytes, expected)
    }

    #[test]
    fn deliveries_parse_at_any_read_boundary() {
        for frame_max in [4096, 15, 131_072] {
            let (bytes, expected) = stream(frame_max);
            for step in [1, 7, 100, bytes.len()] {
                let mut parser = DeliveryParser::new(131_072);
                let (mut seen, mut used) = (Vec::new(), 0);
                for end in (step..bytes.len() + step).step_by(step) {
                    used += parser
                        .parse(&bytes[used..end.min(bytes.len())], |delivery| {
                            seen.push(*delivery)
                        })
                        .unwrap();
                }
                assert_eq!(seen, expected, "frames of {frame_max}, reads of {step}");
                assert_eq!(used, bytes.len());
            }
        }
    }

    #[test]
    fn connection_close_is_reported() {
        let mut bytes = Vec::new();
        let reply_text = ShortStr::from_static("CONNECTION_FORCED - bye");
        let close = ConnectionClose {
            reply_code: 320,
            reply_text,
            class_id: 0,
            method_id: 0,
        };
        Method::ConnectionClose(close).write(0, &mut bytes);
        let error = DeliveryParser::new(4096)
            .parse(&bytes, |_| {})
            .unwrap_err()
            .to_string();
        assert!(error.contains("320 CONNECTION_FORCED - bye"), "{error}");
    }

    #[test]
    fn unexpected_body_frame_is_rejected() {
        let mut bytes = Vec::new();
        warren_amqp091::write_frame(&mut bytes, FrameKind::Body, 1, b"x");
        assert!(DeliveryParser::new(4096).parse(&bytes, |_| {}).is_err());
    }
}
