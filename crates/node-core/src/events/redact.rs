//! Converts a parameter's JSON value to an AMQP value without its credentials.

use serde_json::Value;
use warren_amqp091::OwnedValue;
use warren_model::redact::{self, REDACTED};

/// Returns the value for a `parameter.set` event.
pub(super) fn parameter_value(json: &[u8]) -> OwnedValue {
    serde_json::from_slice(json).map_or(OwnedValue::Void, |value| convert(value, false))
}

/// `is_uri` is true below a key that should hold URIs, however they are written.
fn convert(value: Value, is_uri: bool) -> OwnedValue {
    match value {
        Value::Null => OwnedValue::Void,
        Value::Bool(flag) => flag.into(),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => integer.into(),
            None => number.as_f64().unwrap_or_default().into(),
        },
        Value::String(text) if is_uri => redact::uri(&text).into(),
        Value::String(text) => redact::value(&text).into_owned().into(),
        Value::Array(items) => {
            OwnedValue::Array(items.into_iter().map(|v| convert(v, is_uri)).collect())
        }
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let fields = fields.filter(|(name, _)| name.len() <= usize::from(u8::MAX));
            OwnedValue::Table(fields.map(|field| convert_field(field, is_uri)).collect())
        }
    }
}

fn convert_field((name, value): (String, Value), is_uri: bool) -> (String, OwnedValue) {
    if redact::is_secret_key(&name) {
        return (name, REDACTED.into());
    }
    let lowercase = name.to_ascii_lowercase();
    let suffixes = ["uri", "uris", "url", "urls"];
    let is_uri = is_uri || suffixes.iter().any(|suffix| lowercase.ends_with(suffix));
    (name, convert(value, is_uri))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_uris_lose_their_credentials() {
        let json = r#"{"src-uri": ["u:hush", {"pass": "hush"}], "other": "u:hush@host",
            "Password": 1, "dest-uri": "amqp://u:hush@host", "queue": "a:b"}"#;
        let expected = r#"{"src-uri": ["[redacted]", {"pass": "[redacted]"}], "other": "[redacted]",
            "Password": "[redacted]", "dest-uri": "amqp://host", "queue": "a:b"}"#;
        let (mut shown, value) = (Vec::new(), parameter_value(json.as_bytes()));
        value.encode(&mut shown);
        let shown = String::from_utf8_lossy(&shown);
        assert!(!shown.contains("hush") && shown.contains("a:b") && shown.contains("amqp://host"));
        assert_eq!(value, parameter_value(expected.as_bytes()));
    }
}
