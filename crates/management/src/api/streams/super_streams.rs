//! Handlers for super streams: exchanges with the argument `x-super-stream`, and their partitions.

use crate::auth::access::{Access, current_actor};
use crate::error::Error;
use crate::limits::CHUNK_SIZE;
use crate::server::extract::{JsonBody, NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_api_types::queues;
use warren_model::command::Destination;
use warren_node::super_streams::{self, PARTITIONS_MAX, SuperStream, SuperStreamError};
use warren_routing::Table;

/// The settings that partitions accept. The stream protocol ignores others; the API refuses them.
const PARTITION_ARGUMENTS: [&str; 6] = [
    "max-length-bytes",
    "max-age",
    "stream-max-segment-size-bytes",
    "stream-filter-size-bytes",
    "initial-cluster-size",
    "queue-leader-locator",
];

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    let table = || node.metadata().table().read();
    let vhosts = access.listed_vhosts(&table(), scope.vhost.as_deref());
    let mut rows = Vec::new();
    for vhost in &vhosts {
        let names: Vec<String> = table().exchanges(vhost).map(|x| x.name.into()).collect();
        for names in names.chunks(CHUNK_SIZE) {
            let table = table();
            rows.extend(names.iter().filter_map(|name| row(&table, vhost, name)));
        }
    }
    listing.apply(rows).map(Json)
}

fn row(table: &Table, vhost: &str, name: &str) -> Option<Value> {
    let partitions = partition_names(table, vhost, name)?;
    let key_of = |partition: &String| {
        let destination = Destination::Queue(partition.clone());
        let mut bindings = table.bindings_of_destination(vhost, &destination);
        let binding = bindings.find(|binding| binding.source == name)?;
        Some(String::from_utf8_lossy(binding.key).into_owned())
    };
    let binding_keys = partitions.iter().filter_map(key_of).collect();
    Some(json!(queues::SuperStream {
        vhost: vhost.to_owned(),
        name: name.to_owned(),
        partitions,
        binding_keys
    }))
}

/// Returns `None` for an ordinary exchange, so that a mistaken delete cannot remove its streams.
fn partition_names(table: &Table, vhost: &str, name: &str) -> Option<Vec<String>> {
    let arguments = warren_amqp091::Table::parse(table.exchange(vhost, name)?.arguments).ok()?;
    arguments.get("x-super-stream")?;
    let partitions = super_streams::partitions(table, vhost, name)?;
    Some(partitions.iter().map(|stream| stream.name.into()).collect())
}

/// Creates the exchange and all partitions, or nothing.
pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let (keys, arguments) = (binding_keys(&body)?, partition_arguments(&body)?);
    let streams: Vec<String> = keys.iter().map(|key| format!("{name}-{key}")).collect();
    node.access()
        .check_super_stream(&access.principal, (&vhost, &name), &streams)
        .await?;
    let super_stream = SuperStream {
        vhost,
        name,
        partitions: streams.into_iter().zip(keys).collect(),
        arguments,
    };
    node.create_super_stream(&current_actor(), super_stream)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let streams = partition_names(&node.metadata().table().read(), &vhost, &name);
    let known = streams.as_deref().unwrap_or_default();
    node.access()
        .check_super_stream(&access.principal, (&vhost, &name), known)
        .await?;
    if streams.is_none() {
        let reason = format!("no super stream '{name}' in vhost '{vhost}'");
        return Err(Error::not_found(reason));
    }
    node.delete_super_stream(&current_actor(), &vhost, &name)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

fn binding_keys(body: &JsonBody) -> Result<Vec<String>, Error> {
    let count = body.0.get("partitions").filter(|count| !count.is_null());
    let limit = PARTITIONS_MAX + 1;
    let keys: Vec<String> = match (count, body.optional_str("binding-keys")?) {
        (Some(count), None) => {
            let count = count.as_u64().or_else(|| count.as_str()?.parse().ok());
            (0..count.unwrap_or(0))
                .take(limit)
                .map(|n| n.to_string())
                .collect()
        }
        (None, Some(keys)) => keys
            .split(',')
            .take(limit)
            .map(|k| k.trim().into())
            .collect(),
        (Some(_), Some(_)) | (None, None) => {
            return Err(Error::bad_request("set either partitions or binding-keys"));
        }
    };
    if !(1..limit).contains(&keys.len()) || keys.iter().any(String::is_empty) {
        return Err(Error::bad_request(format!(
            "a super stream needs 1 to {PARTITIONS_MAX} partitions, each with a binding key"
        )));
    }
    Ok(keys)
}

fn partition_arguments(body: &JsonBody) -> Result<Vec<(String, String)>, Error> {
    let fields = match body.0.get("arguments") {
        None | Some(Value::Null) => return Ok(Vec::new()),
        Some(Value::Object(fields)) => fields,
        Some(_) => return Err(Error::bad_request("arguments must be an object")),
    };
    let convert = |(key, value): (&String, &Value)| {
        let key = key.trim_prefix("x-");
        if !PARTITION_ARGUMENTS.contains(&key) {
            let known = PARTITION_ARGUMENTS.join(", ");
            return Err(Error::bad_request(format!(
                "unknown argument '{key}': use {known}"
            )));
        }
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        Ok((key.to_owned(), text))
    };
    fields.iter().map(convert).collect()
}

impl From<SuperStreamError> for Error {
    fn from(error: SuperStreamError) -> Self {
        use warren_amqp091::{CONNECTION_FORCED, RESOURCE_ERROR};
        match error {
            SuperStreamError::Exists => Self::bad_request(error.to_string()),
            SuperStreamError::NotFound => Self::not_found(error.to_string()),
            SuperStreamError::Refused(refusal) => match refusal.code {
                CONNECTION_FORCED | RESOURCE_ERROR => Self::unavailable(refusal.text),
                _ => refusal.into(),
            },
        }
    }
}
