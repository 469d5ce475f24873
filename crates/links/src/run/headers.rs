//! Rewrites the properties of forwarded messages.

use crate::status::{End, Failure};
use bytes::Bytes;
use warren_amqp091::{OwnedTable, OwnedValue, Properties, Table, TableBuilder, Value};
use warren_amqp091_client::Message;
use warren_model::message::Native;

pub(super) fn parse(properties: &[u8]) -> Result<Properties<'_>, Failure> {
    Properties::parse(properties).map_err(|error| {
        End::Source.failure(format_args!("a message has invalid properties: {error}"))
    })
}

/// Encodes `properties` with other headers.
pub(super) fn encode(properties: Properties<'_>, headers: Option<Table<'_>>) -> Bytes {
    let mut encoded = Vec::new();
    Properties {
        headers,
        ..properties
    }
    .encode(&mut encoded);
    encoded.into()
}

/// Returns `message` with other properties and headers, in the forms of both protocols.
pub(super) fn rewrite(
    message: &Message,
    properties: Properties<'_>,
    headers: Option<Table<'_>>,
) -> Message {
    let align = || {
        let old = Properties::parse(&message.properties).ok()?;
        let new = Properties {
            headers,
            ..properties
        };
        warren_amqp10::align_native(Native::from_bytes(&message.native), &old, &new)
    };
    let native = (!message.native.is_empty()).then(align).flatten();
    Message {
        properties: encode(properties, headers),
        native: native.map_or_else(|| message.native.clone(), Bytes::from),
        ..message.clone()
    }
}

/// Removes the headers by which the default exchange would reach further queues, and keeps `CC`
/// under another name.
pub(super) fn without_extra_keys(message: Message) -> Message {
    const ORIGINAL_CC: &str = "x-original-cc";
    // The destination refuses properties that are invalid.
    let properties = Properties::parse(&message.properties).unwrap_or_default();
    let old = properties.headers.unwrap_or_default();
    if old.get("CC").is_none() && old.get("BCC").is_none() {
        return message;
    }
    let mut new = copy_without(old, &["CC", "BCC"]);
    if let Some(keys) = old.get("CC").filter(|_| old.get(ORIGINAL_CC).is_none()) {
        new.put_value(ORIGINAL_CC.as_bytes(), &keys);
    }
    rewrite(&message, properties, Some(new.as_table()))
}

/// Copies a table, except for the entries with the given keys.
pub(super) fn copy_without(table: Table<'_>, keys: &[&str]) -> TableBuilder {
    let mut copy = TableBuilder::new();
    for (key, value) in table
        .iter()
        .filter(|(key, _)| !keys.iter().any(|other| key == other))
    {
        copy.put_value(key.as_bytes(), &value);
    }
    copy
}

/// Returns the items of the array under `key`. Any other value counts as an empty array, because
/// publishers can set it.
pub(super) fn items<'a>(table: Table<'a>, key: &str) -> impl Iterator<Item = Value<'a>> + use<'a> {
    let array = if let Some(Value::Array(array)) = table.get(key) {
        Some(array)
    } else {
        None
    };
    array.into_iter().flat_map(|array| array.iter())
}

/// Returns an array of `first` followed by `rest`.
pub(super) fn prepend<'a>(first: OwnedTable, rest: impl Iterator<Item = Value<'a>>) -> OwnedValue {
    let rest = rest.map(|item| item.to_owned_value());
    OwnedValue::Array(std::iter::once(first.into()).chain(rest).collect())
}

/// Returns the integer under `key`, if `entry` is a table that has one.
pub(super) fn integer(entry: &Value<'_>, key: &str) -> Option<i128> {
    let Value::Table(entry) = entry else {
        return None;
    };
    entry.get(key)?.as_integer()
}
