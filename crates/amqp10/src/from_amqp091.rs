//! Converts an AMQP 0-9-1 message to AMQP 1.0 sections, with the same types as RabbitMQ.

use crate::encode::Encoder;
use crate::names::{self, header, property};
use crate::outgoing::{DeliveryCounts, write_head};
use crate::sections::{Body, SectionKind};
use crate::value::{MAX_NESTING, Value};
use percent_encoding::percent_encode;
use warren_amqp091::{Array, Properties, ShortStr, Table, Value as Field};
use warren_model::URL_ESCAPED;
use warren_model::message::Message;

/// Longer header values become binary, which saves checking them for UTF-8.
const STRING_MAX: usize = 4096;
/// A decimal with more places gets an exponent. Its zeros could otherwise make a delivery 40 times
/// larger than the record that flow control has counted.
const PLAIN_SCALE_MAX: u8 = 18;

/// Appends the AMQP 1.0 encoding of `message` to `out`, for a consumer of the stream protocol.
pub fn from_amqp091(message: &Message<'_>, out: &mut Vec<u8>) {
    if !message.native.is_empty() {
        let rest = write_head(message, DeliveryCounts::default(), out);
        return rest.iter().for_each(|part| out.extend_from_slice(part));
    }
    let properties = Properties::parse(message.properties).unwrap_or_default();
    let (kind, needs_framing) = type_and_framing(&properties, message.body);
    let mut encoder = Encoder::new(out);
    encoder
        .descriptor(SectionKind::Header.descriptor())
        .fields(&header_fields(&properties));
    write_annotations(message, kind, properties.headers, &mut encoder);
    write_bare_properties(&properties, out);
    if needs_framing {
        Encoder::new(out)
            .descriptor(SectionKind::Data.descriptor())
            .value(Value::Binary(message.body));
    } else {
        out.extend_from_slice(message.body);
    }
}

/// Writes a field table as a map with string keys.
pub fn table_to_map(table: Table<'_>, encoder: &mut Encoder<'_>) {
    encoder.map(|map| {
        for (name, value) in table {
            write_field(value, 2, map.value(text(name.as_bytes())));
        }
    });
}

/// Returns the value for `x-basic-type`, and whether the body must be wrapped in a data section.
pub(crate) fn type_and_framing<'a>(
    properties: &Properties<'a>,
    body: &[u8],
) -> (Option<&'a [u8]>, bool) {
    match bytes(properties.kind) {
        Some(names::ENCODED_BODY_TYPE) if Body::parse(body).is_ok() => (None, false),
        kind => (kind, true),
    }
}

/// Appends the properties and application-properties sections, unless they are empty.
pub(crate) fn write_bare_properties(properties: &Properties<'_>, out: &mut Vec<u8>) {
    let mut encoder = Encoder::new(out);
    write_properties(properties, &mut encoder);
    write_application_properties(properties.headers.unwrap_or_default(), &mut encoder);
}

pub(crate) fn header_fields(properties: &Properties<'_>) -> [Value<'static>; header::FIELDS] {
    let mut fields = [Value::Null; header::FIELDS];
    fields[header::DURABLE] = Value::Bool(properties.delivery_mode == Some(2));
    fields[header::PRIORITY] = properties.priority.map(Value::Ubyte).unwrap_or_default();
    fields[header::TTL] = bytes(properties.expiration)
        .and_then(ttl)
        .unwrap_or_default();
    fields
}

fn write_annotations(
    message: &Message<'_>,
    kind: Option<&[u8]>,
    headers: Option<Table<'_>>,
    encoder: &mut Encoder<'_>,
) {
    encoder.descriptor(SectionKind::MessageAnnotations.descriptor());
    encoder.map(|map| {
        map.value(Value::Symbol(names::EXCHANGE))
            .value(text(message.exchange));
        map.value(Value::Symbol(names::ROUTING_KEY))
            .value(text(message.routing_key));
        if let Some(kind) = kind {
            map.value(Value::Symbol(names::BASIC_TYPE))
                .value(text(kind));
        }
        for (name, value) in headers.unwrap_or_default() {
            match (name.as_bytes(), value) {
                (names::EXCHANGE | names::ROUTING_KEY | names::BASIC_TYPE | names::CC, _) => {}
                (b"CC", Field::Array(_)) => {
                    write_field(value, 0, map.value(Value::Symbol(names::CC)))
                }
                (names::DEATH_HEADER, Field::Array(deaths)) => {
                    write_deaths(deaths, map.value(Value::Symbol(names::DEATH_ANNOTATION)));
                }
                (name @ [b'x', b'-', ..], _) => {
                    write_field(value, 0, map.value(Value::Symbol(name)))
                }
                _ => {}
            }
        }
    });
}

