//! Reads the fields of a management request's body.

use super::error::RequestError;
use crate::address::within_limit;
use std::collections::BTreeSet;
use warren_amqp10::{Elements, Value, map_to_table};
use warren_amqp091::Table;
use warren_session_host::NAME_MAX;

/// Maximum size of converted arguments. It is the default frame size, which limits them in AMQP
/// 0-9-1.
const ARGUMENTS_MAX: usize = 128 << 10;

/// A body that is a map of known fields. A null field counts as absent.
pub(super) struct Fields<'a>(Elements<'a>);

impl<'a> Fields<'a> {
    pub(super) fn parse(body: Value<'a>, known: &[&str]) -> Result<Self, RequestError> {
        let map =
            as_map(body).ok_or_else(|| RequestError::bad_request("the body must be a map"))?;
        let mut names = map.pairs().map(|(key, _)| key.as_str().unwrap_or_default());
        match names.find(|name| !known.contains(name)) {
            None => Ok(Self(map)),
            Some(name) => Err(RequestError::bad_request(format!(
                "unknown field '{name:.100}'; expected {}",
                known.join(", ")
            ))),
        }
    }

    pub(super) fn flag(&self, name: &str, default: bool) -> Result<bool, RequestError> {
        match self.get(name) {
            None => Ok(default),
            Some(Value::Bool(value)) => Ok(value),
            Some(_) => Err(invalid(name, "a boolean")),
        }
    }

    pub(super) fn text(&self, name: &str) -> Result<Option<String>, RequestError> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let text = value.as_str().ok_or_else(|| invalid(name, "a string"))?;
        Ok(Some(within_limit(text)?.to_owned()))
    }

    /// Returns the field `arguments` as raw field table entries.
    pub(super) fn arguments(&self) -> Result<Vec<u8>, RequestError> {
        const FIELD: &str = "arguments";
        let is_name = |key: Value<'_>| key.as_str().is_some_and(|key| key.len() <= NAME_MAX);
        let map = as_map(self.get(FIELD).unwrap_or_default())
            .filter(|map| map.pairs().all(|(key, _)| is_name(key)))
            .ok_or_else(|| invalid(FIELD, "a map with string keys of at most 255 bytes"))?;
        let table = map_to_table(map)
            .filter(|table| table.len() <= ARGUMENTS_MAX)
            .ok_or_else(|| invalid(FIELD, "at most 128 KiB as an AMQP 0-9-1 table"))?;
        // The conversion omits some values, which would lift a limit or widen a binding unnoticed.
        let entries = Table::parse(&table).unwrap_or_default();
        let keys: BTreeSet<_> = entries.iter().map(|(key, _)| key.as_bytes()).collect();
        if keys.len() < map.pairs().count() {
            return Err(invalid(
                FIELD,
                "a map with distinct keys and values that AMQP 0-9-1 can express",
            ));
        }
        Ok(table)
    }

    fn get(&self, name: &str) -> Option<Value<'a>> {
        let value = self.0.get(name.as_bytes());
        value.filter(|value| *value != Value::Null)
    }
}

fn as_map(value: Value<'_>) -> Option<Elements<'_>> {
    if let Value::Map(map) = value {
        return Some(map);
    }
    (value == Value::Null).then(Elements::default)
}

fn invalid(field: &str, expected: &str) -> RequestError {
    RequestError::bad_request(format!("field '{field}' must be {expected}"))
}
