//! Helpers for AMQP argument tables: parsing, canonical ordering, and RabbitMQ's rules for
//! comparing and printing values.

use warren_amqp091::{Array, Table, TableBuilder, Value};
use warren_model::Refusal;

/// Parses an argument table. Tables are validated when they are received, so a failure here
/// indicates a bug in the proposer.
pub(crate) fn parse(raw: &[u8]) -> Result<Table<'_>, Refusal> {
    Table::parse(raw).map_err(|error| Refusal::new(502, format!("malformed arguments: {error}")))
}

/// Returns the table's entries sorted by key, so that a binding's identity does not depend on the
/// order in which the client wrote them. The sort is stable, and value types are preserved.
pub(crate) fn canonical(table: Table<'_>) -> Vec<u8> {
    let mut entries: Vec<_> = table.iter().collect();
    entries.sort_by(|(a, _), (b, _)| a.as_bytes().cmp(b.as_bytes()));
    let mut builder = TableBuilder::new();
    for (key, value) in entries {
        builder.put_value(key.as_bytes(), &value);
    }
    builder.into_bytes()
}

/// Returns the entries of `raw` with `name` set to the string `text`.
pub(crate) fn with_text(raw: &[u8], name: &str, text: &str) -> Vec<u8> {
    let mut builder = without(raw, name);
    builder.put_value(name.as_bytes(), &Value::LongStr(text.as_bytes()));
    builder.into_bytes()
}

/// Copies all arguments except `name`.
pub(crate) fn without(raw: &[u8], name: &str) -> TableBuilder {
    retain(raw, |key| key != name.as_bytes())
}

/// Copies the arguments whose names `keeps` accepts.
pub(crate) fn retain(raw: &[u8], keeps: impl Fn(&[u8]) -> bool) -> TableBuilder {
    let mut builder = TableBuilder::new();
    for (key, value) in Table::parse(raw).unwrap_or_default().iter() {
        if keeps(key.as_bytes()) {
            builder.put_value(key.as_bytes(), &value);
        }
    }
    builder
}

/// Returns a value that can name a header or an exchange: a string of 1 to 255 bytes.
pub(crate) fn as_name<'a>(value: &Value<'a>) -> Option<&'a str> {
    let text = as_text(value).filter(|text| (1..=255).contains(&text.len()))?;
    std::str::from_utf8(text).ok()
}

/// Compares two values by type class and value. All integer types form one class and both float
/// types another. Every other type is its own class.
pub(crate) fn equivalent(a: &Value<'_>, b: &Value<'_>) -> bool {
    if let (Some(a), Some(b)) = (a.as_integer(), b.as_integer()) {
        return a == b;
    }
    if let (Some(a), Some(b)) = (as_float(a), as_float(b)) {
        return a == b;
    }
    match (a, b) {
        (Value::Array(a), Value::Array(b)) => arrays_equivalent(a, b),
        (Value::Table(a), Value::Table(b)) => tables_equivalent(a, b),
        (a, b) => a == b,
    }
}

fn arrays_equivalent(a: &Array<'_>, b: &Array<'_>) -> bool {
    let (mut a, mut b) = (a.iter(), b.iter());
    loop {
        match (a.next(), b.next()) {
            (None, None) => return true,
            (Some(a), Some(b)) if equivalent(&a, &b) => {}
            (_, _) => return false,
        }
    }
}

fn tables_equivalent(a: &Table<'_>, b: &Table<'_>) -> bool {
    let (mut a, mut b) = (a.iter(), b.iter());
    loop {
        match (a.next(), b.next()) {
            (None, None) => return true,
            (Some((left, a)), Some((right, b))) if left == right && equivalent(&a, &b) => {}
            (_, _) => return false,
        }
    }
}

pub(crate) fn as_float(value: &Value<'_>) -> Option<f64> {
    match *value {
        Value::F32(value) => Some(f64::from(value)),
        Value::F64(value) => Some(value),
        Value::Bool(_)
        | Value::I8(_)
        | Value::U8(_)
        | Value::I16(_)
        | Value::U16(_)
        | Value::I32(_)
        | Value::U32(_)
        | Value::I64(_)
        | Value::L64(_)
        | Value::Decimal { .. }
        | Value::LongStr(_)
        | Value::Array(_)
        | Value::Timestamp(_)
        | Value::Table(_)
        | Value::Void
        | Value::Bytes(_) => None,
    }
}

pub(crate) fn as_text<'a>(value: &Value<'a>) -> Option<&'a [u8]> {
    if let Value::LongStr(text) = value {
        Some(text)
    } else {
        None
    }
}

/// Formats a value for an error message, without its type.
pub(crate) fn format_value(value: &Value<'_>) -> String {
    match *value {
        Value::Bool(value) => value.to_string(),
        Value::I8(value) => value.to_string(),
        Value::U8(value) => value.to_string(),
        Value::I16(value) => value.to_string(),
        Value::U16(value) => value.to_string(),
        Value::I32(value) => value.to_string(),
        Value::U32(value) => value.to_string(),
        Value::I64(value) | Value::L64(value) => value.to_string(),
        Value::F32(value) => format!("{value:?}"),
        Value::F64(value) => format!("{value:?}"),
        Value::Decimal { scale, value } => format!("{{{scale},{value}}}"),
        Value::LongStr(bytes) | Value::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Value::Timestamp(seconds) => seconds.to_string(),
        Value::Void => "undefined".to_owned(),
        Value::Array(array) => format_list(array.iter().map(|item| format_value(&item))),
        Value::Table(table) => format_list(table.iter().map(|(key, item)| {
            format!(
                "{}={}",
                String::from_utf8_lossy(key.as_bytes()),
                format_value(&item)
            )
        })),
    }
}

fn format_list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

/// Formats a value for the "inequivalent arg" error. The type is included to distinguish 60000 from
/// "60000".
pub(crate) fn format_value_with_type(value: Option<&Value<'_>>) -> String {
    match value {
        None => "none".to_owned(),
        Some(value) => format!(
            "the value '{}' of type '{}'",
            format_value(value),
            value.type_name()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_amqp091::{OwnedTable, OwnedValue};

    #[test]
    fn canonical_table_ignores_order_but_keeps_types() {
        let table = |entries: Vec<(&str, OwnedValue)>| {
            entries.into_iter().collect::<OwnedTable>().to_bytes()
        };
        let canonical = |raw: &[u8]| canonical(Table::parse(raw).unwrap());
        let ab = table(vec![("a", OwnedValue::I32(1)), ("b", OwnedValue::Void)]);
        let ba = table(vec![("b", OwnedValue::Void), ("a", OwnedValue::I32(1))]);
        assert_eq!(canonical(&ab), canonical(&ba));
        assert_eq!(canonical(&ab), ab, "sorted already");
        assert_ne!(
            canonical(&ab),
            canonical(&table(vec![
                ("a", OwnedValue::I64(1)),
                ("b", OwnedValue::Void)
            ]))
        );
    }

    #[test]
    fn values_are_equivalent_only_within_type_class() {
        assert!(equivalent(&Value::U8(1), &Value::I64(1)));
        assert!(equivalent(&Value::F32(1.5), &Value::F64(1.5)));
        assert!(!equivalent(&Value::I32(1), &Value::F64(1.0)));
        assert!(!equivalent(&Value::I32(1), &Value::Bool(true)));
        assert!(!equivalent(&Value::I32(1), &Value::LongStr(b"1")));
        assert!(!equivalent(&Value::I32(1), &Value::Timestamp(1)));
        assert!(!equivalent(&Value::Bytes(b"1"), &Value::LongStr(b"1")));
    }
}
