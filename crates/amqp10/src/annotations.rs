//! Builds the message annotations of a delivery.
//!
//! Queues record deaths, delays, offsets and the annotations of `modified` only in a record's AMQP
//! 0-9-1 headers. To find those changes, the publisher's sections are converted again and compared
//! with the headers. A header that differs replaces the publisher's annotation, and every other
//! annotation keeps its value and type.

use crate::encode::Encoder;
use crate::from_amqp091::{symbol_or_text, text, write_deaths, write_field};
use crate::headers::HeaderWriter;
use crate::names;
use crate::native::NativeSections;
use crate::outgoing::DeliveryCounts;
use crate::sections::SectionKind;
use crate::value::{Elements, Value};
use std::collections::BTreeMap;
use warren_amqp091::{Table, Value as Field};
use warren_model::message::Message;

/// The annotations of a stored message.
#[derive(Default)]
pub(crate) struct Annotations<'a> {
    /// The map that an AMQP 1.0 publisher sent.
    published: Elements<'a>,
    /// Header values by the name of their annotation. They take precedence.
    headers: BTreeMap<&'a [u8], Field<'a>>,
    /// Whether the message is from an AMQP 1.0 publisher.
    is_native: bool,
}

impl<'a> Annotations<'a> {
    /// Returns the annotations of an AMQP 0-9-1 message whose `type` property is `kind`.
    pub(crate) fn convert(kind: Option<&'a [u8]>, headers: Table<'a>) -> Self {
        let mut headers = by_annotation_name(headers);
        headers.extend(kind.map(|kind| (names::BASIC_TYPE, Field::LongStr(kind))));
        Self {
            headers,
            ..Self::default()
        }
    }

    /// Returns the annotations of an AMQP 1.0 message whose record now has these headers.
    pub(crate) fn merge(native: NativeSections<'a>, headers: Table<'a>) -> Self {
        let mut headers = by_annotation_name(headers);
        if headers.is_empty() && !native.has_annotations() {
            return Self::default();
        }
        let sections = native.sections();
        let mut converted = HeaderWriter::for_link(&sections);
        converted.put_sections(&sections);
        let original = by_annotation_name(converted.table());
        // A client that copies a stream may have sent an equal offset as an application property.
        headers.retain(|name, value| {
            matches!((*name, *value), (names::STREAM_OFFSET, Field::I64(_)))
                || original.get(name).is_none_or(|old| *old != *value)
        });
        Self {
            published: sections.annotations,
            headers,
            is_native: true,
        }
    }

    /// Appends the section, with the message's route and its counts of returns and failures.
    pub(crate) fn write(&self, message: &Message<'_>, counts: DeliveryCounts, out: &mut Vec<u8>) {
        let is_replaced =
            |name: &[u8]| names::PER_DELIVERY.contains(&name) || self.headers.contains_key(name);
        let mut encoder = Encoder::new(out);
        encoder.descriptor(SectionKind::MessageAnnotations.descriptor());
        encoder.map(|map| {
            map.value(Value::Symbol(names::EXCHANGE))
                .value(text(message.exchange));
            map.value(Value::Symbol(names::ROUTING_KEY))
                .value(text(message.routing_key));
            for (name, count) in [
                (names::ACQUIRED_COUNT, counts.returns),
                (names::DELIVERY_COUNT, counts.failures),
            ] {
                if count > 0 {
                    map.value(Value::Symbol(name))
                        .value(Value::Long(count.into()));
                }
            }
            for (key, value) in self.published.pairs() {
                if !key.as_text().is_some_and(is_replaced) {
                    map.value(key.as_text().map_or(key, symbol_or_text))
                        .value(value);
                }
            }
            for (name, value) in &self.headers {
                let is_from_amqp10 = self.is_native || name.starts_with(b"x-opt-");
                write_header(name, *value, is_from_amqp10, map);
            }
        });
    }
}

fn write_header(name: &[u8], value: Field<'_>, is_from_amqp10: bool, map: &mut Encoder<'_>) {
    map.value(Value::Symbol(name));
    match (name, value) {
        (names::DEATH_ANNOTATION, Field::Array(deaths)) => write_deaths(deaths, map),
        (names::RECEIVED_TIME_ANNOTATION, Field::I64(ms)) => {
            map.value(Value::Timestamp(ms));
        }
        // A long AMQP 0-9-1 string becomes binary, but a receiver's stack trace must stay text.
        (_, Field::LongStr(bytes))
            if is_from_amqp10 && str::from_utf8(bytes).is_ok_and(|s| !s.contains('\0')) =>
        {
            map.value(Value::String(bytes));
        }
        _ => write_field(value, 0, map),
    }
}

/// Returns the headers that correspond to annotations. If a name repeats, the last value applies,
/// because the broker appends its headers.
fn by_annotation_name(headers: Table<'_>) -> BTreeMap<&[u8], Field<'_>> {
    let mut found = BTreeMap::new();
    for (header, value) in headers {
        let name = match (header.as_bytes(), value) {
            (b"CC", Field::Array(_)) => names::CC,
            (names::DEATH_HEADER, Field::Array(_)) => names::DEATH_ANNOTATION,
            (names::RECEIVED_TIME_HEADER, Field::I64(_)) => names::RECEIVED_TIME_ANNOTATION,
            (names::BASIC_TYPE | names::CC, _) => continue,
            (name, _) if names::PER_DELIVERY.contains(&name) => continue,
            (name, _) if names::is_annotation(name) => name,
            _ => continue,
        };
        found.insert(name, value);
    }
    found
}
