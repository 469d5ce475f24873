//! Finds the fields of an entry that have no effect. An apply changes objects in place, so a misspelled
//! `arguments` would remove all arguments of a queue.

use serde_json::{Map, Value};
use warren_definitions::objects::QUEUE_TYPE;
use warren_routing::QUORUM;

/// Returns the fields that the parser ignores, such as comments.
///
/// # Errors
/// If such a field looks like a mistake.
pub(super) fn ignored<'a>(
    list: &str,
    entry: &'a Map<String, Value>,
) -> Result<Vec<&'a str>, String> {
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
        "bindings" => &[
            "vhost",
            "source",
            "destination",
            "destination_type",
            "routing_key",
            "arguments",
        ],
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
        if known.contains(&name.as_str()) || name == "arguments_table" {
            continue;
        }
        let is_meant = |field: &str| {
            !entry.contains_key(field)
                && (letters(field) == letters(name) || (field == "arguments" && value.is_object()))
        };
        if let Some(field) = known.iter().find(|field| is_meant(field)) {
            return Err(format!("unknown field '{name}'; did you mean '{field}'?"));
        }
        if name.starts_with("x-") && known.contains(&"arguments") {
            return Err(format!("unknown field '{name}'; put it under 'arguments'"));
        }
        ignored.push(name.as_str());
    }
    // As in an import, only the argument makes a quorum queue.
    let named = entry
        .get("arguments")
        .and_then(|arguments| arguments.get(QUEUE_TYPE));
    if entry
        .get("type")
        .is_some_and(|kind| *kind == QUORUM && named != Some(kind))
    {
        ignored.push("type");
    }
    Ok(ignored)
}
