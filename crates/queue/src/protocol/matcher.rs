//! Tests message records against an operator's [`Selector`].

use crate::protocol::search::Selector;
use memchr::memmem::Finder;
use std::str::FromStr;
use warren_amqp091::{Properties, Table, TableBuilder, Value};
use warren_model::long_id::LongId;
use warren_model::message::Message;

/// Precedes an AMQP 1.0 id of type `uuid` in the `message_id` and `correlation_id` properties.
const UUID_PREFIX: &[u8] = b"urn:uuid:";

/// A selector that is prepared for many messages.
#[derive(Debug)]
pub struct Matcher<'a> {
    selector: &'a Selector,
    /// `None` if the selector's table is malformed, in which case nothing matches.
    headers: Option<Table<'a>>,
    body: Option<Finder<'a>>,
}

impl<'a> Matcher<'a> {
    /// Prepares a selector.
    pub fn new(selector: &'a Selector) -> Self {
        Self {
            selector,
            headers: Table::parse(&selector.headers).ok(),
            body: selector.body_contains.as_deref().map(Finder::new),
        }
    }

    /// Whether a message meets all conditions.
    pub fn matches(&self, record: &[u8], age_ms: u64) -> bool {
        let Ok(message) = Message::read(record, 0) else {
            return self.selector.is_empty();
        };
        let selector = self.selector;
        (selector.min_age_ms..=selector.max_age_ms.unwrap_or(u64::MAX)).contains(&age_ms)
            && selector
                .routing_key
                .as_ref()
                .is_none_or(|key| key.as_bytes() == message.routing_key)
            && self.matches_properties(message.properties)
            && self
                .body
                .as_ref()
                .is_none_or(|text| text.find(message.body).is_some())
    }

    fn matches_properties(&self, encoded: &[u8]) -> bool {
        if self.selector.message_id.is_none() && self.selector.headers.is_empty() {
            return true;
        }
        let (Ok(properties), Some(headers)) = (Properties::parse(encoded), self.headers) else {
            return false;
        };
        let has_id = |kind: LongId, wanted: &[u8]| {
            kind.read(&properties)
                .is_some_and(|id| id == wanted || id.strip_prefix(UUID_PREFIX) == Some(wanted))
        };
        let (own, message_id) = (
            properties.headers.unwrap_or_default(),
            self.selector.message_id.as_ref(),
        );
        let has_conditions = headers.iter().all(|(name, wanted)| {
            if let Value::Bytes(id) = wanted {
                has_id(LongId::Correlation, id)
            } else {
                has_entry(own, name.as_bytes(), wanted)
            }
        });
        has_conditions
            && message_id.is_none_or(|wanted| has_id(LongId::Message, wanted.as_bytes()))
            // A reader of the queue must not learn the other recipients.
            && headers.get("BCC").is_none()
    }
}

impl Selector {
    /// Whether there are no conditions.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Adds a condition on the correlation id. The released format has no field for it, so it
    /// travels among the headers.
    #[must_use]
    pub fn with_correlation_id(mut self, id: &str) -> Self {
        let (mut entry, name) = (TableBuilder::new(), LongId::Correlation.header());
        entry.put_value(name.as_bytes(), &Value::Bytes(id.as_bytes()));
        self.headers.extend(entry.into_bytes());
        self
    }
}

fn has_entries(table: Table<'_>, wanted: Table<'_>) -> bool {
    wanted
        .iter()
        .all(|(name, wanted)| has_entry(table, name.as_bytes(), wanted))
}

fn has_entry(table: Table<'_>, name: &[u8], wanted: Value<'_>) -> bool {
    let found = table.iter().find(|(key, _)| key.as_bytes() == name);
    found.is_some_and(|(_, value)| is_equal(value, wanted))
}

/// Client libraries differ in the types that they choose, so a scalar equals its text.
fn is_equal(value: Value<'_>, wanted: Value<'_>) -> bool {
    match (value, wanted) {
        (Value::Void, Value::Void) => true,
        (Value::Table(table), Value::Table(wanted)) => {
            table.iter().count() == wanted.iter().count() && has_entries(table, wanted)
        }
        (Value::Array(items), Value::Array(wanted)) => {
            items.iter().count() == wanted.iter().count()
                && items
                    .iter()
                    .zip(wanted.iter())
                    .all(|(item, wanted)| is_equal(item, wanted))
        }
        (Value::LongStr(bytes) | Value::Bytes(bytes), Value::LongStr(text)) => bytes == text,
        (Value::Bool(flag), Value::LongStr(text)) => parses_to(text, &flag),
        (Value::F32(number), Value::LongStr(text)) => parses_to(text, &number),
        (Value::F64(number), Value::LongStr(text)) => parses_to(text, &number),
        (Value::Timestamp(seconds), Value::LongStr(text)) => parses_to(text, &seconds),
        (Value::Decimal { scale, value }, Value::LongStr(text)) => {
            parses_to(text, &(f64::from(value) / 10f64.powi(scale.into())))
        }
        (other, Value::LongStr(text)) => other.as_integer().is_some_and(|n| parses_to(text, &n)),
        (_, _) => false,
    }
}

fn parses_to<T: FromStr + PartialEq>(text: &[u8], value: &T) -> bool {
    std::str::from_utf8(text).is_ok_and(|text| text.parse::<T>().is_ok_and(|own| own == *value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::plain;
    use warren_amqp091::OwnedValue;

    #[test]
    fn header_matches_its_text_and_bcc_never_matches() {
        let text = |text: &str| OwnedValue::LongStr(text.into());
        let list = |item| OwnedValue::Array(vec![item]);
        for (name, value, wanted, expected) in [
            ("n", text("42"), text("42"), true),
            ("n", OwnedValue::I32(42), text("42"), true),
            ("n", OwnedValue::I64(420), text("42"), false),
            ("n", OwnedValue::F64(1.1), text("1.10"), true),
            ("n", text("1.1"), text("1.10"), false),
            ("n", OwnedValue::Bool(true), text("true"), true),
            ("n", OwnedValue::Void, text(""), false),
            ("n", list(OwnedValue::I32(1)), list(text("1")), true),
            ("n", list(text("a")), OwnedValue::Array(Vec::new()), false),
            ("BCC", list(text("a")), list(text("a")), false),
        ] {
            let selector = Selector {
                headers: plain(0).with_header(name, wanted).headers.to_bytes(),
                ..Selector::default()
            };
            let (matcher, message) = (Matcher::new(&selector), plain(1).with_header(name, value));
            assert_eq!(
                matcher.matches(&message.record(), 0),
                expected,
                "{message:?}"
            );
            assert!(!matcher.matches(&plain(1).record(), 0));
        }
    }
}
