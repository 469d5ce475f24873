//! Converts AMQP 1.0 sections to an AMQP 0-9-1 message record.

use crate::names::{self, header, property};
use crate::sections::{SectionKind, Sections};
use crate::value::{Elements, Value};
use percent_encoding::percent_decode;
use std::borrow::Cow;
use warren_model::message::{Message, append_head};
use warren_protocol::{Properties, ShortStr, Table, Value as Field};

/// The converted headers may be this many times larger than the message, plus [`HEADERS_SLACK`].
/// Only an array whose elements occupy no bytes can exceed that.
const HEADERS_GROWTH: usize = 10;
const HEADERS_SLACK: usize = 4096;

/// Appends the record ([`Message`]) for the AMQP 1.0 message `encoded` to `out`.
///
/// A message without an `x-routing-key` annotation gets `default_routing_key`, which must be at
/// most 255 bytes. If `encoded` is not a valid message, it becomes the body.
pub fn to_amqp091(encoded: &[u8], default_routing_key: &[u8], out: &mut Vec<u8>) {
    let Ok(sections) = Sections::parse(encoded) else {
        let opaque = Message {
            exchange: b"",
            routing_key: default_routing_key,
            properties: &[0, 0],
            body: encoded,
            persistent: false,
        };
        return opaque.append(out);
    };
    let headers_max = encoded.len().saturating_mul(HEADERS_GROWTH) + HEADERS_SLACK;
    let properties = encode_properties(&sections, headers_max);
    let annotation = |name| Some(short(sections.annotations.get(name)?)?.as_bytes());
    let exchange = annotation(names::EXCHANGE).unwrap_or_default();
    let routing_key = annotation(names::ROUTING_KEY).unwrap_or(default_routing_key);
    let persistent = warren_protocol::delivery_mode(&properties) == Some(2);
    let body = sections.body;
    let still_encoded = (body.kind != SectionKind::Data).then_some(body.encoded);
    let parts = || body.data().chain(still_encoded);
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

fn encode_properties(sections: &Sections<'_>, headers_max: usize) -> Vec<u8> {
    let header: [_; header::FIELDS] = sections.header.unwrap_or_default().fields();
    let fields: [_; property::FIELDS] = sections.properties.fields();
    let mut headers = HeaderWriter {
        out: Vec::new(),
        limit: headers_max,
    };
    let message_id = headers.identifier(b"x-message-id", fields[property::MESSAGE_ID]);
    let correlation_id = headers.identifier(b"x-correlation-id", fields[property::CORRELATION_ID]);
    headers.put_sections(sections);
    let reply_to = fields[property::REPLY_TO].as_text().map(queue_name);
    let expiration = unsigned(header[header::TTL]).map(|ms| ms.to_string());
    let kind = if sections.body.kind == SectionKind::Data {
        sections.annotations.get(names::BASIC_TYPE).and_then(short)
    } else {
        ShortStr::new(names::ENCODED_BODY_TYPE)
    };
    let is_durable = header[header::DURABLE] == Value::Bool(true);
    let properties = Properties {
        content_type: short(fields[property::CONTENT_TYPE]),
        content_encoding: short(fields[property::CONTENT_ENCODING]),
        headers: Table::parse(&headers.out)
            .ok()
            .filter(|table| !table.is_empty()),
        delivery_mode: sections.header.map(|_| if is_durable { 2 } else { 1 }),
        priority: unsigned(header[header::PRIORITY]).and_then(|n| n.try_into().ok()),
        correlation_id: correlation_id.as_deref().and_then(ShortStr::new),
        reply_to: reply_to.as_deref().and_then(ShortStr::new),
        expiration: expiration.as_deref().map(ShortStr::truncated),
        message_id: message_id.as_deref().and_then(ShortStr::new),
        timestamp: seconds(fields[property::CREATION_TIME]),
        kind,
        user_id: short(fields[property::USER_ID])
            .filter(|id| id.is_utf8() && !id.as_bytes().contains(&0)),
        app_id: short(fields[property::GROUP_ID]),
        cluster_id: None,
    };
    let mut encoded = Vec::new();
    properties.encode(&mut encoded);
    encoded
}

/// Encodes the entries of a headers table. A value that would exceed the limit is left out, as are
/// all values after it, which bounds the work too.
struct HeaderWriter {
    out: Vec<u8>,
    limit: usize,
}

impl HeaderWriter {
    /// Returns the property for a message or correlation id. An id that does not fit in a short
    /// string becomes the header `name` instead.
    fn identifier<'a>(&mut self, name: &[u8], id: Value<'a>) -> Option<Cow<'a, [u8]>> {
        if let Value::Uuid(uuid) = id {
            return Some(uuid_text(uuid).into_bytes().into());
        }
        if let Some(number) = unsigned(id) {
            return Some(number.to_string().into_bytes().into());
        }
        if let Value::Binary(bytes) = id {
            self.entry(name, |writer| writer.field(Field::Bytes(bytes)));
            return None;
        }
        let text = id.as_text()?;
        if text.len() > ShortStr::MAX {
            self.put(name, id);
            return None;
        }
        Some(text.into())
    }

    fn put_sections(&mut self, sections: &Sections<'_>) {
        self.put_all(sections.application_properties);
        for (key, value) in sections.annotations.pairs() {
            match (key.as_text().unwrap_or_default(), value) {
                (
                    names::EXCHANGE | names::ROUTING_KEY | names::BASIC_TYPE | names::DEATH_HEADER,
                    _,
                ) => {}
                (names::CC, _) => self.put(b"CC", value),
                (names::DEATH_ANNOTATION, Value::Array(deaths) | Value::List(deaths)) => {
                    self.entry(names::DEATH_HEADER, |writer| {
                        writer.array(deaths, Self::death)
                    });
                }
                (name @ [b'x', b'-', ..], _) => self.put(name, value),
                _ => {}
            }
        }
    }

    fn put_all(&mut self, map: Elements<'_>) {
        for (key, value) in map.pairs() {
            if let Some(name) = key.as_text() {
                self.put(name, value);
            }
        }
    }

    fn put(&mut self, name: &[u8], value: Value<'_>) {
        self.entry(name, |writer| writer.value(value));
    }

    /// Appends a table entry, unless `write` finds no form for its value.
    fn entry(&mut self, name: &[u8], write: impl FnOnce(&mut Self) -> Option<()>) {
        let Ok(len) = u8::try_from(name.len()) else {
            return;
        };
        let start = self.out.len();
        self.out.push(len);
        self.out.extend_from_slice(name);
        if write(self).is_none() {
            self.out.truncate(start);
        }
    }

    /// Appends one element of the `x-death` header.
    fn death(&mut self, death: Value<'_>) -> Option<()> {
        let Value::Map(death) = death else {
            return self.value(death);
        };
        self.compound(b'F', |writer| {
            for (key, value) in death.pairs() {
                match (key.as_text(), unsigned(value)) {
                    (Some(b"first-time"), _) => writer.put(b"time", value),
                    (Some(b"ttl"), Some(ms)) => {
                        writer.put(
                            b"original-expiration",
                            Value::String(ms.to_string().as_bytes()),
                        );
                    }
                    (Some(b"last-time") | None, _) => {}
                    (Some(name), _) => writer.put(name, value),
                }
            }
            Some(())
        })
    }

    fn value(&mut self, value: Value<'_>) -> Option<()> {
        let text;
        let field = match value {
            Value::List(items) | Value::Array(items) => return self.array(items, Self::value),
            Value::Map(map) => {
                return self.compound(b'F', |writer| {
                    writer.put_all(map);
                    Some(())
                });
            }
            Value::Described(described) => return self.value(described.value()),
            Value::Null => Field::Void,
            Value::Bool(value) => Field::Bool(value),
            Value::Ubyte(value) => Field::U8(value),
            Value::Ushort(value) => Field::U16(value),
            Value::Uint(value) => Field::U32(value),
            Value::Ulong(value) => Field::I64(value.cast_signed()),
            Value::Byte(value) => Field::I8(value),
            Value::Short(value) => Field::I16(value),
            Value::Int(value) => Field::I32(value),
            Value::Long(value) => Field::I64(value),
            Value::Float(value) => Field::F32(value),
            Value::Double(value) => Field::F64(value),
            Value::Timestamp(_) => Field::Timestamp(seconds(value).unwrap_or(0)),
            Value::Binary(bytes) | Value::String(bytes) | Value::Symbol(bytes) => {
                Field::LongStr(bytes)
            }
            Value::Decimal(bytes) => Field::Bytes(bytes),
            Value::Char(code) => {
                text = char::from_u32(code)
                    .unwrap_or(char::REPLACEMENT_CHARACTER)
                    .to_string();
                Field::LongStr(text.as_bytes())
            }
            Value::Uuid(uuid) => {
                text = uuid_text(uuid);
                Field::LongStr(text.as_bytes())
            }
        };
        self.field(field)
    }

    fn array(
        &mut self,
        items: Elements<'_>,
        write: fn(&mut Self, Value<'_>) -> Option<()>,
    ) -> Option<()> {
        self.compound(b'A', |writer| {
            items.iter().try_for_each(|item| write(writer, item))
        })
    }

    fn compound(&mut self, tag: u8, fill: impl FnOnce(&mut Self) -> Option<()>) -> Option<()> {
        self.out.extend_from_slice(&[tag, 0, 0, 0, 0]);
        let start = self.out.len();
        fill(self)?;
        let len = u32::try_from(self.out.len() - start).ok()?;
        self.out[start - 4..start].copy_from_slice(&len.to_be_bytes());
        self.check_limit()
    }

    fn field(&mut self, field: Field<'_>) -> Option<()> {
        field.encode(&mut self.out);
        self.check_limit()
    }

    fn check_limit(&mut self) -> Option<()> {
        if self.out.len() > self.limit {
            self.limit = 0;
            return None;
        }
        Some(())
    }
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

fn unsigned(value: Value<'_>) -> Option<u64> {
    if let Value::Ubyte(number) = value {
        Some(number.into())
    } else if let Value::Uint(number) = value {
        Some(number.into())
    } else if let Value::Ulong(number) = value {
        Some(number)
    } else {
        None
    }
}

fn seconds(value: Value<'_>) -> Option<u64> {
    let Value::Timestamp(ms) = value else {
        return None;
    };
    u64::try_from(ms / 1000).ok()
}

fn uuid_text(uuid: [u8; 16]) -> String {
    let mut digits = format!("{:032x}", u128::from_be_bytes(uuid));
    for position in [20, 16, 12, 8] {
        digits.insert(position, '-');
    }
    digits.insert_str(0, names::UUID_PREFIX);
    digits
}
