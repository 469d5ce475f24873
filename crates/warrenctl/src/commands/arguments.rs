//! Parses `NAME=VALUE` options such as `--argument`, `--property` and `--set`.

use serde_json::{Map, Value};

/// Parses one pair. A value that is valid JSON (`5`, `true`, `{"a": 1}`) is used as JSON, and
/// anything else as a string. Quote a value to force a string.
pub fn pair(text: &str) -> Result<(String, Value), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => {
            let value = serde_json::from_str(value).unwrap_or_else(|_| Value::from(value));
            Ok((name.to_owned(), value))
        }
        Some(_) | None => Err("use NAME=VALUE".to_owned()),
    }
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
    fn value_parses_as_json_or_falls_back_to_string() {
        let value = |text: &str| pair(text).map(|(_, value)| value);
        assert_eq!(value("a=5"), Ok(json!(5)));
        assert_eq!(value("a=\"5\""), Ok(json!("5")));
        assert_eq!(value("a=b=c"), Ok(json!("b=c")));
        assert_eq!(value("a="), Ok(json!("")));
        assert!(value("=b").is_err() && value("a").is_err());
    }
}
