//! Parses the fields of a request body that select messages, and describes them for the audit log.

use super::optional_u64;
use super::room::ALLOW_LOSS;
use crate::error::Error;
use crate::json::arguments;
use crate::server::extract::{JsonBody, QueryParams};
use serde_json::{Map, Value};
use warren_node::browse::{ReadyId, Selection};
use warren_queue::protocol::search::Selector;

const FIELDS: [&str; 8] = [
    "id",
    "message_id",
    "correlation_id",
    "routing_key",
    "headers",
    "body_contains",
    "min_age_ms",
    "max_age_ms",
];
/// Maximum size of each text, and of all headers together.
const CONDITION_BYTES_MAX: usize = 4096;

/// Parses the conditions in a body, which may also have the fields `others`.
pub(super) fn parse(body: &JsonBody, others: &[&str]) -> Result<Selection, Error> {
    check_fields(body, &[&FIELDS[..], others].concat())?;
    let text = |name: &str| match body.optional_str(name)? {
        // An unset variable in a script must not select every message.
        Some("") if name != "routing_key" => {
            Err(Error::bad_request(format!("{name} must not be empty")))
        }
        Some(text) => check_size(name, text.len()).map(|()| Some(text.to_owned())),
        None => Ok(None),
    };
    let headers = match body.0.get("headers") {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Object(headers)) => arguments::to_table(&fields_as_text(headers))?,
        Some(_) => return Err(Error::bad_request("headers must be an object")),
    };
    check_size("headers", headers.len())?;
    let id = body.optional_str("id")?.map(|id| {
        ReadyId::parse(id).ok_or_else(|| {
            Error::bad_request("invalid id; use one from a search, or select by message id")
        })
    });
    Ok(Selection {
        id: id.transpose()?,
        correlation_id: text("correlation_id")?,
        selector: Selector {
            message_id: text("message_id")?,
            routing_key: text("routing_key")?,
            headers,
            body_contains: text("body_contains")?,
            min_age_ms: optional_u64(body, "min_age_ms")?.unwrap_or(0),
            max_age_ms: optional_u64(body, "max_age_ms")?,
        },
    })
}

/// Refuses a body with fields besides `known`, because ignoring a condition would select too much.
pub(super) fn check_fields(body: &JsonBody, known: &[&str]) -> Result<(), Error> {
    let mut set = body.0.iter().filter(|(name, value)| !is_unset(name, value));
    let Some((name, _)) = set.find(|(name, _)| !known.contains(&name.as_str())) else {
        return Ok(());
    };
    Err(Error::bad_request(match known {
        [] => format!("unknown field '{name}'; this request takes none"),
        _ => format!("unknown field '{name}'; use {}", known.join(", ")),
    }))
}

/// Whether a field asks for nothing, so that a request can safely ignore it.
fn is_unset(name: &str, value: &Value) -> bool {
    value.is_null() || (name == "dry_run" && value.as_bool() == Some(false))
}

/// Like [`check_fields`], for the query of a request that changes the queue. Other routes take `count`
/// and `dry_run` in the query.
pub(super) fn check_query(parameters: &QueryParams) -> Result<(), Error> {
    let known = ["from", "work_ms", ALLOW_LOSS];
    let Some(name) = parameters.names().find(|name| !known.contains(name)) else {
        return Ok(());
    };
    Err(Error::bad_request(
        match FIELDS.contains(&name) || ["count", "dry_run"].contains(&name) {
            true => format!("{name} belongs in the request body, not in the query"),
            false => {
                format!("unknown query parameter '{name}'; conditions belong in the request body")
            }
        },
    ))
}

/// Lists the conditions. It omits the values of headers and bodies, which may be the very data that
/// the operator had to delete.
pub(super) fn describe(selection: &Selection) -> Vec<String> {
    let Selection {
        selector,
        correlation_id,
        id,
    } = selection;
    let headers = arguments::to_json(&selector.headers);
    let names = headers.as_object().into_iter().flat_map(Map::keys);
    let conditions = [
        id.map(|id| format!("id {id}")),
        selector
            .message_id
            .as_ref()
            .map(|id| format!("message id '{id}'")),
        correlation_id
            .as_ref()
            .map(|id| format!("correlation id '{id}'")),
        selector
            .routing_key
            .as_ref()
            .map(|key| format!("routing key '{key}'")),
        selector
            .body_contains
            .as_ref()
            .map(|_| "text in the body".to_owned()),
        (selector.min_age_ms > 0).then(|| format!("age from {} ms", selector.min_age_ms)),
        selector.max_age_ms.map(|ms| format!("age up to {ms} ms")),
    ];
    conditions
        .into_iter()
        .flatten()
        .chain(names.map(|name| format!("header '{name}'")))
        .collect()
}

fn check_size(name: &str, bytes: usize) -> Result<(), Error> {
    if bytes > CONDITION_BYTES_MAX {
        return Err(Error::bad_request(format!(
            "{name} has {bytes} bytes; the limit is {CONDITION_BYTES_MAX}"
        )));
    }
    Ok(())
}

fn fields_as_text(fields: &Map<String, Value>) -> Map<String, Value> {
    fields
        .iter()
        .map(|(name, value)| (name.clone(), as_text(value)))
        .collect()
}

fn as_text(value: &Value) -> Value {
    match value {
        Value::Null | Value::String(_) => value.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string().into(),
        Value::Array(items) => items.iter().map(as_text).collect(),
        Value::Object(fields) => fields_as_text(fields).into(),
    }
}
