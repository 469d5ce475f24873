//! Turns the bytes that a broker sends into events. A message in one body frame is not copied.

use crate::definition::uri::FRAME_MAX;
use bytes::{Bytes, BytesMut};
use warren_protocol::{
    BasicAck, BasicNack, ChannelClose, ConnectionClose, FRAME_OVERHEAD, FrameKind, Method,
    parse_content_header, parse_frame,
};

/// A message with its exchange and routing key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Message {
    pub(crate) exchange: Bytes,
    pub(crate) key: Bytes,
    /// The encoded property list.
    pub(crate) properties: Bytes,
    pub(crate) body: Bytes,
}

#[derive(Debug, Default)]
pub(crate) struct Delivery {
    pub(crate) tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) message: Message,
}

#[derive(Debug)]
pub(crate) enum Event {
    Delivery(Delivery),
    /// A delivery whose body is above the limit, and has been skipped.
    Oversized {
        tag: u64,
        size: u64,
        limit: u64,
    },
    /// `basic.return`.
    Returned,
    /// `basic.ack` or `basic.nack`.
    Confirm {
        tag: u64,
        multiple: bool,
        accepted: bool,
    },
    /// `basic.cancel`.
    Cancelled,
    /// `connection.blocked` or `connection.unblocked`.
    Blocked(bool),
    /// `channel.close`, or `connection.close` on channel 0.
    Closed {
        channel: u16,
        code: u16,
        text: String,
    },
    /// The payload of any other method.
    Reply(Bytes),
}

/// A message whose content frames are arriving.
struct Partial {
    /// `None` for a returned message.
    delivery: Option<Delivery>,
    /// The body bytes that are still missing, or `None` before the content header.
    missing: Option<u64>,
    /// The size of a body that is being skipped.
    oversize: Option<u64>,
    body: Vec<u8>,
}

pub(super) struct Decoder {
    pub(super) input: BytesMut,
    pub(super) message_max: u64,
    partial: Option<Partial>,
}

impl Decoder {
    pub(super) fn new(message_max: u64) -> Self {
        Self {
            input: BytesMut::new(),
            message_max,
            partial: None,
        }
    }

    /// Returns the next complete event. After an error, the connection is unusable.
    pub(super) fn next_event(&mut self) -> Result<Option<Event>, String> {
        let invalid =
            |error| format!("the broker does not speak AMQP 0-9-1, or requires TLS: {error}");
        while let Some(frame) = parse_frame(&self.input, FRAME_MAX).map_err(invalid)? {
            let (kind, channel, length) = (frame.kind, frame.channel, frame.wire_len());
            let frame = self.input.split_to(length).freeze();
            // The frame ends with one marker byte, and the rest of its overhead comes first.
            let payload = frame.slice(FRAME_OVERHEAD - 1..length - 1);
            let event = match kind {
                FrameKind::Method => self.method(channel, payload)?,
                FrameKind::Header => self.header(&payload)?,
                FrameKind::Body => self.body(payload)?,
                FrameKind::Heartbeat => None,
            };
            if event.is_some() {
                return Ok(event);
            }
        }
        Ok(None)
    }

