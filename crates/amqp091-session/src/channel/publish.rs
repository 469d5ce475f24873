//! basic.publish: assembles the method, header and body frames, validates the message, passes it to
//! the host, and writes basic.return if it is unroutable.
//!
//! There are two paths. In the common case, [`parse_complete_publish`] finds all frames of a
//! publish next to each other in the read buffer and copies nothing. Otherwise [`PartialPublish`]
//! collects them one by one. Both paths end in `Channel::accept_publish`.

use super::reply_to::with_reply_address;
use super::{Channel, ChannelState, unexpected};
use crate::connection::SessionCore;
use crate::{FrameOutcome, ProtocolError};
use warren_amqp091::{
    BasicPublish, BasicReturn, CLASS_BASIC, DecodeError, FRAME_OVERHEAD, FrameKind, Method,
    NO_ROUTE, NOT_IMPLEMENTED, Properties, SYNTAX_ERROR, ShortStr, parse_content_header,
    parse_frame, property_flags, validate_properties, write_content,
};
use warren_model::Refusal;
use warren_model::message::Native;
use warren_session_host::{BufferedBytes, Host, Publish, PublishStatus, check_user_id};

/// A publish that is being assembled frame by frame.
#[derive(Debug)]
pub(crate) struct PartialPublish {
    exchange: Vec<u8>,
    routing_key: Vec<u8>,
    mandatory: bool,
    /// Set once the content header has arrived.
    received: Option<ReceivedContent>,
}

impl PartialPublish {
    pub(crate) fn unexpected_method_text(&self) -> &'static str {
        match self.received {
            None => "expected content header for class 60, got non content header frame instead",
            Some(_) => "expected content body, got non content body frame instead",
        }
    }
}

#[derive(Debug)]
struct ReceivedContent {
    properties: Vec<u8>,
    body: Vec<u8>,
    size: u64,
    unfinished: BufferedBytes,
}

impl ReceivedContent {
    /// Appends a body frame. The capacity grows fourfold and ends at the announced size, so growth
    /// copies a third of the body at most, and the announcement alone allocates nothing.
    fn append(&mut self, payload: &[u8]) {
        let (len, mut capacity) = (self.body.len() + payload.len(), self.size as usize);
        while capacity / 4 > len {
            capacity /= 4;
        }
        self.body.reserve_exact(capacity - self.body.len());
        self.body.extend_from_slice(payload);
    }

    fn update_buffered_bytes(&mut self) {
        self.unfinished.set(self.properties.len() + self.body.len());
    }
}

/// A publish whose method, properties and body are all available.
pub(crate) struct CompletePublish<'a> {
    exchange: &'a [u8],
    routing_key: &'a [u8],
    pub(crate) mandatory: bool,
    properties: &'a [u8],
    body: &'a [u8],
    was_buffered: bool,
}

impl CompletePublish<'_> {
    pub(crate) fn len(&self) -> usize {
        self.exchange.len() + self.routing_key.len() + self.properties.len() + self.body.len()
    }

    /// Writes basic.return with the message, omitting its `BCC` header.
    pub(crate) fn write_return(&self, channel: u16, frame_max: u32, out: &mut Vec<u8>) {
        let method = BasicReturn {
            reply_code: NO_ROUTE,
            reply_text: ShortStr::from_static("NO_ROUTE"),
            exchange: ShortStr::new(self.exchange).unwrap_or_default(),
            routing_key: ShortStr::new(self.routing_key).unwrap_or_default(),
        };
        Method::BasicReturn(method).write(channel, out);
        let properties = warren_amqp091::Properties::parse(self.properties).ok();
        let rewritten = properties.and_then(|list| list.without_header("BCC"));
        write_content(
            out,
            channel,
            frame_max,
            CLASS_BASIC,
            rewritten.as_deref().unwrap_or(self.properties),
            self.body,
        );
    }
}

/// Returns the error that closes a connection whose publish can be neither routed nor nacked.
pub(crate) fn unavailable(reason: &str) -> ProtocolError {
    Refusal::new(warren_amqp091::CONNECTION_FORCED, reason).into()
}

