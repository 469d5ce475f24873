//! Converts between the headers of `SEND` and `MESSAGE` and the properties of AMQP 0-9-1.

use crate::codec::{Frame, FrameWriter};
use crate::destination::{REPLY_QUEUE, split_type};
use crate::error::{Failure, Result};
use warren_amqp091::{Properties, ShortStr, TableBuilder, Value};

/// RabbitMQ's maximum expiration: ten years, in milliseconds.
const EXPIRATION_MS_MAX: u64 = 315_360_000_000;
const PERSISTENT: u8 = 2;

/// Returns the encoded properties of a `SEND` frame. `reply_queue` replaces its `reply-to`.
pub(crate) fn encode_properties(frame: &Frame<'_>, reply_queue: Option<&str>) -> Result<Vec<u8>> {
    let (mut properties, mut headers) = (Properties::default(), TableBuilder::new());
    for (name, value) in frame.headers() {
        let property = match name {
            b"content-type" => &mut properties.content_type,
            b"content-encoding" => &mut properties.content_encoding,
            b"correlation-id" => &mut properties.correlation_id,
            b"reply-to" => &mut properties.reply_to,
            b"expiration" => &mut properties.expiration,
            b"amqp-message-id" => &mut properties.message_id,
            b"type" => &mut properties.kind,
            b"user-id" => &mut properties.user_id,
            b"app-id" => &mut properties.app_id,
            b"persistent" | b"priority" | b"timestamp" => continue,
            b"destination" | b"receipt" | b"transaction" | b"content-length" => continue,
            b"message-id" => {
                let detail = "'message-id' is not allowed on 'SEND'.\n";
                return Err(Failure::new("Invalid header", detail));
            }
            _ => {
                headers.put_value(short(name, name)?.as_bytes(), &Value::LongStr(value));
                continue;
            }
        };
        *property = Some(short(name, value)?);
    }
    if let Some(text) = properties.expiration
        && !is_expiration(text)
    {
        let must = format!("a number of milliseconds up to {EXPIRATION_MS_MAX}");
        return Err(Failure::invalid_header("expiration", &must));
    }
    let (headers, mut encoded) = (headers.as_table(), Vec::with_capacity(64));
    Properties {
        headers: (!headers.is_empty()).then_some(headers),
        delivery_mode: (frame.flag("persistent") == Some(true)).then_some(PERSISTENT),
        priority: frame.number("priority")?,
        timestamp: frame.number("timestamp")?,
        reply_to: reply_queue.map(ShortStr::truncated).or(properties.reply_to),
        ..properties
    }
    .encode(&mut encoded);
    Ok(encoded)
}

fn short<'a>(name: &[u8], text: &'a [u8]) -> Result<ShortStr<'a>> {
    let invalid = || Failure::invalid_header(&crate::error::quoted(name), "at most 255 bytes long");
    ShortStr::new(text).ok_or_else(invalid)
}

fn is_expiration(text: ShortStr<'_>) -> bool {
    let ms = text.as_str().ok().and_then(|text| text.parse::<u64>().ok());
    ms.is_some_and(|ms| ms <= EXPIRATION_MS_MAX)
}

/// Appends a message's properties and headers to a `MESSAGE` frame.
pub(crate) fn write_properties(encoded: &[u8], frame: &mut FrameWriter<'_>) {
    let properties = Properties::parse(encoded).unwrap_or_default();
    let texts = [
        ("content-type", properties.content_type),
        ("content-encoding", properties.content_encoding),
        ("correlation-id", properties.correlation_id),
        ("expiration", properties.expiration),
        ("amqp-message-id", properties.message_id),
        ("type", properties.kind),
        ("user-id", properties.user_id),
        ("app-id", properties.app_id),
    ];
    for (name, text) in texts {
        if let Some(text) = text {
            frame.header(name, text.as_bytes());
        }
    }
    if let Some(address) = properties.reply_to.map(|text| text.as_bytes()) {
        let prefix = split_type(address).map_or(REPLY_QUEUE, |_| "");
        frame.joined_header(b"reply-to", &[prefix.as_bytes(), address]);
    }
    match properties.delivery_mode {
        Some(PERSISTENT) => frame.header("persistent", "true"),
        Some(mode) => frame.number("persistent", mode),
        None => {}
    }
    if let Some(priority) = properties.priority {
        frame.number("priority", priority);
    }
    if let Some(timestamp) = properties.timestamp {
        frame.number("timestamp", timestamp);
    }
    for (name, value) in properties.headers.unwrap_or_default() {
        let name = name.as_bytes();
        let others = [
            ("reply-to", properties.reply_to.is_some()),
            ("persistent", properties.delivery_mode.is_some()),
            ("priority", properties.priority.is_some()),
            ("timestamp", properties.timestamp.is_some()),
        ];
        let mut written = texts
            .iter()
            .map(|(name, text)| (*name, text.is_some()))
            .chain(others);
        if is_reserved(name)
            || written.any(|(property, is_set)| is_set && property.as_bytes() == name)
        {
            continue;
        }
        if let Value::LongStr(text) = value {
            frame.header(name, text);
        } else if let Some(number) = value.as_integer() {
            frame.number(name, number);
        }
    }
}

/// Returns whether only the broker may set this header of `MESSAGE`. Some clients take the last of
/// repeated headers, and `user-id` is one that the broker has verified.
fn is_reserved(name: &[u8]) -> bool {
    matches!(
        name,
        b"subscription"
            | b"destination"
            | b"message-id"
            | b"redelivered"
            | b"ack"
            | b"content-length"
            | b"user-id"
            | b"receipt"
            | b"transaction"
    )
}
