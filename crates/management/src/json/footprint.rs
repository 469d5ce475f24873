//! Estimates the memory that JSON text needs once it is parsed, without parsing it.
//!
//! A `serde_json::Value` takes 72 bytes and a non-empty array or object about 300, so two bytes of
//! text such as `[]` around a value can cost more than a hundred times their size. The estimate
//! lets the API refuse such a body before it allocates anything.

use serde_json::Value;

const VALUE_BYTES: usize = size_of::<Value>();
/// The first allocation of an array or object has room for about four values.
const CONTAINER_BYTES: usize = 4 * VALUE_BYTES;
/// An object's entry also holds the key, its hash and an index.
const ENTRY_BYTES: usize = 40;
/// The average rounding loss of a string's allocation.
const STRING_BYTES: usize = 8;

/// Returns the approximate heap size of the `Value` that `text` parses to. For invalid JSON, the
/// result covers the part that the parser builds before it fails.
pub(crate) fn parsed_size(text: &str) -> usize {
    let (mut size, mut in_string, mut is_escaped, mut just_opened) = (0usize, false, false, false);
    for byte in text.bytes() {
        if in_string {
            in_string = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            size += 1;
        } else if !byte.is_ascii_whitespace() {
            // An empty array or object allocates nothing.
            if just_opened && !matches!(byte, b']' | b'}') {
                size += CONTAINER_BYTES;
            }
            just_opened = matches!(byte, b'[' | b'{');
            in_string = byte == b'"';
            size += match byte {
                b',' => VALUE_BYTES,
                b':' => ENTRY_BYTES,
                b'"' => STRING_BYTES,
                _ => 0,
            };
        }
    }
    size
}

/// Returns the approximate heap size of a value.
pub(crate) fn heap_size(value: &Value) -> usize {
    let item = |value| VALUE_BYTES + heap_size(value);
    match value {
        Value::Array(items) => items.iter().map(item).sum(),
        Value::Object(fields) => fields
            .iter()
            .map(|(key, value)| ENTRY_BYTES + key.len() + item(value))
            .sum(),
        Value::String(text) => STRING_BYTES + text.len(),
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
    }
}

/// Returns the number of arrays and objects that enclose the most deeply nested part of `value`.
pub(crate) fn nesting_depth(value: &Value) -> usize {
    let deepest_child = match value {
        Value::Array(items) => items.iter().map(nesting_depth).max(),
        Value::Object(fields) => fields.values().map(nesting_depth).max(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return 0,
    };
    1 + deepest_child.unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_inside_strings_counts_as_text() {
        assert_eq!(parsed_size(r#""[,\"{:""#), STRING_BYTES + 7);
        assert_eq!(parsed_size(r#"["\\",[ ],[0]]"#), {
            2 * CONTAINER_BYTES + 2 * VALUE_BYTES + STRING_BYTES + 3
        });
    }
}