/// Parses the publish at the start of `buf` and returns its channel, its contents and its encoded
/// length. Returns `None` unless the publish is complete, valid and has at most one body frame. The
/// frame-by-frame path then handles it and reports any error.
#[inline]
pub(crate) fn parse_complete_publish(
    buf: &[u8],
    limit: u32,
    message_max: u64,
) -> Option<(u16, CompletePublish<'_>, usize)> {
    // Type, channel, size, class 60, method 40.
    if buf.len() < 11 || buf[0] != 1 || buf[7..11] != [0, 60, 0, 40] {
        return None;
    }
    let method = parse_frame(buf, limit).ok()??;
    let Method::BasicPublish(publish) = Method::decode(method.payload).ok()? else {
        return None;
    };
    if publish.immediate || !publish.exchange.is_utf8() {
        return None;
    }
    let mut end = method.payload.len() + FRAME_OVERHEAD;
    let header_frame = parse_frame(&buf[end..], limit).ok()??;
    if header_frame.kind != FrameKind::Header || header_frame.channel != method.channel {
        return None;
    }
    let header = parse_content_header(header_frame.payload).ok()?;
    if header.class != CLASS_BASIC || header.body_size > message_max {
        return None;
    }
    end += header_frame.payload.len() + FRAME_OVERHEAD;
    let mut body: &[u8] = &[];
    if header.body_size > 0 {
        let body_frame = parse_frame(&buf[end..], limit).ok()??;
        if body_frame.kind != FrameKind::Body
            || body_frame.channel != method.channel
            || body_frame.payload.len() as u64 != header.body_size
        {
            return None;
        }
        body = body_frame.payload;
        end += body.len() + FRAME_OVERHEAD;
    }
    let message = CompletePublish {
        exchange: publish.exchange.as_bytes(),
        routing_key: publish.routing_key.as_bytes(),
        mandatory: publish.mandatory,
        properties: header.properties,
        body,
        was_buffered: false,
    };
    Some((method.channel, message, end))
}

impl Channel {
    /// Returns whether a complete publish can go to the host immediately, because nothing on this
    /// channel precedes it.
    #[inline]
    pub(crate) fn is_ready_for_publish(&self) -> bool {
        self.state == ChannelState::Open
            && self.pending.is_empty()
            && self.backlog.is_empty()
            && self.content.is_none()
    }

    pub(crate) fn begin_publish(
        &mut self,
        publish: &BasicPublish<'_>,
    ) -> Result<FrameOutcome, ProtocolError> {
        if publish.immediate {
            return Err(Refusal::new(NOT_IMPLEMENTED, "immediate=true").into());
        }
        // The routing key may be any bytes, such as a binary id for a consistent-hash exchange.
        publish.exchange.as_str()?;
        self.content = Some(Box::new(PartialPublish {
            exchange: publish.exchange.as_bytes().to_vec(),
            routing_key: publish.routing_key.as_bytes().to_vec(),
            mandatory: publish.mandatory,
            received: None,
        }));
        Ok(FrameOutcome::Done)
    }

    pub(crate) fn content_header(
        &mut self,
        core: &mut SessionCore,
        payload: &[u8],
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !self.pending.is_empty() {
            return Ok(FrameOutcome::Stall);
        }
        let Some(content) = &mut self.content else {
            return Err(unexpected(
                "expected method frame, got non method frame instead",
            ));
        };
        if content.received.is_some() {
            return Err(unexpected(
                "expected content body, got non content body frame instead",
            ));
        }
        let header = parse_content_header(payload)?;
        if header.class != CLASS_BASIC {
            return Err(unexpected(&format!(
                "expected content header for class 60, got one for class {} instead",
                header.class
            )));
        }
        let native_len = core.unframe(header.properties).1 as u64;
        check_size(
            header.body_size.saturating_sub(native_len),
            core.message_max,
        )?;
        if header.body_size == 0 {
            return self
                .finish_content(core, header.properties, Vec::new(), host)
                .map(|(flow, _)| flow);
        }
        if !host.can_begin_content(
            header
                .body_size
                .saturating_add(header.properties.len() as u64),
        ) {
            return Ok(FrameOutcome::HostBusy);
        }
        // Allocate as the body arrives; the announced size is untrusted.
        let mut received = ReceivedContent {
            properties: header.properties.to_vec(),
            body: Vec::with_capacity(header.body_size.min(64 * 1024) as usize),
            size: header.body_size,
            unfinished: core.unfinished.charge(0),
        };
        received.update_buffered_bytes();
        content.received = Some(received);
        Ok(FrameOutcome::Done)
    }

