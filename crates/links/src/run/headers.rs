//! Rewrites the properties of forwarded messages.

use crate::status::{End, Failure};
use bytes::Bytes;
use warren_protocol::{OwnedTable, OwnedValue, Properties, Table, TableBuilder, Value};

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
