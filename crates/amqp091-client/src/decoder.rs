//! Turns the bytes that a broker sends into events.
//!
//! A message consists of a method, one content header, and exactly the announced number of body
//! bytes. Only one message can be incomplete at a time, so content must use a single channel.
//!
//! Invariant: the decoder holds at most one body, and none that is above its limit.
//!
//! Cost: an event shares the memory of its frames. Only a body of several frames is copied.

use bytes::Bytes;
use warren_amqp091::{
    FRAME_OVERHEAD, FrameKind, Method, ShortStr, parse_content_header, parse_frame,
};

use crate::{Closed, Delivery, Event, Input, Message, Reply, Termination, Violation};

/// The rest of a body is allocated once this much has arrived. Until then, the caller may stop reading.
const PREALLOCATE_AFTER_BYTES: usize = 256 << 10;
/// The announced size is untrusted.
const PREALLOCATE_BYTES_MAX: u64 = 128 << 20;

/// Turns a connection's frames into [`Event`]s, buffering a message until its body is complete.
#[derive(Debug)]
pub struct Decoder {
    message_max: u64,
    /// Whether methods without content may come between the frames of a message.
    allows_interleaving: bool,
    partial: Option<Partial>,
}

/// A message whose content frames are arriving.
#[derive(Debug)]
struct Partial {
    /// The event, still without its body.
    event: Event,
    /// The body bytes that are still missing, or `None` before the content header.
    missing: Option<u64>,
    /// Whether the body is above the limit.
    is_skipped: bool,
    body: Vec<u8>,
}

impl Partial {
    fn skip(&mut self, size: u64, limit: u64) {
        self.is_skipped = true;
        if let Event::Delivered(delivery) | Event::GetOk(delivery) = &self.event {
            let tag = delivery.tag;
            self.event = Event::Oversized { tag, size, limit };
        }
    }
}

impl Decoder {
    /// Returns a decoder for a connection with one channel, which accepts bodies of any size. Only
    /// heartbeats may come between the frames of a message.
    pub const fn strict() -> Self {
        Self {
            message_max: u64::MAX,
            allows_interleaving: false,
            partial: None,
        }
    }

    /// Returns a decoder for any broker, which skips bodies of more than `message_max` bytes. Other
    /// methods may come between the frames of a message, as they do with several channels.
    pub const fn bounded(message_max: u64) -> Self {
        Self {
            message_max,
            allows_interleaving: true,
            partial: None,
        }
    }

    /// Returns the size of the largest body that the decoder accepts.
    pub const fn message_max(&self) -> u64 {
        self.message_max
    }

    /// Returns the announced size of the delivery whose body is being buffered, or 0.
    pub fn incomplete_delivery_size(&self) -> u64 {
        match &self.partial {
            Some(Partial {
                event: Event::Delivered(_),
                missing: Some(missing),
                body,
                ..
            }) => missing + body.len() as u64,
            Some(_) | None => 0,
        }
    }

    /// Returns the delivery that is being buffered. It has no body, and has its properties once the
    /// content header has arrived.
    pub fn incomplete_delivery(&self) -> Option<&Delivery> {
        match &self.partial {
            Some(Partial {
                event: Event::Delivered(delivery),
                ..
            }) => Some(delivery),
            Some(_) | None => None,
        }
    }

    /// Treats every further body as oversized, including the one that is being buffered.
    pub fn skip_bodies(&mut self) {
        self.message_max = 0;
        self.skip_current_body();
    }

    /// Sets the size of the largest body that the decoder accepts, from the next message on.
    pub const fn set_message_max(&mut self, message_max: u64) {
        self.message_max = message_max;
    }

    /// Treats the body that is being buffered as oversized.
    pub fn skip_current_body(&mut self) {
        if let Some(partial) = &mut self.partial
            && let Some(missing) = partial.missing
        {
            let size = missing + std::mem::take(&mut partial.body).len() as u64;
            partial.skip(size, 0);
        }
    }

