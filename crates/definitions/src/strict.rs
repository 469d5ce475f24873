//! Checks a file that describes a whole topology, for plans and routing tests.
//!
//! This is stricter than an import. An apply changes objects in place and prunes those that it does not
//! find, so a misspelled `arguments` would remove all arguments of a queue, and a list that is indented
//! too far would remove all its objects.

use crate::Invalid;
use crate::exact_arguments::EXACT_ARGUMENTS_FIELD;
use crate::objects::{BINDING_FIELDS, MQTT, QUEUE_TYPE, UNSET, normalize_queue_type};
use serde_json::{Map, Value};
use warren_routing::{QUORUM, STREAM};

/// The lists that describe a topology.
pub const LISTS: [&str; 4] = ["exchanges", "queues", "bindings", "policies"];
const CLASSIC: &str = "classic";

/// Refuses a list of definitions that is nested in another top-level field.
pub fn check_layout(file: &Map<String, Value>) -> Result<(), Invalid> {
    // `prepare_entry` and the routing tests check their own entries, and can name the place.
    let is_read = |name: &str| LISTS.contains(&name) || name == crate::routing_tests::LIST;
    for (name, value) in file {
        // A YAML anchor may define a list that the top level then refers to.
        let is_misplaced = |list: &str, nested: &Value| file.get(list) != Some(nested);
        let parts = match value {
            Value::Array(_) if is_read(name) => continue,
            Value::Array(entries) => entries.as_slice(),
            Value::Object(_) => std::slice::from_ref(value),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => continue,
        };
        let mut parts = parts.iter();
        if let Some(list) = parts.find_map(|part| find_list(name, part, &is_misplaced)) {
            return Err(misplaced(list));
        }
    }
    Ok(())
}

/// Refuses a list of definitions that is nested in an entry.
pub fn check_entry_layout(entry: &Value) -> Result<(), Invalid> {
    let mut fields = entry.as_object().into_iter().flatten();
    let nested = fields.find_map(|(name, value)| find_list(name, value, &|_, _| true));
    nested.map_or(Ok(()), |list| Err(misplaced(list)))
}

/// Checks an entry of `list`, and turns a queue's `type` into its argument. Returns the fields that have
/// no effect, such as comments.
///
/// # Errors
/// If the entry is not an object, or a field looks like a mistake.
pub fn prepare_entry(list: &str, entry: &mut Value) -> Result<Vec<String>, Invalid> {
    check_entry_layout(entry)?;
    let Value::Object(fields) = entry else {
        return Err(Invalid::new("must be an object"));
    };
    let is = |field: &str, text: &str| fields.get(field).is_some_and(|value| *value == text);
    // Some exports list the default exchange.
    if is("name", "") && !(list == "exchanges" && is("type", "direct")) {
        return Err(Invalid::new("the name is empty"));
    }
    let mut ignored = ignored_fields(list, fields)?;
    if list == "queues" {
        ignored.extend((!apply_queue_type(entry)?).then(|| "type".to_owned()));
    }
    Ok(ignored)
}

/// Returns the key of a list of definitions in `value`, at any depth.
fn find_list<'a>(
    key: &'a str,
    value: &'a Value,
    is_misplaced: &dyn Fn(&str, &Value) -> bool,
) -> Option<&'a str> {
    let has_list_name = LISTS.contains(&key) || key == crate::routing_tests::LIST;
    let is_definition = |entry: &Value| {
        let has = |field: &str| entry.get(field).is_some();
        (has_list_name && entry.is_object()) || (has("source") && has("destination_type"))
    };
    if let Value::Array(entries) = value {
        return (entries.iter().any(is_definition) && is_misplaced(key, value)).then_some(key);
    }
    // A missing dash turns a list with one entry into a mapping.
    let is_entry = |field: &str| value.get(field).is_some_and(Value::is_string);
    if LISTS.contains(&key) && (is_entry("source") || is_entry("name")) && is_misplaced(key, value)
    {
        return Some(key);
    }
    let mut fields = value.as_object()?.iter();
    fields.find_map(|(key, value)| find_list(key, value, is_misplaced))
}

fn misplaced(list: &str) -> Invalid {
    Invalid::new(format!(
        "the list '{list}' is nested too deeply; move it to the top level of the file"
    ))
}

