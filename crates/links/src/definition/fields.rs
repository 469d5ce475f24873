//! Reads typed values from a JSON object, and refuses the keys that nobody has read.

use super::amqp10::Protocol;
use super::error::{DefinitionError, Problem};
use super::uri::{Uri, Uris};
use serde_json::{Map, Value};
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::time::Duration;
use warren_amqp091::{OwnedTable, OwnedValue, ShortStr, Table};

type Field<T> = Result<Option<T>, DefinitionError>;

/// The keys of a JSON object that have not been read yet. A null value counts as absent.
pub(super) struct Fields<'a>(Vec<(&'a str, &'a Value)>);

impl<'a> Fields<'a> {
    pub(super) fn new(value: &'a Value) -> Result<Self, DefinitionError> {
        let object = value.as_object();
        let object = object.ok_or_else(|| DefinitionError::of_value(Problem::NotAnObject))?;
        let present = object.iter().filter(|(_, value)| !value.is_null());
        Ok(Self(
            present.map(|(key, value)| (key.as_str(), value)).collect(),
        ))
    }

    /// Accepts `old` as another spelling of `new`, which wins if both are present.
    pub(super) fn alias(&mut self, old: &str, new: &'static str) {
        if let Some(value) = self.take(old)
            && self.0.iter().all(|(key, _)| *key != new)
        {
            self.0.push((new, value));
        }
    }

    pub(super) fn take(&mut self, key: &str) -> Option<&'a Value> {
        let index = self.0.iter().position(|(name, _)| *name == key)?;
        Some(self.0.remove(index).1)
    }

    pub(super) fn convert<T>(
        &mut self,
        key: &str,
        expected: impl Display,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Field<T> {
        let invalid =
            || DefinitionError::of_key(key, Problem::Expected(expected.to_string().into()));
        self.take(key)
            .map(|value| convert(value).ok_or_else(invalid))
            .transpose()
    }

    /// Reads a string that fits in an AMQP short string.
    pub(super) fn name(&mut self, key: &str) -> Field<String> {
        self.convert(key, "a string of at most 255 bytes", |value| {
            let text = value.as_str().filter(|text| text.len() <= ShortStr::MAX);
            text.map(str::to_owned)
        })
    }

    /// Reads the name of a queue, which cannot be empty.
    pub(super) fn queue(&mut self, key: &str) -> Field<String> {
        match self.name(key)? {
            Some(name) if name.is_empty() => Err(DefinitionError::of_key(key, Problem::Empty)),
            name => Ok(name),
        }
    }

    pub(super) fn flag(&mut self, key: &str) -> Result<bool, DefinitionError> {
        Ok(self
            .convert(key, "true or false", Value::as_bool)?
            .unwrap_or(false))
    }

    /// Reads a number as an integer. RabbitMQ accepts fractions, so they are rounded up.
    pub(super) fn integer<T>(&mut self, key: &str, range: RangeInclusive<T>) -> Field<T>
    where
        T: TryFrom<u64> + PartialOrd + Display,
    {
        let expected = format!("a number from {} to {}", range.start(), range.end());
        self.convert(key, expected, |value| {
            let rounded = || Some(value.as_f64().filter(|number| *number >= 0.0)?.ceil() as u64);
            T::try_from(value.as_u64().or_else(rounded)?)
                .ok()
                .filter(|number| range.contains(number))
        })
    }

    /// Reads a number of seconds, which may have a fraction.
    pub(super) fn seconds(&mut self, key: &str) -> Field<Duration> {
        let expected = format!("a number of seconds from 0 to {}", u32::MAX);
        self.convert(key, expected, |value| {
            let duration = Duration::try_from_secs_f64(value.as_f64()?).ok()?;
            (duration.as_secs() <= u32::MAX.into()).then_some(duration)
        })
    }

    pub(super) fn one_of(&mut self, key: &str, choices: &[&'static str]) -> Field<&'static str> {
        let expected = format!("one of {}", choices.join(", "));
        self.convert(key, expected, |value| {
            choices.iter().copied().find(|choice| value == choice)
        })
    }

    /// Reads an object as encoded field table entries.
    pub(super) fn table(&mut self, key: &str) -> Result<Vec<u8>, DefinitionError> {
        let entries = self.convert(key, "an object that is a valid field table", |value| {
            if is_empty_list(value) {
                return Some(Vec::new());
            }
            let entries = to_table(value.as_object()?)?.to_bytes();
            Table::parse(&entries).is_ok().then_some(entries)
        });
        Ok(entries?.unwrap_or_default())
    }

    /// Reads a required URI or list of URIs.
    pub(super) fn uris(&mut self, key: &str, protocol: &Protocol) -> Result<Uris, DefinitionError> {
        let invalid = |problem| DefinitionError::of_key(key, problem);
        let value = self.take(key).ok_or_else(|| invalid(Problem::Missing))?;
        let values = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        let parse = |value: &Value| {
            let text = value
                .as_str()
                .ok_or_else(|| invalid(Problem::Expected("a URI or a list of URIs".into())))?;
            Uri::parse(text)
                .and_then(|uri| uri.with_protocol(protocol))
                .map_err(|cause| invalid(Problem::Uri(cause)))
        };
        Uris::new(values.iter().map(parse).collect::<Result<_, _>>()?)
            .ok_or_else(|| invalid(Problem::EmptyList))
    }

    /// Fails if a key has not been read.
    pub(super) fn finish(self) -> Result<(), DefinitionError> {
        match self.0.first() {
            Some((key, _)) => Err(DefinitionError::of_key(key, Problem::Unknown)),
            None => Ok(()),
        }
    }
}

/// RabbitMQ exports an empty object as an empty list.
pub(super) fn is_empty_list(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

fn to_table(object: &Map<String, Value>) -> Option<OwnedTable> {
    let entry = |(key, value): (&String, &Value)| {
        ShortStr::new(key.as_bytes())?;
        Some((key.clone(), to_field(value)?))
    };
    object.iter().map(entry).collect()
}

fn to_field(value: &Value) -> Option<OwnedValue> {
    Some(match value {
        Value::Null => OwnedValue::Void,
        Value::Bool(flag) => (*flag).into(),
        Value::Number(number) if number.is_f64() => number.as_f64()?.into(),
        Value::Number(number) => number.as_i64()?.into(),
        Value::String(text) => text.as_str().into(),
        Value::Array(items) => {
            OwnedValue::Array(items.iter().map(to_field).collect::<Option<_>>()?)
        }
        Value::Object(object) => to_table(object)?.into(),
    })
}