fn write_properties(properties: &Properties<'_>, encoder: &mut Encoder<'_>) {
    let reply_to = bytes(properties.reply_to).map(|queue| {
        let escaped = percent_encode(queue, URL_ESCAPED).flat_map(str::bytes);
        let prefix = names::QUEUE_ADDRESS_PREFIX.iter().copied();
        prefix.chain(escaped).collect::<Vec<u8>>()
    });
    let utf8 = |property: Option<_>| bytes(property.filter(ShortStr::is_utf8));
    let mut fields = [None; property::FIELDS];
    fields[property::MESSAGE_ID] = bytes(properties.message_id).map(identifier);
    fields[property::USER_ID] = bytes(properties.user_id).map(Value::Binary);
    fields[property::REPLY_TO] = reply_to.as_deref().map(Value::String);
    fields[property::CORRELATION_ID] = bytes(properties.correlation_id).map(identifier);
    fields[property::CONTENT_TYPE] = utf8(properties.content_type).map(Value::Symbol);
    fields[property::CONTENT_ENCODING] = utf8(properties.content_encoding).map(Value::Symbol);
    fields[property::CREATION_TIME] = properties.timestamp.map(timestamp);
    fields[property::GROUP_ID] = utf8(properties.app_id).map(Value::String);
    if fields.iter().any(Option::is_some) {
        encoder
            .descriptor(SectionKind::Properties.descriptor())
            .fields(&fields.map(Option::unwrap_or_default));
    }
}

/// Writes the headers that are not annotations. Application properties hold only simple values.
fn write_application_properties(headers: Table<'_>, encoder: &mut Encoder<'_>) {
    let is_application_property = |(name, value): &(ShortStr<'_>, Field<'_>)| {
        let is_compound = matches!(value, Field::Array(_) | Field::Table(_));
        !is_compound && !names::is_annotation(name.as_bytes()) && *name != "BCC" && name.is_utf8()
    };
    let mut simple = headers.iter().filter(is_application_property).peekable();
    if simple.peek().is_some() {
        encoder.descriptor(SectionKind::ApplicationProperties.descriptor());
        encoder.map(|map| {
            for (name, value) in simple {
                write_field(value, 0, map.value(Value::String(name.as_bytes())));
            }
        });
    }
}

pub(crate) fn write_deaths(deaths: Array<'_>, encoder: &mut Encoder<'_>) {
    let tables = deaths.iter().filter_map(|death| {
        let Field::Table(table) = death else {
            return None;
        };
        Some(table)
    });
    encoder.map_array(tables, |death, map| {
        for (name, value) in named_entries(death) {
            let mut put = |name: &[u8], value| {
                map.value(Value::Symbol(name)).value(value);
            };
            match (name.as_bytes(), value) {
                (b"reason", Field::LongStr(reason)) => put(b"reason", symbol_or_text(reason)),
                (b"count", Field::I64(count)) => put(b"count", Value::Ulong(count.cast_unsigned())),
                (b"time", Field::Timestamp(seconds)) => {
                    put(b"first-time", timestamp(seconds));
                    put(b"last-time", timestamp(seconds));
                }
                (b"original-expiration", Field::LongStr(ms)) => {
                    put(b"ttl", ttl(ms).unwrap_or_default())
                }
                (b"routing-keys", Field::Array(keys)) => {
                    let keys = keys.iter().filter_map(|key| {
                        let Field::LongStr(key) = key else {
                            return None;
                        };
                        std::str::from_utf8(key).is_ok().then_some(key)
                    });
                    map.value(Value::Symbol(b"routing-keys")).string_array(keys);
                }
                (name, _) => write_field(value, 2, map.value(symbol_or_text(name))),
            }
        }
    });
}

