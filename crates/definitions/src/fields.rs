//! Typed access to the fields of a JSON object.

use crate::Invalid;
use crate::names::check_name;
use serde_json::{Map, Value};

/// The body of a request, or an entry of a definitions file.
#[derive(Clone, Copy, Debug)]
pub struct Fields<'a>(pub &'a Map<String, Value>);

impl<'a> Fields<'a> {
    /// Returns a required field that must fit in an AMQP short string.
    pub fn name(self, key: &str) -> Result<String, Invalid> {
        let name = self.required_str(key)?;
        check_name(key, name)?;
        Ok(name.to_owned())
    }

    /// Returns a required string field.
    pub fn required_str(self, key: &str) -> Result<&'a str, Invalid> {
        self.optional_str(key)?
            .ok_or_else(|| Invalid::new(format!("key_missing: {key}")))
    }

    /// Returns an optional string field.
    pub fn optional_str(self, key: &str) -> Result<Option<&'a str>, Invalid> {
        match self.0.get(key) {
            None | Some(Value::Null) => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) if warren_model::redact::is_secret_key(key) => {
                Err(Invalid::new(format!("{key} must be a string")))
            }
            Some(other) => Err(Invalid::new(format!("{key} must be a string, not {other}"))),
        }
    }

    /// Returns a boolean field, which may also be given as a string. Defaults to false.
    pub fn flag(self, key: &str) -> Result<bool, Invalid> {
        self.flag_or(key, false)
    }

    /// Returns a boolean field, which may also be given as a string, or `default` if it is absent.
    pub fn flag_or(self, key: &str, default: bool) -> Result<bool, Invalid> {
        match self.0.get(key) {
            None | Some(Value::Null) => Ok(default),
            Some(Value::Bool(value)) => Ok(*value),
            Some(Value::String(text)) if text == "true" => Ok(true),
            Some(Value::String(text)) if text == "false" => Ok(false),
            Some(other) => Err(Invalid::new(format!(
                "{key} must be true or false, not {other}"
            ))),
        }
    }

    /// Returns an optional object, encoded as raw field table entries.
    pub fn table(self, key: &str) -> Result<Vec<u8>, Invalid> {
        match self.0.get(key) {
            None | Some(Value::Null) => Ok(Vec::new()),
            Some(Value::Object(fields)) => crate::arguments::to_table(fields),
            // PHP encodes an empty map as an empty array.
            Some(Value::Array(items)) if items.is_empty() => Ok(Vec::new()),
            Some(other) => Err(Invalid::new(format!(
                "{key} must be an object, not {other}"
            ))),
        }
    }
}
