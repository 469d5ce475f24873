//! Converts between AMQP field tables and JSON, for arguments, message headers and policy
//! definitions.
//!
//! From JSON, integers become `l` (long), other numbers `d` (double), strings `S`, booleans `t`,
//! null `V`, objects `F` and arrays `A`. AMQP clients may choose narrower types. Arguments are
//! compared by value, so a declaration made over HTTP is still equivalent to theirs.
//!
//! To JSON, timestamps become seconds, decimals become numbers, and invalid UTF-8 becomes
//! replacement characters. A double that JSON cannot represent (infinity or NaN) becomes a string.

use crate::Invalid;
use crate::names::check_name;
use serde_json::{Map, Number, Value as Json};
use warren_amqp091::{MAX_NESTING, OwnedTable, OwnedValue, Table, Value};

/// Encodes a JSON object as raw field table entries.
pub fn to_table(fields: &Map<String, Json>) -> Result<Vec<u8>, Invalid> {
    let bytes = owned_table(fields, 1)?.to_bytes();
    match Table::parse(&bytes) {
        Ok(_) => Ok(bytes),
        Err(error) => Err(Invalid::new(format!(
            "arguments are not a valid field table: {error}"
        ))),
    }
}

fn owned_table(fields: &Map<String, Json>, depth: usize) -> Result<OwnedTable, Invalid> {
    let mut table = OwnedTable::new();
    for (key, value) in fields {
        check_name("argument key", key)?;
        table.put(key, owned_value(value, depth)?);
    }
    Ok(table)
}

fn owned_value(value: &Json, depth: usize) -> Result<OwnedValue, Invalid> {
    if depth >= MAX_NESTING && (value.is_object() || value.is_array()) {
        return Err(Invalid::new(format!(
            "arguments are nested more than {MAX_NESTING} levels deep"
        )));
    }
    Ok(match value {
        Json::Null => OwnedValue::Void,
        Json::Bool(value) => OwnedValue::Bool(*value),
        Json::Number(number) => owned_number(number)?,
        Json::String(text) => OwnedValue::LongStr(text.clone().into_bytes()),
        Json::Array(items) => OwnedValue::Array(
            items
                .iter()
                .map(|item| owned_value(item, depth + 1))
                .collect::<Result<_, _>>()?,
        ),
        Json::Object(fields) => OwnedValue::Table(owned_table(fields, depth + 1)?),
    })
}

fn owned_number(number: &Number) -> Result<OwnedValue, Invalid> {
    let too_large = || Invalid::new(format!("{number} does not fit in a signed 64-bit integer"));
    if number.is_u64() || number.is_i64() {
        return number.as_i64().map(OwnedValue::I64).ok_or_else(too_large);
    }
    number.as_f64().map(OwnedValue::F64).ok_or_else(too_large)
}

/// Decodes raw field table entries into a JSON object. For duplicate keys the first entry wins, as
/// in lookups.
pub fn to_json(entries: &[u8]) -> Json {
    Table::parse(entries).map_or_else(
        |error| Json::String(format!("malformed: {error}")),
        table_to_json,
    )
}

fn table_to_json(table: Table<'_>) -> Json {
    let mut fields = Map::new();
    for (key, value) in table {
        let key = String::from_utf8_lossy(key.as_bytes()).into_owned();
        fields.entry(key).or_insert_with(|| json_value(&value));
    }
    Json::Object(fields)
}

fn json_value(value: &Value<'_>) -> Json {
    match *value {
        Value::Bool(value) => value.into(),
        Value::I8(value) => value.into(),
        Value::U8(value) => value.into(),
        Value::I16(value) => value.into(),
        Value::U16(value) => value.into(),
        Value::I32(value) => value.into(),
        Value::U32(value) => value.into(),
        Value::I64(value) | Value::L64(value) => value.into(),
        Value::F32(value) => double_to_json(value.into()),
        Value::F64(value) => double_to_json(value),
        Value::Decimal { scale, value } => {
            double_to_json(f64::from(value) / 10f64.powi(scale.into()))
        }
        Value::LongStr(bytes) | Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into(),
        Value::Array(array) => Json::Array(array.iter().map(|value| json_value(&value)).collect()),
        Value::Timestamp(seconds) => seconds.into(),
        Value::Table(table) => table_to_json(table),
        Value::Void => Json::Null,
    }
}

