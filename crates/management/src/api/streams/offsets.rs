//! Handlers for the offsets that consumers store in a stream, and for publishers' sequences.
//!
//! By the convention of stream clients, a stored offset is that of the last processed message.
//! Changing one requires the read permission, as in the stream protocol.

use super::{NamedStream, Permission, optional_offset};
use crate::auth::access::Access;
use crate::error::Error;
use crate::names::check_name;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Map, Value, json};
use warren_api_types::queues::{PublisherSequence, StoredOffset};
use warren_node::streams::{StreamStats, StreamTracking};

/// Returns the stored offsets and the publishers' sequences in RabbitMQ's format.
pub(crate) async fn tracking(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let stream = NamedStream::find(&node, &vhost, &name)?;
    let session = node.streams().session();
    let tracking = session
        .tracking(stream.id)
        .await
        .map_err(|error| stream.error(error))?;
    let by_name = |numbers: &[(Vec<u8>, u64)]| -> Map<String, Value> {
        let entries = numbers.iter();
        entries
            .map(|(name, n)| (String::from_utf8_lossy(name).into(), json!(n)))
            .collect()
    };
    let (offsets, writers) = (by_name(&tracking.offsets), by_name(&tracking.publishers));
    Ok(Json(match parameters.get("type") {
        Some("offset") => json!({"offsets": offsets}),
        Some("writer") => json!({"writers": writers}),
        _ => json!({"offsets": offsets, "writers": writers}),
    }))
}

pub(crate) async fn put(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name, reference)): PathParams<(String, String, String)>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let stream =
        NamedStream::find_permitted(&node, &access, &vhost, &name, Permission::Read).await?;
    check_name("offset name", &reference)?;
    let offset = optional_offset(&body, "offset")?;
    let offset = offset.ok_or_else(|| Error::bad_request("key_missing: offset"))?;
    let session = node.streams().session();
    let stored = session.store_offset(stream.id, reference.as_bytes(), offset);
    stored.await.map_err(|error| stream.error(error))?;
    stream.audit("stream.offset.set", &format!("{reference}={offset}"));
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn delete(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name, reference)): PathParams<(String, String, String)>,
) -> Result<StatusCode, Error> {
    let stream =
        NamedStream::find_permitted(&node, &access, &vhost, &name, Permission::Read).await?;
    let session = node.streams().session();
    let stored = session.stored_offset(stream.id, reference.as_bytes()).await;
    if stored.map_err(|error| stream.error(error))?.is_none() {
        return Err(Error::not_found(format!(
            "no stored offset '{reference}' in stream '{name}' in vhost '{vhost}'"
        )));
    }
    let deleted = session.delete_offset(stream.id, reference.as_bytes());
    deleted.await.map_err(|error| stream.error(error))?;
    stream.audit("stream.offset.delete", &reference);
    Ok(StatusCode::NO_CONTENT)
}

pub(super) fn stored_offsets(tracking: &StreamTracking, stats: &StreamStats) -> Vec<StoredOffset> {
    let row = |(name, offset): &(Vec<u8>, u64)| StoredOffset {
        name: String::from_utf8_lossy(name).into_owned(),
        offset: *offset,
        offset_lag: stats.lag(offset.saturating_add(1)),
    };
    tracking.offsets.iter().map(row).collect()
}

pub(super) fn sequences(tracking: &StreamTracking) -> Vec<PublisherSequence> {
    let row = |(name, sequence): &(Vec<u8>, u64)| PublisherSequence {
        name: String::from_utf8_lossy(name).into_owned(),
        sequence: *sequence,
    };
    tracking.publishers.iter().map(row).collect()
}
