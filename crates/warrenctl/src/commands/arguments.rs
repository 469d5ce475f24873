//! Parses `NAME=VALUE` options such as `--argument`, `--property` and `--set`, and finds the name
//! that a misspelled one stands for.

use serde_json::{Map, Value};
use warren_definitions::arguments::from_text;
use warren_model::stream::parse_age_ms;

use crate::units;

/// Parses one pair. A value that is valid JSON (`5`, `true`, `{"a": 1}`) is used as JSON, and
/// anything else as a string. Quote a value to force a string.
pub fn pair(text: &str) -> Result<(String, Value), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), from_text(value))),
        Some(_) | None => Err("use NAME=VALUE".to_owned()),
    }
}

/// Parses a key of a policy or super stream, whose value may have a unit.
pub fn setting(text: &str) -> Result<(String, Value), String> {
    let (name, value) = pair_with_unit(text, |name| Some(name.trim_prefix("x-")))?;
    // The broker's refusal of an age is RabbitMQ's, which does not say what is valid. A plain
    // number is refused too: with a forgotten `D`, seconds would delete most of a stream.
    let age_ms = value.as_str().and_then(|age| parse_age_ms(age.as_bytes()));
    if matches!(name.as_str(), "max-age" | "x-max-age") && age_ms.is_none() && !value.is_null() {
        return Err("expected an age with a unit, such as 3600s, 12h or 7D".to_owned());
    }
    Ok((name, value))
}

/// Parses an argument of a queue or exchange, whose value may have a unit.
pub fn argument(text: &str) -> Result<(String, Value), String> {
    pair_with_unit(text, |name| name.strip_prefix("x-"))
}

/// Parses a header to publish. Only the headers that the broker reads may have a unit.
pub fn header(text: &str) -> Result<(String, Value), String> {
    pair_with_unit(text, |name| {
        let key = name.strip_prefix("x-")?;
        ["cache-ttl", "delay", "delivery-delay"]
            .contains(&key)
            .then_some(key)
    })
}

/// Converts a duration or size to the unit that the broker expects for its key. Any other value
/// stays as it is, for the broker to check.
fn pair_with_unit(text: &str, key_of: fn(&str) -> Option<&str>) -> Result<(String, Value), String> {
    let (name, value) = pair(text)?;
    let typed = &text[name.len() + 1..];
    let converted = match key_of(&name)
        .filter(|_| has_unit(typed))
        .unwrap_or_default()
    {
        "cache-ttl"
        | "consumer-disconnected-timeout"
        | "consumer-timeout"
        | "delay"
        | "delayed-retry-max"
        | "delayed-retry-min"
        | "delivery-delay"
        | "expires"
        | "message-ttl" => milliseconds(typed).map(Value::from),
        // A client that declares the stream again must find its own spelling.
        "max-age" if parse_age_ms(typed.as_bytes()).is_none() => {
            units::max_age(typed).ok().map(Value::from)
        }
        "max-in-memory-bytes"
        | "max-length-bytes"
        | "stream-filter-size-bytes"
        | "stream-max-segment-size-bytes" => units::size::<u64>(typed).ok().map(Value::from),
        _ => None,
    };
    Ok((name, converted.unwrap_or(value)))
}

/// Converts a duration that has a unit to milliseconds.
pub fn milliseconds(text: &str) -> Option<u64> {
    let duration = units::duration(text).ok().filter(|_| has_unit(text))?;
    duration.as_millis().try_into().ok()
}

fn has_unit(text: &str) -> bool {
    text.ends_with(char::is_alphabetic)
}

/// Returns the known name that most resembles `given`, unless none does.
pub fn closest<'a>(given: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let similarity = |name: &str| strsim::jaro(name, given);
    let known = known.into_iter();
    let best = known.max_by(|a, b| similarity(a).total_cmp(&similarity(b)));
    best.filter(|name| similarity(name) > 0.7)
}

/// Collects pairs into a JSON object.
pub fn object(pairs: &[(String, Value)]) -> Value {
    Value::Object(pairs.iter().cloned().collect::<Map<_, _>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn units_are_converted_only_for_the_brokers_keys() {
        for (parsed, expected) in [
            (setting("message-ttl=1m"), json!(60_000)),
            (setting("message-ttl=60"), json!(60)),
            (setting("max-age=1M"), json!("1M")),
            (setting("max-age=1d"), json!("86400s")),
            (setting("max-age=\"7D\""), json!("7D")),
            (setting("dead-letter-exchange=1m"), json!("1m")),
            (argument("x-max-length-bytes=2kB"), json!(2000)),
            (argument("expires=1m"), json!("1m")),
            (header("x-delay=5s"), json!(5000)),
            (header("x-delay=\"5s\""), json!("5s")),
            (header("x-expires=5s"), json!("5s")),
        ] {
            assert_eq!(parsed.map(|(_, value)| value), Ok(expected));
        }
    }

    #[test]
    fn invalid_age_is_refused_with_examples() {
        for text in ["max-age=soon", "x-max-age=1500ms", "max-age=3600"] {
            assert!(
                setting(text).is_err_and(|error| error.contains("7D")),
                "{text}"
            );
        }
    }

    #[test]
    fn value_parses_as_json_or_falls_back_to_string() {
        let value = |text: &str| pair(text).map(|(_, value)| value);
        assert_eq!(value("a=5"), Ok(json!(5)));
        assert_eq!(value("a=\"5\""), Ok(json!("5")));
        assert_eq!(value("a=b=c"), Ok(json!("b=c")));
        assert_eq!(value("a="), Ok(json!("")));
        assert!(value("=b").is_err() && value("a").is_err());
    }
}