/// Sets the argument that a queue's `type` stands for. Returns false if the argument overrides it.
fn apply_queue_type(queue: &mut Value) -> Result<bool, Invalid> {
    normalize_queue_type(queue);
    let field = &queue["type"];
    let kind = match field.as_str() {
        Some(CLASSIC | "rabbit_classic_queue") => Some(CLASSIC),
        Some(QUORUM | "rabbit_quorum_queue") => Some(QUORUM),
        Some(STREAM | "rabbit_stream_queue") => Some(STREAM),
        Some(MQTT | UNSET) => return Ok(true),
        None if field.is_null() => return Ok(true),
        Some(_) | None => None,
    };
    let argument = &queue["arguments"][QUEUE_TYPE];
    match kind {
        Some(kind) if *argument == kind => Ok(true),
        Some(QUORUM) if !argument.is_null() => Err(Invalid::new(format!(
            "type is {field}, but {QUEUE_TYPE} is {argument}"
        ))),
        Some(_) | None if !argument.is_null() => Ok(false),
        None => Err(Invalid::new(format!(
            "type must be classic, quorum or stream, not {field}"
        ))),
        // The exact arguments of an export cannot be edited.
        Some(CLASSIC) if queue.get(EXACT_ARGUMENTS_FIELD).is_some() => Ok(true),
        Some(kind) => {
            let arguments = &mut queue["arguments"];
            // PHP encodes an empty map as an empty array.
            if arguments.is_null() || arguments.as_array().is_some_and(Vec::is_empty) {
                *arguments = Map::new().into();
            }
            if let Some(arguments) = arguments.as_object_mut() {
                arguments.insert(QUEUE_TYPE.to_owned(), kind.into());
            }
            Ok(true)
        }
    }
}

fn ignored_fields(list: &str, entry: &Map<String, Value>) -> Result<Vec<String>, Invalid> {
    let known: &[&str] = match list {
        "exchanges" => &[
            "vhost",
            "name",
            "type",
            "durable",
            "auto_delete",
            "internal",
            "arguments",
        ],
        "queues" => &[
            "vhost",
            "name",
            "type",
            "durable",
            "auto_delete",
            "arguments",
        ],
        "bindings" => &BINDING_FIELDS,
        _ => &[
            "vhost",
            "name",
            "pattern",
            "apply-to",
            "priority",
            "definition",
            "author",
        ],
    };
    let letters = |name: &str| name.replace(['-', '_'], "").to_lowercase();
    let mut ignored = Vec::new();
    for (name, value) in entry {
        if known.contains(&name.as_str()) || name == EXACT_ARGUMENTS_FIELD {
            continue;
        }
        let is_meant = |field: &str| {
            !entry.contains_key(field)
                && (letters(field) == letters(name)
                    || (field == "type" && letters(name) == "queuetype")
                    || (field == "arguments" && value.is_object()))
        };
        if let Some(field) = known.iter().find(|field| is_meant(field)) {
            return Err(Invalid::new(format!(
                "unknown field '{name}'; did you mean '{field}'?"
            )));
        }
        if name.starts_with("x-") && known.contains(&"arguments") {
            return Err(Invalid::new(format!(
                "unknown field '{name}'; put it under 'arguments'"
            )));
        }
        ignored.push(name.clone());
    }
    Ok(ignored)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn binding() -> Value {
        json!({"source": "x", "destination": "q", "destination_type": "queue", "routing_key": ""})
    }

    #[test]
    fn queue_type_becomes_its_argument_or_is_refused() {
        for (mut queue, expected) in [
            (json!({"type": "quorum"}), Some("quorum")),
            (
                json!({"type": "rabbit_quorum_queue", "arguments": []}),
                Some("quorum"),
            ),
            (
                json!({"type": "classic", "arguments": {QUEUE_TYPE: UNSET}}),
                Some("classic"),
            ),
            (
                json!({"type": "classic", "arguments": {QUEUE_TYPE: "quorum"}}),
                Some("quorum"),
            ),
            (
                json!({"type": "quorum", "arguments": {QUEUE_TYPE: "classic"}}),
                None,
            ),
            (json!({"type": "Quorum"}), None),
            (json!({"queue_type": "quorum"}), None),
        ] {
            let is_accepted = prepare_entry("queues", &mut queue).is_ok();
            let kind = queue["arguments"][QUEUE_TYPE].as_str();
            assert_eq!(kind.filter(|_| is_accepted), expected, "{queue}");
        }
    }

    #[test]
    fn nested_list_is_refused_at_any_depth() {
        for mut entry in [
            json!({"bindings": [binding()]}),
            json!({"binds": [binding()]}),
            json!({"arguments": {}, "bindings": binding()}),
            json!({"arguments": {"policies": [{"name": "p"}]}}),
        ] {
            let error = prepare_entry("queues", &mut entry).unwrap_err();
            assert!(error.to_string().contains("nested"), "{error}");
        }
        let mut comment = json!({"owners": [{"name": "ann"}], "arguments": {"queues": ["a"]}});
        assert_eq!(prepare_entry("queues", &mut comment).unwrap(), ["owners"]);

        let in_unread_list = json!({"vhosts": [{"name": "/", "bindings": [binding()]}]});
        assert!(check_layout(in_unread_list.as_object().unwrap()).is_err());

        let mut file = json!({"shared": {"bindings": [binding()]}});
        assert!(check_layout(file.as_object().unwrap()).is_err());
        file["bindings"] = json!([binding()]);
        assert_eq!(check_layout(file.as_object().unwrap()), Ok(()));
    }

    #[test]
    fn only_the_default_exchange_has_an_empty_name() {
        for list in ["exchanges", "queues", "policies"] {
            assert!(prepare_entry(list, &mut json!({"name": ""})).is_err());
        }
        assert!(prepare_entry("exchanges", &mut json!({"name": "", "type": "direct"})).is_ok());
    }
}