    pub(crate) fn content_body(
        &mut self,
        core: &mut SessionCore,
        payload: &[u8],
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        if !self.pending.is_empty() {
            return Ok(FrameOutcome::Stall);
        }
        let Some(content) = &mut self.content else {
            return Err(unexpected(
                "expected method frame, got non method frame instead",
            ));
        };
        let Some(received) = &mut content.received else {
            return Err(unexpected(
                "expected content header for class 60, got non content header frame instead",
            ));
        };
        let before = received.body.len();
        if (before + payload.len()) as u64 > received.size {
            return Err(unexpected(&format!(
                "content body is larger than the {} bytes that its header announced",
                received.size
            )));
        }
        if !host.can_buffer_content(true) {
            return Ok(FrameOutcome::HostBusy);
        }
        received.append(payload);
        received.update_buffered_bytes();
        if (received.body.len() as u64) < received.size {
            return Ok(FrameOutcome::Done);
        }
        let (properties, body) = (
            std::mem::take(&mut received.properties),
            std::mem::take(&mut received.body),
        );
        let (flow, body) = self.finish_content(core, &properties, body, host)?;
        if flow != FrameOutcome::Done
            && let Some(received) = self.content.as_mut().and_then(|c| c.received.as_mut())
        {
            // Undo the append, because this frame will be retried.
            received.properties = properties;
            received.body = body;
            received.body.truncate(before);
            received.update_buffered_bytes();
        }
        Ok(flow)
    }

    fn finish_content(
        &mut self,
        core: &mut SessionCore,
        properties: &[u8],
        body: Vec<u8>,
        host: &mut impl Host,
    ) -> Result<(FrameOutcome, Vec<u8>), ProtocolError> {
        let Some(content) = self.content.take() else {
            return Ok((FrameOutcome::Done, body));
        };
        let message = CompletePublish {
            exchange: &content.exchange,
            routing_key: &content.routing_key,
            mandatory: content.mandatory,
            properties,
            body: &body,
            was_buffered: !body.is_empty(),
        };
        let flow = self.accept_publish(core, &message, host)?;
        if flow != FrameOutcome::Done {
            self.content = Some(content);
        }
        Ok((flow, body))
    }

    /// Validates a publish and passes it to the host.
    #[inline]
    pub(crate) fn accept_publish(
        &mut self,
        core: &mut SessionCore,
        message: &CompletePublish<'_>,
        host: &mut impl Host,
    ) -> Result<FrameOutcome, ProtocolError> {
        let (properties, native_len) = core.unframe(message.properties);
        let (body, native) = message
            .body
            .split_at(message.body.len().saturating_sub(native_len));
        let message = &CompletePublish {
            properties,
            body,
            ..*message
        };
        check_properties(message.properties, &core.user, || host.may_impersonate())?;
        let addressed = with_reply_address(message.properties, self.reply_address())?;
        let sequence = self.confirms.as_ref().map(|c| c.next());
        let publish = Publish {
            channel: self.number,
            sequence,
            exchange: message.exchange,
            routing_key: message.routing_key,
            properties: addressed.as_deref().unwrap_or(message.properties),
            body: message.body,
            was_buffered: message.was_buffered,
            native: Native::from_bytes(native),
        };
        if let Some(transaction) = &mut self.transaction {
            let staged = transaction.stage(core, message, &publish, host);
            return self.wait_if_undecided(core, staged, host);
        }
        match host.publish(&publish) {
            PublishStatus::Routed(outcomes) => {
                self.count(core, |counts| counts.publish += 1);
                if let Some(confirms) = &mut self.confirms {
                    confirms.push(outcomes);
                }
            }
            PublishStatus::Remembered(outcomes) => {
                self.count(core, |counts| counts.publish += 1);
                if message.mandatory {
                    self.count(core, |counts| counts.return_unroutable += 1);
                    message.write_return(self.number, core.frame_max, &mut core.out);
                }
                if let Some(confirms) = &mut self.confirms {
                    confirms.push(outcomes);
                }
            }
            PublishStatus::Unroutable => {
                self.count(core, |counts| counts.publish += 1);
                if message.mandatory {
                    self.count(core, |counts| counts.return_unroutable += 1);
                    message.write_return(self.number, core.frame_max, &mut core.out);
                } else {
                    self.count(core, |counts| counts.drop_unroutable += 1);
                }
                if let Some(confirms) = &mut self.confirms {
                    confirms.push(0);
                    self.schedule_confirm_flush(core);
                }
            }
            PublishStatus::Refused(refusal) => {
                return self.wait_if_undecided(core, Err(refusal.into()), host);
            }
            PublishStatus::Busy => return Ok(FrameOutcome::HostBusy),
            PublishStatus::Unavailable(reason) => match &mut self.confirms {
                Some(confirms) => {
                    confirms.push_failed();
                    self.schedule_confirm_flush(core);
                }
                None => return Err(unavailable(&reason)),
            },
        }
        Ok(FrameOutcome::Done)
    }

