//! Converts AMQP 1.0 sections to an AMQP 0-9-1 message record.

use crate::headers::{Dialect, HeaderWriter, seconds, unsigned};
use crate::names::{self, header, property};
use crate::sections::{SectionKind, Sections};
use crate::value::Value;
use percent_encoding::percent_decode;
use std::borrow::Cow;
use warren_amqp091::{Properties, ShortStr};
use warren_model::message::{Message, Native, append_head};

/// Ten years, the longest `expiration` that an AMQP 0-9-1 broker accepts.
const TTL_MS_MAX: u64 = 315_360_000_000;

/// Appends the record ([`Message`]) for the AMQP 1.0 message `encoded` to `out`.
///
/// A message without an `x-routing-key` annotation gets `default_routing_key`, which must be at
/// most 255 bytes. If `encoded` is not a valid message, it becomes the body. Its `user-id` is
/// omitted, because the stream protocol does not check it.
pub fn to_amqp091(encoded: &[u8], default_routing_key: &[u8], out: &mut Vec<u8>) {
    let Ok(sections) = Sections::parse(encoded) else {
        return to_opaque_record(encoded, default_routing_key, out);
    };
    let head_len = encoded.len() - sections.body.encoded.len();
    let headers = HeaderWriter::for_input(Dialect::Stream, head_len);
    append_record(&sections, headers, default_routing_key, out);
}

/// Appends a record without properties, whose body is `encoded`.
pub fn to_opaque_record(encoded: &[u8], routing_key: &[u8], out: &mut Vec<u8>) {
    let opaque = Message {
        exchange: b"",
        routing_key,
        properties: &[0, 0],
        body: encoded,
        persistent: false,
        native: Native::NONE,
    };
    opaque.append(out);
}

pub(crate) fn append_record(
    sections: &Sections<'_>,
    mut headers: HeaderWriter,
    default_routing_key: &[u8],
    out: &mut Vec<u8>,
) {
    let properties = encode_properties(sections, &mut headers);
    let annotation = |name| Some(short(sections.annotations.get(name)?)?.as_bytes());
    let exchange = annotation(names::EXCHANGE).unwrap_or_default();
    let routing_key = annotation(names::ROUTING_KEY).unwrap_or(default_routing_key);
    let persistent = warren_amqp091::delivery_mode(&properties) == Some(2);
    let parts = || sections.body.parts();
    let body_len = parts().map(<[u8]>::len).sum();
    append_head(
        out,
        exchange,
        routing_key,
        &properties,
        body_len,
        persistent,
    );
    parts().for_each(|part| out.extend_from_slice(part));
}

pub(crate) fn encode_properties(sections: &Sections<'_>, headers: &mut HeaderWriter) -> Vec<u8> {
    let header: [_; header::FIELDS] = sections.header.unwrap_or_default().fields();
    let fields: [_; property::FIELDS] = sections.properties.fields();
    let [message_id, correlation_id] = headers.put_sections(sections);
    let is_link = headers.dialect == Dialect::Link;
    let reply_to = fields[property::REPLY_TO].as_text().map(queue_name);
    // The pseudo-queue names no requester here, and a shovel could never publish such a message.
    let reply_to = reply_to.filter(|queue| **queue != *names::REPLY_PSEUDO_QUEUE);
    let ttl_max = if is_link { u32::MAX.into() } else { TTL_MS_MAX };
    let expiration = unsigned(header[header::TTL]).map(|ms| ms.min(ttl_max).to_string());
    let kind = if sections.body.kind == SectionKind::Data {
        sections.annotations.get(names::BASIC_TYPE).and_then(short)
    } else {
        ShortStr::new(names::ENCODED_BODY_TYPE)
    };
    let is_durable = header[header::DURABLE] == Value::Bool(true);
    let properties = Properties {
        content_type: short(fields[property::CONTENT_TYPE]),
        content_encoding: short(fields[property::CONTENT_ENCODING]),
        headers: Some(headers.table()).filter(|table| !table.is_empty()),
        delivery_mode: match is_durable {
            true => Some(2),
            false => (sections.header.is_some() && !is_link).then_some(1),
        },
        priority: unsigned(header[header::PRIORITY]).and_then(|n| n.try_into().ok()),
        correlation_id: correlation_id.as_deref().and_then(ShortStr::new),
        reply_to: reply_to.as_deref().and_then(ShortStr::new),
        expiration: expiration.as_deref().map(ShortStr::truncated),
        message_id: message_id.as_deref().and_then(ShortStr::new),
        timestamp: seconds(fields[property::CREATION_TIME]),
        kind,
        user_id: short(fields[property::USER_ID])
            .filter(|id| id.is_utf8() && !id.as_bytes().contains(&0))
            .filter(|id| is_link && !id.as_bytes().is_empty()),
        app_id: short(fields[property::GROUP_ID]),
        cluster_id: None,
    };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    encoded
}

/// Returns the queue of an address such as `/queues/a%20b`. Other addresses are unchanged.
fn queue_name(address: &[u8]) -> Cow<'_, [u8]> {
    match address.strip_prefix(names::QUEUE_ADDRESS_PREFIX) {
        Some(escaped) => percent_decode(escaped).into(),
        None => address.into(),
    }
}

fn short(value: Value<'_>) -> Option<ShortStr<'_>> {
    let (Value::String(bytes) | Value::Symbol(bytes) | Value::Binary(bytes)) = value else {
        return None;
    };
    ShortStr::new(bytes)
}
