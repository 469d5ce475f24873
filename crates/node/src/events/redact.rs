//! Converts a parameter's JSON value to an AMQP value without its credentials.

use serde_json::Value;
use warren_protocol::OwnedValue;

const REDACTED: &str = "[redacted]";
/// A field whose name contains one of these words is redacted.
const SECRET_WORDS: [&str; 4] = ["password", "secret", "token", "credential"];

/// Returns the value for a `parameter.set` event.
pub(super) fn parameter_value(json: &[u8]) -> OwnedValue {
    serde_json::from_slice(json).map_or(OwnedValue::Void, convert)
}

fn convert(value: Value) -> OwnedValue {
    match value {
        Value::Null => OwnedValue::Void,
        Value::Bool(flag) => flag.into(),
        Value::Number(number) => match number.as_i64() {
            Some(integer) => integer.into(),
            None => number.as_f64().unwrap_or_default().into(),
        },
        Value::String(text) => without_credentials(text).into(),
        Value::Array(items) => OwnedValue::Array(items.into_iter().map(convert).collect()),
        Value::Object(fields) => {
            let fields = fields.into_iter();
            let fields = fields.filter(|(name, _)| name.len() <= usize::from(u8::MAX));
            OwnedValue::Table(fields.map(convert_field).collect())
        }
    }
}

fn convert_field((name, value): (String, Value)) -> (String, OwnedValue) {
    let lowercase = name.to_ascii_lowercase();
    match SECRET_WORDS.iter().any(|word| lowercase.contains(word)) {
        true => (name, REDACTED.into()),
        false => (name, convert(value)),
    }
}

/// Removes the user information and the query from a URI, since both can hold passwords.
fn without_credentials(text: String) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text;
    };
    // A password may contain unescaped delimiters, so keep only what precedes the first `?` and
    // also follows the last `@`.
    let start = rest.rfind('@').map_or(0, |at| at + 1);
    let end = rest.find('?').unwrap_or(rest.len());
    format!("{scheme}://{}", rest.get(start..end).unwrap_or(REDACTED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uris_lose_their_credentials() {
        for (uri, expected) in [
            ("amqp://u:hush@host:5672/v", "amqp://host:5672/v"),
            ("amqp://u:h@u/sh@host", "amqp://host"),
            ("amqps://host?password=hush", "amqps://host"),
            ("amqps://host?password=a@hush", "amqps://[redacted]"),
            ("amqp://u:hu?sh@host", "amqp://[redacted]"),
            ("me@example.org", "me@example.org"),
        ] {
            assert_eq!(without_credentials(uri.to_owned()), expected);
        }
    }
}