    /// Schedules the channel for the next flush of confirms.
    pub(crate) fn schedule_confirm_flush(&mut self, core: &mut SessionCore) {
        if !self.dirty {
            self.dirty = true;
            core.dirty.push(self.number);
        }
    }
}

/// RabbitMQ's maximum expiration: ten years, in milliseconds.
const EXPIRATION_MAX: i128 = 315_360_000_000;

/// Why an `expiration` property is invalid. The text is the Erlang term that RabbitMQ reports.
#[derive(Debug, thiserror::Error)]
enum ExpirationError<'a> {
    #[error("no_integer")]
    NoInteger,
    #[error("{{leftover_string,{0:?}}}")]
    Leftover(&'a str),
    #[error("{{value_negative,{0}}}")]
    Negative(i128),
    #[error("{{value_negative,{0}}}")]
    NegativeOverflow(&'a str),
    #[error("{{value_too_large,{0}}}")]
    TooLarge(&'a str),
}

/// Validates the `expiration` property, a decimal number of milliseconds.
fn check_expiration(text: &str) -> Result<(), ExpirationError<'_>> {
    let unsigned = text.trim_prefix(['-', '+']);
    let digits = unsigned.bytes().take_while(u8::is_ascii_digit).count();
    if digits == 0 {
        return Err(ExpirationError::NoInteger);
    }
    let rest = &unsigned[digits..];
    if !rest.is_empty() {
        return Err(ExpirationError::Leftover(rest));
    }
    // The text can have up to 255 digits. A number that overflows `i128` is out of range in any
    // case.
    match text.parse::<i128>() {
        Ok(time) if time < 0 => Err(ExpirationError::Negative(time)),
        Ok(time) if time <= EXPIRATION_MAX => Ok(()),
        Ok(_) | Err(_) if text.starts_with('-') => Err(ExpirationError::NegativeOverflow(text)),
        Ok(_) | Err(_) => Err(ExpirationError::TooLarge(unsigned)),
    }
}

/// Checks a body's size against the limit, both in bytes.
///
/// # Errors
/// Returns 406 if the body is too large.
pub fn check_size(size: u64, max: u64) -> Result<(), Refusal> {
    if size > max {
        let text = format!("message size {size} is larger than configured max size {max}");
        return Err(Refusal::precondition_failed(text));
    }
    Ok(())
}

/// Validates the encoding and the values of a property list. The common cases, no properties or
/// only the delivery mode, take a fast path.
///
/// # Errors
/// Returns 501 or 502 if the list is malformed, and 406 if the expiration or the user id is
/// invalid.
#[inline]
pub fn check_properties(
    raw: &[u8],
    user: &str,
    may_impersonate: impl FnOnce() -> bool,
) -> Result<(), Refusal> {
    let malformed = |error: DecodeError| Refusal::new(error.reply_code(), error.to_string());
    if matches!(raw, [0, 0] | [0x10, 0, _]) {
        return Ok(());
    }
    let flags = property_flags(raw).map_err(malformed)?;
    // A second flags word would announce undefined properties, which consumers could not decode.
    if flags.0 & 1 != 0 {
        return Err(Refusal::new(
            SYNTAX_ERROR,
            "property flags beyond those of class basic",
        ));
    }
    if !flags.has_expiration() && !flags.has_user_id() {
        return validate_properties(raw).map_err(malformed);
    }
    let properties = Properties::parse(raw).map_err(malformed)?;
    if let Some(expiration) = properties.expiration
        && let Err(reason) = check_expiration(expiration.as_str().map_err(malformed)?)
    {
        let text = format!("invalid expiration '{expiration}': {reason}");
        return Err(Refusal::precondition_failed(text));
    }
    if let Some(claimed) = properties.user_id {
        check_user_id(claimed.as_bytes(), user, may_impersonate)?;
    }
    Ok(())
}
