//! The `destination` header, in both directions.

use crate::codec::Frame;
use crate::error::{Failure, Result, quoted};
use std::borrow::Cow;
use warren_session_host::{Address, AddressError, NAME_MAX};

/// The prefix of a `reply-to` header that asks for a private queue.
pub(crate) const TEMP_QUEUE: &str = "/temp-queue/";
/// The prefix under which a `reply_to` property is shown.
pub(crate) const REPLY_QUEUE: &str = "/reply-queue/";

/// Each type of destination, after its prefix.
const TYPES: [(&str, &str); 6] = [
    ("/queue", "queue"),
    ("/topic", "topic"),
    ("/exchange", "exchange"),
    ("/amq/queue", "amqqueue"),
    ("/temp-queue", "temp_queue"),
    ("/reply-queue", "reply_queue"),
];

/// Parses the destination of `SEND` or `SUBSCRIBE`.
pub(crate) fn parse<'a>(frame: &'a Frame<'_>) -> Result<Address<'a>> {
    let Some(header) = frame.header("destination") else {
        let command = quoted(frame.command);
        let detail = format!("\"{command}\" must include a 'destination' header\n");
        return Err(Failure::new("Missing destination", detail));
    };
    let invalid = |detail: &str| Failure::new("Invalid destination", detail);
    let text = str::from_utf8(header).map_err(|_| invalid("A destination must be UTF-8.\n"))?;
    let address = match text.strip_prefix(REPLY_QUEUE) {
        Some(queue) => Address::decode(queue).map(Address::Queue),
        None => Address::parse(text),
    };
    match address {
        Ok(Address::Exchange { name, .. }) if name.is_empty() => Err(unknown_format(header)),
        Ok(address) => Ok(address),
        Err(AddressError::UnknownFormat) => Err(unknown_format(header)),
        Err(AddressError::TooLong) => Err(invalid(&format!(
            "Names and keys are limited to {NAME_MAX} bytes.\n"
        ))),
        Err(AddressError::LineBreak) => Err(invalid("A queue's name cannot have line breaks.\n")),
    }
}

fn unknown_format(header: &[u8]) -> Failure {
    if header.starts_with(TEMP_QUEUE.as_bytes()) {
        let detail = "A temporary queue can be named only in the 'reply-to' header.\n";
        return Failure::new("Invalid destination", detail);
    }
    if let Some((kind, rest)) = split_type(header) {
        let detail = format!("'{}' is not a valid {kind} destination\n", quoted(rest));
        return Failure::new("Invalid destination", detail);
    }
    let (header, types) = (quoted(header), TYPES.map(|(prefix, _)| prefix).join(", "));
    let detail =
        format!("'{header}' is not a valid destination.\nValid destination types are: {types}.\n");
    Failure::new("Unknown destination", detail)
}

/// Returns the type of a destination that has a prefix, and the text after that prefix.
pub(crate) fn split_type(text: &[u8]) -> Option<(&'static str, &[u8])> {
    TYPES.into_iter().find_map(|(prefix, kind)| {
        let rest = text.strip_prefix(prefix.as_bytes())?;
        matches!(rest, [] | [b'/', ..]).then_some((kind, rest))
    })
}

/// Returns the parts of the destination to which a message was published.
pub(crate) fn of_message<'a>(
    exchange: &'a [u8],
    key: &'a [u8],
    topic_exchange: &str,
) -> [Cow<'a, [u8]>; 4] {
    let text = |text: &'static str| Cow::Borrowed(text.as_bytes());
    if exchange.is_empty() {
        [text("/queue/"), text(""), text(""), escape(key)]
    } else if exchange == topic_exchange.as_bytes() {
        [text("/topic/"), text(""), text(""), escape(key)]
    } else {
        let separator = text(if key.is_empty() { "" } else { "/" });
        [text("/exchange/"), escape(exchange), separator, escape(key)]
    }
}

/// Percent-encodes the same bytes as RabbitMQ.
fn escape(name: &[u8]) -> Cow<'_, [u8]> {
    let is_plain = |byte: &u8| matches!(byte, b' '..=0x7F) && !matches!(byte, b'/' | b'%');
    if name.iter().all(is_plain) {
        return Cow::Borrowed(name);
    }
    let digit = |value: u8| b"0123456789ABCDEF"[usize::from(value)];
    let mut escaped = Vec::with_capacity(3 * name.len());
    for byte in name {
        match is_plain(byte) {
            true => escaped.push(*byte),
            false => escaped.extend([b'%', digit(byte >> 4), digit(byte & 15)]),
        }
    }
    Cow::Owned(escaped)
}