fn double_to_json(value: f64) -> Json {
    Number::from_f64(value).map_or_else(|| value.to_string().into(), Json::Number)
}

/// Returns whether two encoded field tables have equal entries. Order is ignored because the
/// routing table does not preserve it.
pub fn equal_ignoring_order(a: &[u8], b: &[u8]) -> bool {
    let sorted = |entries| {
        let mut pairs = Table::parse(entries)
            .map(|table| table.to_owned_table().entries)
            .unwrap_or_default();
        pairs.sort_by(|(a, _), (b, _)| a.cmp(b));
        pairs
    };
    a == b || sorted(a) == sorted(b)
}

/// Parses the value in `NAME=VALUE`. Valid JSON, such as `5`, `true` or `"5"`, has its type, and any
/// other text is a string.
pub fn from_text(text: &str) -> Json {
    serde_json::from_str(text).unwrap_or_else(|_| text.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn table(json: Json) -> Result<Vec<u8>, Invalid> {
        to_table(json.as_object().unwrap())
    }

    #[test]
    fn json_values_map_to_rabbitmq_field_types() {
        let bytes = table(json!({"n": 1, "big": -5_000_000_000_i64, "b": true, "s": "1", "f": 1.5, "v": null, "t": {"x": [1, "y", {}]}})).unwrap();
        let table = Table::parse(&bytes).unwrap();
        assert_eq!(table.get("n"), Some(Value::I64(1)));
        assert_eq!(table.get("big"), Some(Value::I64(-5_000_000_000)));
        assert_eq!(table.get("b"), Some(Value::Bool(true)));
        assert_eq!(table.get("s"), Some(Value::LongStr(b"1")));
        assert_eq!(table.get("f"), Some(Value::F64(1.5)));
        assert_eq!(table.get("v"), Some(Value::Void));
        let Some(Value::Table(nested)) = table.get("t") else {
            panic!("{table:?}")
        };
        let Some(Value::Array(list)) = nested.get("x") else {
            panic!("{nested:?}")
        };
        assert_eq!(
            list.iter().collect::<Vec<_>>(),
            [
                Value::I64(1),
                Value::LongStr(b"y"),
                Value::Table(Table::EMPTY)
            ]
        );
    }

    #[test]
    fn json_round_trips_through_field_table() {
        let input = json!({"n": 1, "b": false, "s": "ü", "f": 0.25, "v": null, "t": {"x": [1, "y", {"z": []}]}});
        assert_eq!(to_json(&table(input.clone()).unwrap()), input);
        assert_eq!(to_json(b""), json!({}));
    }

    #[test]
    fn amqp_only_types_convert_to_json() {
        let mut table = OwnedTable::new();
        table
            .put("i", OwnedValue::I32(-7))
            .put(
                "d",
                OwnedValue::Decimal {
                    scale: 2,
                    value: 725,
                },
            )
            .put("t", OwnedValue::Timestamp(9));
        table
            .put("x", OwnedValue::Bytes(vec![0xff]))
            .put("inf", OwnedValue::F64(f64::INFINITY))
            .put("i", OwnedValue::I32(8));
        assert_eq!(
            to_json(&table.to_bytes()),
            json!({"i": -7, "d": 7.25, "t": 9, "x": "\u{fffd}", "inf": "inf"})
        );
    }

    #[test]
    fn json_table_rejects_oversized_values() {
        assert!(table(json!({"n": u64::MAX})).is_err());
        assert!(table(json!({"k".repeat(256): 1})).is_err());
        assert!(table(json!({"k".repeat(255): 1})).is_ok());
        let nested = |depth: usize| (1..depth).fold(json!({}), |inner, _| json!({"x": inner}));
        assert!(table(nested(MAX_NESTING)).is_ok());
        assert!(table(nested(MAX_NESTING + 1)).is_err());
    }

    #[test]
    fn text_is_parsed_as_json_or_else_as_a_string() {
        let values = ["12", "true", "1.5", "\"12\"", "007"].map(from_text);
        assert_eq!(json!(values), json!([12, true, 1.5, "12", "007"]));
    }
}
