//! Preserves the AMQP types of arguments in a definitions file.
//!
//! JSON has fewer types than AMQP field tables. If `arguments` would not survive the round trip, an
//! export also includes their AMQP encoding, in base64, under `arguments_table`. RabbitMQ ignores
//! that field, and Warren's import prefers it. Bindings thus keep their identity, and AMQP clients
//! can redeclare and unbind with their original types.

use crate::{Fields, Invalid, arguments};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// The field that holds the exact AMQP encoding of the arguments.
pub const EXACT_ARGUMENTS_FIELD: &str = "arguments_table";

/// Converts raw field table entries to JSON as it would be parsed back from text.
fn json_after_round_trip(entries: &[u8]) -> Value {
    let json = arguments::to_json(entries);
    // Floating-point numbers may change slightly in the round trip.
    serde_json::from_str(&json.to_string()).unwrap_or(json)
}

/// Adds `arguments` to a row, together with their exact encoding if JSON cannot represent them.
pub fn put_arguments(row: &mut Value, entries: &[u8]) {
    let json = json_after_round_trip(entries);
    let back = json
        .as_object()
        .and_then(|fields| arguments::to_table(fields).ok());
    if !back.is_some_and(|back| arguments::equal_ignoring_order(&back, entries)) {
        row[EXACT_ARGUMENTS_FIELD] = STANDARD.encode(entries).into();
    }
    row["arguments"] = json;
}

/// Parses a row's arguments, preferring the exact encoding if it is present.
pub fn parse_arguments(body: Fields<'_>) -> Result<Vec<u8>, Invalid> {
    let Some(exact) = body.optional_str(EXACT_ARGUMENTS_FIELD)? else {
        return body.table("arguments");
    };
    let entries = STANDARD
        .decode(exact)
        .map_err(|error| Invalid::new(format!("{EXACT_ARGUMENTS_FIELD} is not base64: {error}")))?;
    if let Err(error) = warren_amqp091::Table::parse(&entries) {
        return Err(Invalid::new(format!(
            "{EXACT_ARGUMENTS_FIELD} is not a valid field table: {error}"
        )));
    }
    match body.0.get("arguments") {
        Some(json_arguments) if *json_arguments != json_after_round_trip(&entries) => {
            Err(Invalid::new(format!(
                "arguments and {EXACT_ARGUMENTS_FIELD} differ; remove {EXACT_ARGUMENTS_FIELD} when editing arguments"
            )))
        }
        Some(_) | None => Ok(entries),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use warren_amqp091::{OwnedTable, OwnedValue};

    fn exported(value: OwnedValue) -> (Vec<u8>, Value) {
        let mut table = OwnedTable::new();
        table.put("k", value);
        let mut row = json!({});
        put_arguments(&mut row, &table.to_bytes());
        (table.to_bytes(), row)
    }

    #[test]
    fn all_field_types_round_trip() {
        for value in [
            OwnedValue::I64(1),
            OwnedValue::I32(1),
            OwnedValue::U8(1),
            OwnedValue::F64(0.1 + 0.2),
            OwnedValue::F64(f64::INFINITY),
            OwnedValue::F32(0.1),
            OwnedValue::Timestamp(u64::MAX),
            OwnedValue::Bytes(b"a".to_vec()),
            OwnedValue::LongStr(b"\xff".to_vec()),
            OwnedValue::Void,
            OwnedValue::Array(vec![OwnedValue::I16(-1)]),
        ] {
            let (entries, row) = exported(value.clone());
            let text = row.to_string();
            let back = serde_json::from_str(&text).unwrap();
            assert_eq!(
                parse_arguments(Fields(&back)).unwrap(),
                entries,
                "{value:?} {text}"
            );
        }
    }

    #[test]
    fn exact_encoding_is_omitted_when_json_suffices() {
        for plain in [
            OwnedValue::I64(1),
            OwnedValue::Bool(true),
            OwnedValue::LongStr(b"x".to_vec()),
        ] {
            assert!(exported(plain).1.get(EXACT_ARGUMENTS_FIELD).is_none());
        }
        assert!(
            exported(OwnedValue::I32(1))
                .1
                .get(EXACT_ARGUMENTS_FIELD)
                .is_some()
        );
    }

    #[test]
    fn conflicting_or_invalid_exact_encoding_is_rejected() {
        let (_, mut row) = exported(OwnedValue::I32(1));
        row["arguments"] = json!({"k": 2});
        let read = |row: &Value| parse_arguments(Fields(row.as_object().unwrap()));
        assert!(read(&row).is_err());
        for bad in ["*", "AA"] {
            row[EXACT_ARGUMENTS_FIELD] = bad.into();
            assert!(read(&row).is_err(), "{bad}");
        }
        row.as_object_mut().unwrap().remove(EXACT_ARGUMENTS_FIELD);
        assert!(read(&row).is_ok());
    }
}
