//! Assembles the broker's frames into events.
//!
//! A message consists of a method, one content header, and exactly the announced number of body
//! bytes. Only heartbeats may come between those frames. The client has a single channel, so
//! channel numbers are ignored.
//!
//! Cost: a message's names, properties and body are copied. Confirms and replies do not allocate.

use warren_protocol::{FrameKind, Method, RawFrame, ShortStr, parse_content_header, parse_frame};

use crate::{Closed, Delivery, Event, ReceiveBuffer, ReplyMethod, Termination};

/// Turns a connection's frames into [`Event`]s, buffering a message until its body is complete.
#[derive(Debug, Default)]
pub struct Assembler {
    /// An event whose body is not complete yet.
    partial: Option<Event>,
    /// The size of that body, once the content header has arrived.
    size: Option<u64>,
}

impl Assembler {
    /// Consumes frames from `input` until an event is complete. Returns `None` if more input is
    /// needed.
    pub fn next(
        &mut self,
        input: &mut ReceiveBuffer,
        frame_max: u32,
    ) -> Result<Option<Event>, Termination> {
        while let Some(frame) = parse_frame(input.unread(), frame_max)? {
            let taken = self.handle_frame(frame);
            // Consume the frame even if it is a close: the connection continues after a channel
            // close.
            input.consume(frame.wire_len());
            if let Some(event) = taken? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// Processes one frame and returns the event that it completes, if any.
    pub fn handle_frame(&mut self, frame: RawFrame<'_>) -> Result<Option<Event>, Termination> {
        let violation = |message: &str| Err(Termination::ProtocolViolation(message.to_owned()));
        match frame.kind {
            FrameKind::Heartbeat => return Ok(None),
            FrameKind::Method => {
                let method = Method::decode(frame.payload)?;
                if self.partial.is_some() {
                    return violation(&format!(
                        "unexpected {} before the end of the content",
                        method.name()
                    ));
                }
                Closed::check(&method)?;
                self.partial = Some(event(method));
            }
            FrameKind::Header => {
                let header = parse_content_header(frame.payload)?;
                if self.partial.is_none() || self.size.is_some() {
                    return violation("unexpected content header");
                }
                self.size = Some(header.body_size);
                if let Some(Event::Delivered(message) | Event::GetOk(message)) = &mut self.partial {
                    message.properties = header.properties.to_vec();
                }
            }
            FrameKind::Body => match (self.size, self.body()) {
                (_, None) => return violation("unexpected content body"),
                (None, Some(_)) => return violation("content body before its header"),
                (Some(_), Some(body)) => body.extend_from_slice(frame.payload),
            },
        }
        match (self.body().map(|body| body.len() as u64), self.size) {
            (Some(got), Some(size)) if got > size => violation(&format!(
                "content body has {got} bytes, but its header announced {size}"
            )),
            // Both are `None` for a method without content.
            (got, size) if got == size => Ok(std::mem::take(self).partial),
            _ => Ok(None),
        }
    }

    fn body(&mut self) -> Option<&mut Vec<u8>> {
        match self.partial.as_mut()? {
            Event::Returned(body) => Some(body),
            Event::Delivered(delivery) | Event::GetOk(delivery) => Some(&mut delivery.body),
            Event::Confirm { .. } | Event::Cancelled(_) | Event::Blocked(_) | Event::Reply(_) => {
                None
            }
        }
    }
}

/// Converts a method to an event. If content follows, the event's body is still empty.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "all other methods are replies"
)]
fn event(method: Method<'_>) -> Event {
    let text = |text: ShortStr<'_>| text.to_string_lossy().into_owned();
    let outcome = |tag, multiple, refused| Event::Confirm {
        tag,
        multiple,
        refused,
    };
    match method {
        Method::BasicAck(ack) => outcome(ack.delivery_tag, ack.multiple, false),
        Method::BasicNack(nack) => outcome(nack.delivery_tag, nack.multiple, true),
        Method::BasicReturn(_) => Event::Returned(Vec::new()),
        Method::BasicDeliver(deliver) => Event::Delivered(Delivery {
            consumer: text(deliver.consumer_tag),
            tag: deliver.delivery_tag,
            redelivered: deliver.redelivered,
            exchange: text(deliver.exchange),
            key: text(deliver.routing_key),
            ..Delivery::default()
        }),
        Method::BasicGetOk(got) => Event::GetOk(Delivery {
            remaining: got.message_count,
            tag: got.delivery_tag,
            redelivered: got.redelivered,
            exchange: text(got.exchange),
            key: text(got.routing_key),
            ..Delivery::default()
        }),
        Method::BasicCancel(cancel) => Event::Cancelled(text(cancel.consumer_tag)),
        Method::ConnectionBlocked(_) => Event::Blocked(true),
        Method::ConnectionUnblocked => Event::Blocked(false),
        Method::ConnectionTune(tune) => Event::Reply(ReplyMethod::Tune(tune.frame_max)),
        Method::QueueDeclareOk(ok) => Event::Reply(ReplyMethod::Declared {
            ready: ok.message_count,
            consumers: ok.consumer_count,
        }),
        Method::QueuePurgeOk(ok) => Event::Reply(ReplyMethod::Purged(ok.message_count)),
        _ => Event::Reply(ReplyMethod::Other(method.name())),
    }
}
