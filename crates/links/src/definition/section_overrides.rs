//! The AMQP 1.0 properties and annotations that a shovel replaces.

use super::DefinitionError;
use super::error::Problem;
use super::fields::{Fields, is_empty_list};
use warren_amqp10::{Amendment, Value};

type Entries = Vec<(String, String)>;

const PROPERTIES_KEY: &str = "dest-properties";
const ANNOTATIONS_KEY: &str = "dest-message-annotations";

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SectionOverrides {
    properties: Entries,
    application_properties: Entries,
    annotations: Entries,
}

impl SectionOverrides {
    /// Returns `None` if the definition replaces nothing.
    pub(super) fn parse(fields: &mut Fields<'_>) -> Result<Option<Self>, DefinitionError> {
        let overrides = Self {
            properties: entries(fields, PROPERTIES_KEY)?,
            application_properties: entries(fields, "dest-application-properties")?,
            annotations: entries(fields, ANNOTATIONS_KEY)?,
        };
        let invalid = |key, text: &'static str| {
            Err(DefinitionError::of_key(key, Problem::Expected(text.into())))
        };
        if overrides
            .properties
            .iter()
            .any(|entry| property(entry).is_none())
        {
            return invalid(
                PROPERTIES_KEY,
                "an object of AMQP 1.0 properties, such as subject or content_type",
            );
        }
        if overrides
            .annotations
            .iter()
            .any(|(key, _)| !key.starts_with("x-"))
        {
            return invalid(ANNOTATIONS_KEY, "an object whose keys start with x-");
        }
        Ok((overrides != Self::default()).then_some(overrides))
    }

    pub(super) fn sets_user_id(&self) -> bool {
        self.properties.iter().any(|(key, _)| key == "user_id")
    }

    pub(crate) fn amendment(&self) -> Amendment<'_> {
        Amendment {
            properties: self.properties.iter().filter_map(property).collect(),
            application_properties: self.application_properties.iter().map(text).collect(),
            annotations: self.annotations.iter().map(text).collect(),
        }
    }
}

fn entries(fields: &mut Fields<'_>, key: &str) -> Result<Entries, DefinitionError> {
    let entries = fields.convert(key, "an object of strings", |value| {
        if is_empty_list(value) {
            return Some(Vec::new());
        }
        let pairs = value.as_object()?.iter();
        pairs
            .map(|(key, value)| Some((key.clone(), value.as_str()?.to_owned())))
            .collect()
    });
    Ok(entries?.unwrap_or_default())
}

fn text((key, value): &(String, String)) -> (&[u8], Value<'_>) {
    (key.as_bytes(), Value::String(value.as_bytes()))
}

/// Returns a property's position in its section, and its typed value.
fn property((name, value): &(String, String)) -> Option<(usize, Value<'_>)> {
    let bytes = value.as_bytes();
    Some(match name.as_str() {
        "message_id" => (0, Value::String(bytes)),
        "user_id" => (1, Value::Binary(bytes)),
        "to" => (2, Value::String(bytes)),
        "subject" => (3, Value::String(bytes)),
        "reply_to" => (4, Value::String(bytes)),
        "correlation_id" => (5, Value::String(bytes)),
        "content_type" => (6, Value::Symbol(bytes)),
        "content_encoding" => (7, Value::Symbol(bytes)),
        "absolute_expiry_time" => (8, Value::Timestamp(value.parse().ok()?)),
        "creation_time" => (9, Value::Timestamp(value.parse().ok()?)),
        "group_id" => (10, Value::String(bytes)),
        "group_sequence" => (11, Value::Uint(value.parse().ok()?)),
        "reply_to_group_id" => (12, Value::String(bytes)),
        _ => return None,
    })
}
