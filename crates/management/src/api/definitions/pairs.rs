//! Converts lists of pairs in an import back to JSON objects.
//!
//! `rabbitmqctl export_definitions` writes some objects as lists such as `[["max-length", 5]]`: the
//! values of global parameters and, before RabbitMQ 4, the definitions of operator policies.

use crate::api::topology::limits::parse_pair;
use crate::api::topology::policies::OPERATOR_COMPONENT;
use serde_json::{Map, Value};

/// Replaces the lists of pairs in `file` with objects.
pub(super) fn restore_objects(file: &mut Map<String, Value>) {
    for row in rows(file, "parameters") {
        if row["component"] == OPERATOR_COMPONENT {
            restore(row.pointer_mut("/value/definition"));
        }
    }
    // HTTP exports include `product_name`. In those, and in hand-written files, a list really is a
    // list.
    if file.contains_key("rabbit_version") && !file.contains_key("product_name") {
        for row in rows(file, "global_parameters") {
            restore(row.get_mut("value"));
        }
    }
}

/// Returns the entries of the top-level list `list`, or an empty slice if it is missing or not an
/// array.
pub(super) fn rows<'a>(file: &'a mut Map<String, Value>, list: &str) -> &'a mut [Value] {
    let rows = file.get_mut(list).and_then(Value::as_array_mut);
    rows.map(Vec::as_mut_slice).unwrap_or_default()
}

fn restore(value: Option<&mut Value>) {
    let Some(value) = value else { return };
    let pairs = value.as_array().filter(|pairs| !pairs.is_empty());
    let fields: Option<Map<String, Value>> =
        pairs.and_then(|pairs| pairs.iter().map(parse_pair).collect());
    if let Some(fields) = fields {
        *value = Value::Object(fields);
    }
}
