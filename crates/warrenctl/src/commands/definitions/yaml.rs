//! Writes definitions as YAML. Every string is quoted, so that none is read back as another type.

use serde_json::Value;

/// YAML allows 1024 characters for a key that has no `?` before it.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;

/// Returns the text of a YAML file.
pub(super) fn format(definitions: &Value) -> String {
    let mut text = String::new();
    write_value(&mut text, definitions, "");
    text
}

/// Writes a value at the current position. Its further lines start with `indent`.
fn write_value(text: &mut String, value: &Value, indent: &str) {
    let inner = format!("{indent}  ");
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (index, (name, value)) in fields.iter().enumerate() {
                text.push_str(if index == 0 { "" } else { indent });
                text.push_str(&key(name, indent));
                if is_block(value) {
                    text.push('\n');
                    text.push_str(&inner);
                } else {
                    text.push(' ');
                }
                write_value(text, value, &inner);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                text.push_str(if index == 0 { "" } else { indent });
                text.push_str("- ");
                write_value(text, item, &inner);
            }
        }
        Value::String(string) => {
            text.push_str(&quote(string));
            text.push('\n');
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            text.push_str(&value.to_string());
            text.push('\n');
        }
    }
}

fn is_block(value: &Value) -> bool {
    value.as_object().is_some_and(|fields| !fields.is_empty())
        || value.as_array().is_some_and(|items| !items.is_empty())
}

/// Returns a key with its colon.
fn key(name: &str, indent: &str) -> String {
    let is_plain = name.starts_with(|c: char| c.is_ascii_lowercase())
        && name
            .chars()
            .all(|c| c.is_ascii_lowercase() || "-_".contains(c))
        && !["null", "true", "false", "yes", "no", "y", "n", "on", "off"].contains(&name);
    let key = if is_plain {
        name.to_owned()
    } else {
        quote(name)
    };
    match key.len() > IMPLICIT_KEY_BYTES_MAX {
        true => format!("? {key}\n{indent}:"),
        false => format!("{key}:"),
    }
}

/// Quotes a string as JSON does, and also escapes what YAML forbids or reads as a line break. No
/// control character is left, so the result passes unchanged through the escaping of output for terminals.
pub(crate) fn quote(string: &str) -> String {
    let mut quoted = String::new();
    for c in Value::from(string).to_string().chars() {
        match c {
            '\u{7f}'..='\u{9f}'
            | '\u{2028}'
            | '\u{2029}'
            | '\u{feff}'
            | '\u{fffe}'
            | '\u{ffff}' => {
                quoted.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            _ => quoted.push(c),
        }
    }
    quoted
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use warren_definitions_syntax::Syntax;

    #[test]
    fn entries_are_written_in_block_style() {
        let definitions = json!({"queues": [{"arguments": {"x-expires": 5}, "name": "a"}]});
        let expected = "queues:\n  - arguments:\n      x-expires: 5\n    name: \"a\"\n";
        assert_eq!(format(&definitions), expected);
    }

    #[test]
    fn awkward_values_are_read_back_unchanged() {
        let long = "k".repeat(2000);
        let texts = [
            "",
            "#",
            "*.a",
            "007",
            "no",
            "null",
            "<<",
            "a: b\n",
            "\u{0}\u{85}\u{feff}é😀",
        ];
        let mut arguments = json!({
            "lists": [[], [[1, -2], {}], {"a": null}],
            "numbers": [0.5, 1e300, u64::MAX, i64::MIN],
        });
        for text in texts.into_iter().chain([long.as_str()]) {
            arguments[text] = text.into();
        }
        let definitions = json!({"queues": [{"arguments": arguments}], "users": []});
        let text = format(&definitions);
        assert_eq!(Syntax::Yaml.parse(&text).ok(), Some(definitions), "{text}");
    }
}