    /// Consumes frames from `input` until an event is complete. Returns `None` if more input is
    /// needed. A `frame_max` of 0 means unlimited.
    ///
    /// # Errors
    /// After a close, decoding can continue. After a violation, the connection is unusable.
    pub fn next_event(
        &mut self,
        input: &mut impl Input,
        frame_max: u32,
    ) -> Result<Option<Event>, Termination> {
        while let Some(frame) = parse_frame(input.unread(), frame_max).map_err(Violation::Frame)? {
            let (kind, channel, length) = (frame.kind, frame.channel, frame.wire_len());
            // The frame ends with one marker byte, and the rest of its overhead comes first.
            let frame = input.take_front(length);
            let payload = frame.slice(FRAME_OVERHEAD - 1..length - 1);
            let event = match kind {
                FrameKind::Method => self.method(channel, &payload)?,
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

    fn method(&mut self, channel: u16, payload: &Bytes) -> Result<Option<Event>, Termination> {
        let method = Method::decode(payload).map_err(Violation::Method)?;
        if self.partial.is_some() && !self.allows_interleaving {
            return Err(Violation::InterleavedMethod(method.name()).into());
        }
        Closed::check(channel, &method)?;
        let event = to_event(method, payload);
        let (Event::Delivered(_) | Event::GetOk(_) | Event::Returned(_)) = event else {
            return Ok(Some(event));
        };
        let partial = Partial {
            event,
            missing: None,
            is_skipped: false,
            body: Vec::new(),
        };
        match self.partial.replace(partial) {
            Some(_) => Err(Violation::InterleavedMessage.into()),
            None => Ok(None),
        }
    }

    fn header(&mut self, payload: &Bytes) -> Result<Option<Event>, Violation> {
        let header = parse_content_header(payload).map_err(Violation::Header)?;
        let partial = self
            .partial
            .as_mut()
            .filter(|partial| partial.missing.is_none());
        let partial = partial.ok_or(Violation::UnexpectedHeader)?;
        let (size, limit) = (header.body_size, self.message_max);
        partial.missing = Some(size);
        if let Event::Delivered(delivery) | Event::GetOk(delivery) = &mut partial.event {
            delivery.message.properties = payload.slice_ref(header.properties);
        }
        if size > limit {
            partial.skip(size, limit);
        }
        Ok(match size {
            0 => self.finish(Bytes::new()),
            1.. => None,
        })
    }

    fn body(&mut self, payload: Bytes) -> Result<Option<Event>, Violation> {
        let partial = self.partial.as_mut().ok_or(Violation::UnexpectedBody)?;
        let missing = partial
            .missing
            .and_then(|rest| rest.checked_sub(payload.len() as u64));
        let missing = missing.ok_or(Violation::UnexpectedBody)?;
        partial.missing = Some(missing);
        if !partial.is_skipped {
            if missing == 0 && partial.body.is_empty() {
                return Ok(self.finish(payload));
            }
            // Doubling would leave the body's size again in freed buffers, which stay resident for a while.
            if partial.body.len() >= PREALLOCATE_AFTER_BYTES && missing <= PREALLOCATE_BYTES_MAX {
                partial.body.reserve_exact(payload.len() + missing as usize);
            }
            partial.body.extend_from_slice(&payload);
        }
        if missing > 0 {
            return Ok(None);
        }
        let body = std::mem::take(&mut partial.body);
        Ok(self.finish(body.into()))
    }

    fn finish(&mut self, body: Bytes) -> Option<Event> {
        let mut event = self.partial.take()?.event;
        if let Event::Delivered(delivery) | Event::GetOk(delivery) = &mut event {
            delivery.message.body = body;
        } else if let Event::Returned(returned) = &mut event {
            *returned = body;
        }
        Some(event)
    }
}

/// Converts the method in `payload` to an event. If content follows, the event has none yet.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other methods are replies"
)]
fn to_event(method: Method<'_>, payload: &Bytes) -> Event {
    let share = |name: ShortStr<'_>| payload.slice_ref(name.as_bytes());
    let message = |exchange, key| Message {
        exchange: share(exchange),
        key: share(key),
        ..Message::default()
    };
    let confirm = |tag, multiple, refused| Event::Confirm {
        tag,
        multiple,
        refused,
    };
    match method {
        Method::BasicAck(ack) => confirm(ack.delivery_tag, ack.multiple, false),
        Method::BasicNack(nack) => confirm(nack.delivery_tag, nack.multiple, true),
        Method::BasicReturn(_) => Event::Returned(Bytes::new()),
        Method::BasicDeliver(deliver) => Event::Delivered(Delivery {
            consumer: share(deliver.consumer_tag),
            tag: deliver.delivery_tag,
            redelivered: deliver.redelivered,
            remaining: 0,
            message: message(deliver.exchange, deliver.routing_key),
        }),
        Method::BasicGetOk(got) => Event::GetOk(Delivery {
            consumer: Bytes::new(),
            tag: got.delivery_tag,
            redelivered: got.redelivered,
            remaining: got.message_count,
            message: message(got.exchange, got.routing_key),
        }),
        Method::BasicCancel(cancel) => Event::Cancelled(share(cancel.consumer_tag)),
        Method::ConnectionBlocked(_) => Event::Blocked(true),
        Method::ConnectionUnblocked => Event::Blocked(false),
        _ => Event::Reply(Reply {
            name: method.name(),
            payload: payload.clone(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{self, frame};
    use bytes::BytesMut;
    use warren_amqp091::{BasicReturn, write_deliver, write_frame};

    fn delivery(body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        write_deliver(&mut out, 1, 4096, b"c", 9, true, b"x", b"k", &[0, 0], body);
        out
    }

    /// Feeds `bytes` to the decoder one at a time, and returns the events until the first error.
    fn decode(decoder: &mut Decoder, bytes: &[u8]) -> Result<Vec<Event>, Termination> {
        let mut input = BytesMut::new();
        let events = bytes.chunks(1).filter_map(|byte| {
            input.extend_from_slice(byte);
            decoder.next_event(&mut input, 4096).transpose()
        });
        events.collect()
    }

    /// Encodes one frame per letter: return, header (announcing one byte), body (`b` with one byte,
    /// `B` with two), heartbeat (`.`), unblocked, close.
    fn frames(letters: &str) -> Vec<u8> {
        let mut out = Vec::new();
        for letter in letters.chars() {
            match letter {
                'r' => out.extend(frame(BasicReturn::default())),
                'h' => write_frame(&mut out, FrameKind::Header, 1, &1u128.to_be_bytes()[4..]),
                'b' => write_frame(&mut out, FrameKind::Body, 1, b"a"),
                'B' => write_frame(&mut out, FrameKind::Body, 1, b"ab"),
                '.' => write_frame(&mut out, FrameKind::Heartbeat, 0, b""),
                'u' => out.extend(frame(Method::ConnectionUnblocked)),
                _ => out.extend(frame(request::close())),
            }
        }
        out
    }

    #[test]
    fn incomplete_delivery_reports_its_size_and_can_be_skipped() {
        let (mut decoder, bytes) = (Decoder::bounded(10_000), delivery(&[0; 9000]));
        // The last frame has the remainder of two full ones.
        let (first, last) = bytes.split_at(bytes.len() - (9000 - 2 * 4088) - FRAME_OVERHEAD);
        assert_eq!(decode(&mut decoder, first), Ok(Vec::new()));
        assert_eq!(decoder.incomplete_delivery_size(), 9000);
        decoder.skip_bodies();
        assert_eq!(decoder.incomplete_delivery_size(), 0);
        let (tag, size, limit) = (9, 9000, 0);
        let skipped = Event::Oversized { tag, size, limit };
        assert_eq!(decode(&mut decoder, last), Ok(vec![skipped]));
    }

    #[test]
    fn delivery_is_assembled_from_single_bytes() {
        for size in [0, 1, 4088, 4089, 10_000] {
            let body: Bytes = (0..size).map(|n| n as u8).collect();
            let events = decode(&mut Decoder::bounded(10_000), &delivery(&body));
            let expected = Delivery {
                consumer: "c".into(),
                tag: 9,
                redelivered: true,
                remaining: 0,
                message: Message {
                    exchange: "x".into(),
                    key: "k".into(),
                    properties: vec![0, 0].into(),
                    body,
                    native: Bytes::new(),
                },
            };
            assert_eq!(events, Ok(vec![Event::Delivered(expected)]));
        }
    }

    #[test]
    fn body_in_one_frame_is_not_copied() {
        let mut input = BytesMut::from(&delivery(b"body")[..]);
        let memory = input.as_ptr_range();
        let event = Decoder::strict().next_event(&mut input, 0);
        let Ok(Some(Event::Delivered(delivery))) = event else {
            panic!("{event:?}");
        };
        assert!(memory.contains(&delivery.message.body.as_ptr()));
    }

    #[test]
    fn oversized_body_is_skipped_and_the_next_delivery_is_read() {
        let mut decoder = Decoder::bounded(10);
        let oversized = delivery(&[0; 10_000]);
        let (start, end) = oversized.split_at(9_000);
        let mut input = BytesMut::from(start);
        assert_eq!(decoder.next_event(&mut input, 0), Ok(None));
        assert!(decoder.partial.as_ref().unwrap().body.is_empty());
        input.extend_from_slice(end);
        input.extend_from_slice(&delivery(b"small"));
        let events = [(); 2].map(|()| decoder.next_event(&mut input, 0).unwrap().unwrap());
        let (tag, size, limit) = (9, 10_000, 10);
        assert_eq!(events[0], Event::Oversized { tag, size, limit });
        assert!(matches!(events[1], Event::Delivered(_)));
    }

    #[test]
    fn oversized_return_is_reported_without_its_body() {
        let events = decode(&mut Decoder::bounded(0), &frames("rhb"));
        assert_eq!(events, Ok(vec![Event::Returned(Bytes::new())]));
    }

    #[test]
    fn out_of_order_content_is_a_violation() {
        for (letters, violation) in [
            ("h", Violation::UnexpectedHeader),
            ("rhh", Violation::UnexpectedHeader),
            ("b", Violation::UnexpectedBody),
            ("rb", Violation::UnexpectedBody),
            ("r.h.B", Violation::UnexpectedBody),
            ("rhr", Violation::InterleavedMessage),
        ] {
            let events = decode(&mut Decoder::bounded(10), &frames(letters));
            assert_eq!(events, Err(violation.into()), "{letters}");
        }
    }

    #[test]
    fn method_inside_a_message_is_a_violation_only_if_strict() {
        assert_eq!(
            decode(&mut Decoder::strict(), &frames("rhc")),
            Err(Violation::InterleavedMethod("connection.close").into())
        );
        assert_eq!(
            decode(&mut Decoder::bounded(10), &frames("rhub")),
            Ok(vec![Event::Blocked(false), Event::Returned("a".into())])
        );
        let closed = decode(&mut Decoder::bounded(10), &frames("rhc"));
        assert!(matches!(closed, Err(Termination::Closed(_))), "{closed:?}");
    }

    #[test]
    fn large_body_is_allocated_at_its_announced_size() {
        let input = delivery(&vec![0; 3 << 20]);
        let mut decoder = Decoder::strict();
        assert_eq!(decode(&mut decoder, &input[..300_000]), Ok(vec![]));
        assert_eq!(decoder.partial.unwrap().body.capacity(), 3 << 20);
    }

    #[test]
    fn invalid_frame_is_a_violation() {
        let huge_frame = [1, 0, 0, 0x7f, 0, 0, 0, 0];
        for input in [&huge_frame[..], b"HTTP/1.1 400 Bad Request"] {
            let error = decode(&mut Decoder::bounded(10), input).unwrap_err();
            assert!(error.to_string().contains("does not speak AMQP"), "{error}");
        }
    }
}