    fn method(&mut self, channel: u16, payload: Bytes) -> Result<Option<Event>, String> {
        let method =
            Method::decode(&payload).map_err(|error| format!("invalid method: {error}"))?;
        #[expect(
            clippy::wildcard_enum_match_arm,
            reason = "all other methods are replies"
        )]
        let event = match method {
            Method::BasicDeliver(deliver) => {
                let message = Message {
                    exchange: payload.slice_ref(deliver.exchange.as_bytes()),
                    key: payload.slice_ref(deliver.routing_key.as_bytes()),
                    ..Message::default()
                };
                return self.begin_content(Some(Delivery {
                    tag: deliver.delivery_tag,
                    redelivered: deliver.redelivered,
                    message,
                }));
            }
            Method::BasicReturn(_) => return self.begin_content(None),
            Method::BasicAck(BasicAck {
                delivery_tag: tag,
                multiple,
            })
            | Method::BasicNack(BasicNack {
                delivery_tag: tag,
                multiple,
                ..
            }) => Event::Confirm {
                tag,
                multiple,
                accepted: matches!(method, Method::BasicAck(_)),
            },
            Method::BasicCancel(_) => Event::Cancelled,
            Method::ConnectionBlocked(_) => Event::Blocked(true),
            Method::ConnectionUnblocked => Event::Blocked(false),
            Method::ChannelClose(ChannelClose {
                reply_code,
                reply_text,
                ..
            })
            | Method::ConnectionClose(ConnectionClose {
                reply_code,
                reply_text,
                ..
            }) => Event::Closed {
                channel,
                code: reply_code,
                text: reply_text.to_string(),
            },
            _ => Event::Reply(payload.clone()),
        };
        Ok(Some(event))
    }

    fn begin_content(&mut self, delivery: Option<Delivery>) -> Result<Option<Event>, String> {
        let partial = Partial {
            delivery,
            missing: None,
            oversize: None,
            body: Vec::new(),
        };
        match self.partial.replace(partial) {
            Some(_) => Err("a message began before the previous one was complete".into()),
            None => Ok(None),
        }
    }

    fn header(&mut self, payload: &Bytes) -> Result<Option<Event>, String> {
        let header = parse_content_header(payload)
            .map_err(|error| format!("invalid content header: {error}"))?;
        let partial = self
            .partial
            .as_mut()
            .filter(|partial| partial.missing.is_none());
        let partial = partial.ok_or("unexpected content header")?;
        partial.oversize = Some(header.body_size).filter(|size| *size > self.message_max);
        partial.missing = Some(header.body_size);
        if let Some(delivery) = &mut partial.delivery {
            delivery.message.properties = payload.slice_ref(header.properties);
        }
        Ok((header.body_size == 0).then(|| self.finish_content(Bytes::new())))
    }

    fn body(&mut self, payload: Bytes) -> Result<Option<Event>, String> {
        let partial = self.partial.as_mut().ok_or("unexpected body frame")?;
        let missing = partial
            .missing
            .and_then(|missing| missing.checked_sub(payload.len() as u64));
        let missing = missing.ok_or("unexpected body frame")?;
        partial.missing = Some(missing);
        if missing == 0 && partial.body.is_empty() {
            return Ok(Some(self.finish_content(payload)));
        }
        if partial.oversize.is_none() {
            partial.body.extend_from_slice(&payload);
        }
        if missing > 0 {
            return Ok(None);
        }
        let body = std::mem::take(&mut partial.body);
        Ok(Some(self.finish_content(body.into())))
    }

    fn finish_content(&mut self, body: Bytes) -> Event {
        let partial = self.partial.take();
        match partial.and_then(|partial| Some((partial.delivery?, partial.oversize))) {
            Some((mut delivery, None)) => {
                delivery.message.body = body;
                Event::Delivery(delivery)
            }
            Some((Delivery { tag, .. }, Some(size))) => Event::Oversized {
                tag,
                size,
                limit: self.message_max,
            },
            None => Event::Returned,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_protocol::{BasicDeliver, CLASS_BASIC, write_content, write_frame};

    fn delivery(body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let deliver = BasicDeliver {
            delivery_tag: 7,
            routing_key: "key".into(),
            ..BasicDeliver::default()
        };
        Method::from(deliver).write(1, &mut out);
        write_content(&mut out, 1, 4096, CLASS_BASIC, &[0, 0], body);
        out
    }

    #[test]
    fn delivery_is_assembled_from_any_fragments() {
        for size in [0, 1, 4088, 4089, 10_000] {
            let body: Vec<u8> = (0..size).map(|n| n as u8).collect();
            let (mut decoder, mut events) = (Decoder::new(10_000), Vec::new());
            for fragment in delivery(&body).chunks(61) {
                decoder.input.extend_from_slice(fragment);
                events.extend(decoder.next_event().unwrap());
            }
            let [
                Event::Delivery(Delivery {
                    tag: 7, message, ..
                }),
            ] = &events[..]
            else {
                panic!("{events:?}");
            };
            assert_eq!(
                (&message.key[..], &message.body[..]),
                (&b"key"[..], &body[..])
            );
        }
    }

    #[test]
    fn oversized_body_is_skipped_and_the_next_delivery_is_read() {
        let mut decoder = Decoder::new(10);
        let oversized = delivery(&[0; 10_000]);
        let (start, end) = oversized.split_at(9_000);
        decoder.input.extend_from_slice(start);
        assert!(decoder.next_event().unwrap().is_none());
        assert!(decoder.partial.as_ref().unwrap().body.is_empty());
        decoder.input.extend_from_slice(end);
        decoder.input.extend_from_slice(&delivery(b"small"));
        let events = [(); 2].map(|()| decoder.next_event().unwrap().unwrap());
        assert!(matches!(
            events,
            [Event::Oversized { size: 10_000, .. }, Event::Delivery(_)]
        ));
    }

    #[test]
    fn invalid_input_is_an_error() {
        let mut stray_body = Vec::new();
        write_frame(&mut stray_body, FrameKind::Body, 1, b"x");
        let huge_frame = vec![1, 0, 0, 0x7f, 0, 0, 0, 0];
        for input in [stray_body, huge_frame, b"HTTP/1.1 400 Bad Request".into()] {
            let mut decoder = Decoder::new(10);
            decoder.input.extend_from_slice(&input);
            assert!(decoder.next_event().is_err(), "{input:?}");
        }
    }
}
