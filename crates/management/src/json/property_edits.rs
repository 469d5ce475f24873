//! Applies the edits in an exported message's `properties` to its exact property list.
//!
//! JSON loses the types of headers and any bytes that are not text, so only the properties and
//! headers that differ from the list are taken from it. The cost is linear in the size of both.

use crate::error::Error;
use crate::json::{arguments, properties};
use serde_json::{Map, Value};
use warren_amqp091::{Properties, Table, TableBuilder};

type Fields = Map<String, Value>;

/// The default frame size. A longer list is not compared, because its JSON could take too much memory.
const LIST_BYTES_MAX: usize = 128 << 10;
/// The relative error that a floating-point number may gain when it is printed and parsed repeatedly.
const FLOAT_ERROR_MAX: f64 = 1e-14;

/// Returns `list` with the differences that `edited` has. An empty object is only a placeholder.
pub(crate) fn apply(list: Vec<u8>, edited: &Fields) -> Result<Vec<u8>, Error> {
    if edited.is_empty() || list.len() > LIST_BYTES_MAX {
        return Ok(list);
    }
    let shown = properties::to_json(&list);
    if has_same_fields(&shown, edited) {
        return Ok(list);
    }
    let old = Properties::parse(&list).map_err(invalid)?;
    let mut changed = changed_fields(&shown, edited);
    let mut headers = None;
    if let (Some(table), Some(Value::Object(fields))) = (old.headers, edited.get("headers")) {
        changed.remove("headers");
        headers = Some(merge_headers(table, &shown["headers"], fields)?);
    }
    let encoded = properties::encode(&changed)?;
    let mut new = Properties::parse(&encoded).map_err(invalid)?;
    if let Some(entries) = &headers {
        new.headers = Some(Table::parse(entries).map_err(invalid)?);
    }
    macro_rules! keep_unchanged {
        ($($field:ident)*) => {$(
            if is_unchanged(&shown, edited, stringify!($field)) {
                new.$field = old.$field;
            }
        )*};
    }
    keep_unchanged!(content_type content_encoding delivery_mode priority correlation_id reply_to);
    keep_unchanged!(expiration message_id timestamp user_id app_id cluster_id);
    if is_unchanged(&shown, edited, "type") {
        new.kind = old.kind;
    }
    let mut merged = Vec::new();
    new.encode(&mut merged);
    Ok(merged)
}

fn merge_headers(old: Table<'_>, shown: &Value, edited: &Fields) -> Result<Vec<u8>, Error> {
    let changed = changed_fields(shown, edited);
    let mut kept = TableBuilder::new();
    for (key, value) in old {
        let name = key.to_string_lossy();
        if edited.contains_key(&*name) && !changed.contains_key(&*name) {
            kept.put_value(key.as_bytes(), &value);
        }
    }
    Ok([kept.into_bytes(), arguments::to_table(&changed)?].concat())
}

fn changed_fields(shown: &Value, edited: &Fields) -> Fields {
    edited
        .iter()
        .filter(|(name, _)| !is_unchanged(shown, edited, name))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

fn has_same_fields(shown: &Value, edited: &Fields) -> bool {
    shown.as_object().map(Fields::len) == Some(edited.len())
        && edited.keys().all(|name| is_unchanged(shown, edited, name))
}

fn is_unchanged(shown: &Value, edited: &Fields, name: &str) -> bool {
    shown
        .get(name)
        .zip(edited.get(name))
        .is_some_and(|(old, new)| is_same(old, new))
}

/// Compares numbers as doubles, because programs such as `jq` round them to that precision.
fn is_same(old: &Value, new: &Value) -> bool {
    if let (Some(a), Some(b)) = (old.as_f64(), new.as_f64()) {
        let error = if old.is_f64() { FLOAT_ERROR_MAX } else { 0.0 };
        (a - b).abs() <= a.abs() * error
    } else if let (Some(a), Some(b)) = (old.as_array(), new.as_array()) {
        a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b))
    } else if let Some(fields) = new.as_object() {
        has_same_fields(old, fields)
    } else {
        old == new
    }
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::bad_request(format!("the properties are invalid: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use warren_amqp091::{OwnedValue, ShortStr};

    /// Returns a list with values that JSON would change, followed by the header `last`.
    fn list(last: &str, value: &OwnedValue, priority: Option<u8>) -> Vec<u8> {
        let mut headers = TableBuilder::new();
        headers.put("binary", &OwnedValue::Bytes(vec![0xff]));
        headers.put("time", &OwnedValue::Timestamp(9));
        headers.put(last, value);
        let properties = Properties {
            headers: Some(headers.as_table()),
            correlation_id: ShortStr::new(&[0xff; 200]),
            priority,
            ..Properties::default()
        };
        let mut list = Vec::new();
        properties.encode(&mut list);
        list
    }

    fn edit(list: &[u8], change: impl FnOnce(&mut Value)) -> Vec<u8> {
        let mut fields = properties::to_json(list);
        change(&mut fields);
        apply(list.to_vec(), fields.as_object().unwrap()).unwrap()
    }

    #[test]
    fn edit_changes_only_its_own_value() {
        let three = OwnedValue::I32(3);
        let old = list("n", &three, Some(1));
        let changed = edit(&old, |all| all["headers"]["n"] = json!(0));
        assert_eq!(changed, list("n", &OwnedValue::I64(0), Some(1)));
        for priority in [None, Some(2)] {
            let changed = edit(&old, |all| all["priority"] = json!(priority));
            assert_eq!(changed, list("n", &three, priority));
        }
        let replaced = edit(&old, |all| {
            all["headers"].as_object_mut().unwrap().remove("n");
            all["headers"]["m"] = json!(true);
        });
        assert_eq!(replaced, list("m", &OwnedValue::Bool(true), Some(1)));
    }

    #[test]
    fn rounding_or_placeholder_is_not_an_edit() {
        for (exact, rounded) in [
            (OwnedValue::F32(2.0), json!(2)),
            (OwnedValue::F64(0.1 + 0.2), json!(0.3)),
            (OwnedValue::I64((1 << 60) + 1), json!(1_i64 << 60)),
        ] {
            let old = list("n", &exact, None);
            assert_eq!(edit(&old, |all| all["headers"]["n"] = rounded), old);
            assert_eq!(edit(&old, |all| *all = json!({})), old);
        }
    }
}