/// Writes a header value that is nested `depth` levels deep.
pub(crate) fn write_field(field: Field<'_>, depth: usize, encoder: &mut Encoder<'_>) {
    let decimal;
    let value = match field {
        // The section's descriptor and map take two levels.
        Field::Array(_) | Field::Table(_) if depth + 2 >= MAX_NESTING => Value::Null,
        Field::Array(array) => {
            return encoder.list(|list| {
                array
                    .iter()
                    .for_each(|item| write_field(item, depth + 1, list));
            });
        }
        Field::Table(table) => {
            return encoder.map(|map| {
                for (name, value) in named_entries(table) {
                    write_field(value, depth + 1, map.value(symbol_or_text(name.as_bytes())));
                }
            });
        }
        Field::Bool(value) => Value::Bool(value),
        Field::I8(value) => Value::Byte(value),
        Field::U8(value) => Value::Ubyte(value),
        Field::I16(value) => Value::Short(value),
        Field::U16(value) => Value::Ushort(value),
        Field::I32(value) => Value::Int(value),
        Field::U32(value) => Value::Uint(value),
        Field::I64(value) | Field::L64(value) => Value::Long(value),
        Field::F32(value) => Value::Float(value),
        Field::F64(value) => Value::Double(value),
        Field::Decimal { scale, value } => {
            decimal = decimal_text(scale, value);
            Value::String(decimal.as_bytes())
        }
        Field::LongStr(bytes) => text(bytes),
        Field::Timestamp(seconds) => timestamp(seconds),
        Field::Void => Value::Null,
        Field::Bytes(bytes) => Value::Binary(bytes),
    };
    encoder.value(value);
}

/// Iterates the entries whose names are text. Proton cannot decode a map with a binary key.
fn named_entries(table: Table<'_>) -> impl Iterator<Item = (ShortStr<'_>, Field<'_>)> {
    table
        .into_iter()
        .filter(|(name, _)| text(name.as_bytes()).as_text().is_some())
}

fn decimal_text(scale: u8, value: u32) -> String {
    if scale > PLAIN_SCALE_MAX {
        return format!("{value}E-{scale}");
    }
    let scale = usize::from(scale);
    let mut digits = format!("{value:0width$}", width = scale + 1);
    if scale > 0 {
        digits.insert(digits.len() - scale, '.');
    }
    digits
}

fn bytes(property: Option<ShortStr<'_>>) -> Option<&[u8]> {
    property.map(|text| text.as_bytes())
}

/// Returns a string if `bytes` is text, and a binary otherwise.
pub(crate) fn text(bytes: &[u8]) -> Value<'_> {
    if bytes.len() <= STRING_MAX && !bytes.contains(&0) && std::str::from_utf8(bytes).is_ok() {
        Value::String(bytes)
    } else {
        Value::Binary(bytes)
    }
}

/// Returns a symbol if `name` is ASCII. Proton cannot decode a message with any other symbol.
pub(crate) fn symbol_or_text(name: &[u8]) -> Value<'_> {
    if name.is_ascii() {
        Value::Symbol(name)
    } else {
        text(name)
    }
}

fn identifier(id: &[u8]) -> Value<'_> {
    parse_uuid(id).map_or_else(|| text(id), Value::Uuid)
}

fn parse_uuid(id: &[u8]) -> Option<[u8; 16]> {
    let uuid = std::str::from_utf8(id)
        .ok()?
        .strip_prefix(names::UUID_PREFIX)?;
    let is_canonical = uuid.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    let mut digits = uuid.chars().filter(|c| *c != '-');
    let number = digits.try_fold(0u128, |n, c| Some(n << 4 | u128::from(c.to_digit(16)?)))?;
    is_canonical.then(|| number.to_be_bytes())
}

fn timestamp(seconds: u64) -> Value<'static> {
    Value::Timestamp(i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX))
}

fn ttl(expiration: &[u8]) -> Option<Value<'static>> {
    let ms: u64 = std::str::from_utf8(expiration).ok()?.parse().ok()?;
    Some(Value::Uint(u32::try_from(ms).unwrap_or(u32::MAX)))
}
