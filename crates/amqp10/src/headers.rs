//! Converts AMQP 1.0 annotations, application properties and maps to AMQP 0-9-1 field tables.

use crate::names::{self, property};
use crate::sections::Sections;
use crate::value::{Elements, Value};
use std::borrow::Cow;
use std::collections::BTreeSet;
use warren_amqp091::{ShortStr, Table, Value as Field};
use warren_model::long_id::LongId;

/// The converted headers may be this many times larger than their source, plus [`HEADERS_SLACK`].
/// Only an array whose elements occupy no bytes can exceed that.
const HEADERS_GROWTH: usize = 10;
const HEADERS_SLACK: usize = 4096;

/// The variant of the conversion, which depends on how the message was published.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// An entry from the stream protocol, which is converted for each consumer.
    Stream,
    /// A transfer on an AMQP 1.0 link, whose headers are routed and stored.
    Link,
}

/// Converts a map to field table entries. Returns `None` if they would be far larger than the map.
#[must_use]
pub fn map_to_table(map: Elements<'_>) -> Option<Vec<u8>> {
    let mut writer = HeaderWriter::for_input(Dialect::Link, map.bytes.len());
    writer.put_all(map);
    (!writer.is_full && Table::parse(&writer.out).is_ok()).then_some(writer.out)
}

/// Encodes the entries of a headers table. A value that would exceed the limit is left out, as are
/// all values after it, which bounds the work too.
pub(crate) struct HeaderWriter {
    pub(crate) dialect: Dialect,
    out: Vec<u8>,
    limit: usize,
    is_full: bool,
}

impl HeaderWriter {
    pub(crate) const fn new(dialect: Dialect, limit: usize) -> Self {
        Self {
            dialect,
            out: Vec::new(),
            limit,
            is_full: false,
        }
    }

    /// Creates a writer whose limit is proportional to `len` bytes of input.
    pub(crate) const fn for_input(dialect: Dialect, len: usize) -> Self {
        Self::new(dialect, len.saturating_mul(HEADERS_GROWTH) + HEADERS_SLACK)
    }

    /// Creates a writer whose output depends only on the sections that a native part keeps.
    pub(crate) fn for_link(sections: &Sections<'_>) -> Self {
        let kept = [
            sections.annotations,
            sections.properties,
            sections.application_properties,
        ];
        Self::for_input(
            Dialect::Link,
            kept.iter().map(|section| section.bytes.len()).sum(),
        )
    }

    pub(crate) fn table(&self) -> Table<'_> {
        Table::parse(&self.out).unwrap_or_default()
    }

    /// Returns the number of bytes that remain within the limit.
    pub(crate) fn room(&self) -> usize {
        self.limit.saturating_sub(self.out.len())
    }

    /// Returns the limit if it caused a value to be left out.
    pub(crate) fn exceeded_limit(&self) -> Option<usize> {
        self.is_full.then_some(self.limit)
    }

    /// Writes a message's headers, and returns its `message_id` and `correlation_id` properties.
    pub(crate) fn put_sections<'a>(
        &mut self,
        sections: &Sections<'a>,
    ) -> [Option<Cow<'a, [u8]>>; 2] {
        let fields: [_; property::FIELDS] = sections.properties.fields();
        let message_id = self.identifier(LongId::Message, fields[property::MESSAGE_ID]);
        let correlation_id = self.identifier(LongId::Correlation, fields[property::CORRELATION_ID]);
        if let (Dialect::Link, Some(group)) = (self.dialect, fields[property::GROUP_ID].as_text()) {
            self.identifier(LongId::Group, Value::String(group));
        }
        match self.dialect {
            Dialect::Stream => self.put_stream_properties(sections.application_properties),
            Dialect::Link => self.put_application_properties(sections),
        }
        self.put_annotations(sections.annotations);
        [message_id, correlation_id]
    }

    /// Returns the property for an identifier. One that does not fit in a short string becomes a
    /// header instead.
    fn identifier<'a>(&mut self, kind: LongId, id: Value<'a>) -> Option<Cow<'a, [u8]>> {
        let name = kind.header().as_bytes();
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

    fn put_stream_properties(&mut self, properties: Elements<'_>) {
        for (key, value) in properties.pairs() {
            match key.as_text() {
                Some(name @ (b"CC" | b"BCC")) => self.put_routing_keys(name, value),
                Some(name) => self.put(name, value),
                None => {}
            }
        }
    }

    /// Leaves out a value that is not a list, because a shovel could never publish the message.
    fn put_routing_keys(&mut self, name: &[u8], keys: Value<'_>) {
        if let Value::List(_) | Value::Array(_) = keys {
            self.put(name, keys);
        }
    }

    /// Leaves out `CC` and `BCC`, which would route the message, and the names of annotations.
    fn put_application_properties(&mut self, sections: &Sections<'_>) {
        let annotations = sections.annotations.pairs();
        let taken: BTreeSet<_> = annotations.filter_map(|(key, _)| key.as_text()).collect();
        for (key, value) in sections.application_properties.pairs() {
            match key.as_text() {
                Some(b"CC" | b"BCC") | None => {}
                Some(name) if taken.contains(name) => {}
                Some(name) => self.put(name, value),
            }
        }
    }

    fn put_annotations(&mut self, annotations: Elements<'_>) {
        let is_link = self.dialect == Dialect::Link;
        for (key, value) in annotations.pairs() {
            match (key.as_text().unwrap_or_default(), value) {
                (
                    names::EXCHANGE | names::ROUTING_KEY | names::BASIC_TYPE | names::DEATH_HEADER,
                    _,
                ) => {}
                (name, _) if is_link && name.starts_with(names::BASIC_PREFIX) => {}
                (names::RECEIVED_TIME_ANNOTATION, Value::Timestamp(ms)) if is_link => {
                    self.put(names::RECEIVED_TIME_HEADER, Value::Long(ms));
                }
                (names::CC, _) => self.put_routing_keys(b"CC", value),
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

    pub(crate) fn put(&mut self, name: &[u8], value: Value<'_>) {
        if self.can_express(value) {
            self.entry(name, |writer| writer.value(value));
        }
    }

    fn can_express(&self, value: Value<'_>) -> bool {
        self.dialect == Dialect::Stream || !is_non_finite(value)
    }

    /// Appends a table entry, unless `write` exceeds the limit. It must not fail for another reason,
    /// because the limit would not bound the work for discarded bytes.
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
        if !self.can_express(value) {
            return self.field(Field::Void);
        }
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
        self.is_full |= self.out.len() > self.limit;
        (!self.is_full).then_some(())
    }
}

/// Erlang clients cannot decode NaN or an infinity.
fn is_non_finite(value: Value<'_>) -> bool {
    matches!(value, Value::Float(n) if !n.is_finite())
        || matches!(value, Value::Double(n) if !n.is_finite())
}

pub(crate) fn unsigned(value: Value<'_>) -> Option<u64> {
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

pub(crate) fn seconds(value: Value<'_>) -> Option<u64> {
    let Value::Timestamp(ms) = value else {
        return None;
    };
    u64::try_from(ms / 1000).ok()
}

/// Formats a UUID as a URN.
#[must_use]
pub fn uuid_text(uuid: [u8; 16]) -> String {
    let mut digits = format!("{:032x}", u128::from_be_bytes(uuid));
    for position in [20, 16, 12, 8] {
        digits.insert(position, '-');
    }
    digits.insert_str(0, names::UUID_PREFIX);
    digits
}
