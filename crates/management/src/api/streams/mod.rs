//! Handlers for streams: their offsets and consumer lag, truncation, and stored offsets.
//!
//! A stream is declared and deleted as a queue. The numbers here come from its leader, so they are
//! exact. A stream whose leader does not respond is listed with state `down` and without them.

pub(crate) mod clients;
pub(crate) mod offsets;
pub(super) mod routes;
mod schemas;
pub(crate) mod super_streams;

use crate::api::topology::queues;
use crate::auth::access::{Access, current_actor};
use crate::error::Error;
use crate::json::arguments;
use crate::limits::{CHUNK_SIZE, PEER_TIMEOUT};
use crate::server::extract::{JsonBody, NodeState, PathParams, Scope};
use crate::server::listing::Listing;
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tokio::time::{Instant, timeout, timeout_at};
use warren_api_types::queues::{Stream, StreamClients, StreamReader, StreamTotals, Truncated};
use warren_model::{QueueId, QueueRef};
use warren_node::streams::{ReaderStats, StreamError, StreamStats};
use warren_node::{Node, audit, browse};
use warren_routing::{QueueView, STREAM, Table};

pub(crate) async fn list(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams(scope): PathParams<Scope>,
    listing: Listing,
) -> Result<Json<Value>, Error> {
    let vhosts = access.listed_vhosts(&node.metadata().table().read(), scope.vhost.as_deref());
    let mut streams = Vec::new();
    for vhost in &vhosts {
        let select = |queue: &QueueView<'_>| {
            let (id, location) = (queue.id, queue.place);
            streams.extend((queue.kind == STREAM).then_some(QueueRef { id, location }));
        };
        queues::for_each(&node, vhost, select).await;
    }
    let (session, mut rows) = (node.streams().session(), Vec::new());
    for chunk in streams.chunks(CHUNK_SIZE) {
        let deadline = Instant::now() + PEER_TIMEOUT;
        let mut requests = Vec::new();
        for stream in chunk {
            requests.push(timeout_at(deadline, session.stats(*stream)));
        }
        let all = futures::future::join_all(requests).await;
        let responsive = chunk
            .iter()
            .zip(&all)
            .filter(|(_, stats)| matches!(stats, Ok(Ok(_))));
        let restoring =
            find_restoring(&node, responsive.map(|(stream, _)| stream.id).collect()).await;
        let table = node.metadata().table().read();
        rows.extend(chunk.iter().zip(all).filter_map(|(stream, stats)| {
            let stats = stats.ok().and_then(Result::ok);
            summarize(&node, &table, *stream, stats.as_ref(), &restoring).map(|row| json!(row))
        }));
    }
    listing.apply(rows).map(Json)
}

/// Returns a stream with its consumers, stored offsets and publisher sequences.
pub(crate) async fn get(
    State(node): NodeState,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<Json<Stream>, Error> {
    let stream = NamedStream::find(&node, &vhost, &name)?;
    let session = node.streams().session();
    // Request the offsets first, so that none is newer than the end that it is compared with.
    let (tracking, stats) = (session.tracking(stream.id), session.stats(stream.id));
    let both = timeout(PEER_TIMEOUT, futures::future::try_join(tracking, stats)).await;
    let both = both.ok().and_then(Result::ok);
    let restoring = find_restoring(
        &node,
        Vec::from_iter(both.is_some().then_some(stream.id.id)),
    )
    .await;
    let table = node.metadata().table().read();
    let row = summarize(
        &node,
        &table,
        stream.id,
        both.as_ref().map(|both| &both.1),
        &restoring,
    );
    let mut row = row.ok_or_else(|| stream.error(StreamError::NotFound))?;
    row.clients = both.map(|(tracking, stats)| StreamClients {
        consumer_details: stats
            .readers
            .iter()
            .map(|reader| describe_reader(&table, &stats, reader))
            .collect(),
        offsets: offsets::stored_offsets(&tracking, &stats),
        publishers: offsets::sequences(&tracking),
    });
    Ok(Json(row))
}

/// Removes the messages before an offset, or all. Unlike a purge, this affects every consumer, so
/// it requires the configure permission.
pub(crate) async fn truncate(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<Truncated>, Error> {
    let stream =
        NamedStream::find_permitted(&node, &access, &vhost, &name, Permission::Configure).await?;
    let before = match (optional_offset(&body, "before")?, body.flag("all")?) {
        (Some(before), false) => before,
        (None, true) => u64::MAX,
        (Some(_), true) | (None, false) => {
            return Err(Error::bad_request(
                "set either before to an offset, or all to true",
            ));
        }
    };
    let session = node.streams().session();
    let truncated = async {
        session.truncate(stream.id, before).await?;
        session.stats(stream.id).await
    };
    let stats = truncated.await.map_err(|error| stream.error(error))?;
    let first = stats.first_offset;
    stream.audit("stream.truncate", &format!("first_offset={first}"));
    Ok(Json(Truncated {
        first_offset: first,
        messages: stats.next_offset - first,
    }))
}

/// The permission on a stream that a change requires.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Permission {
    Configure,
    Read,
}

/// A stream that a request's path names.
struct NamedStream<'a> {
    vhost: &'a str,
    name: &'a str,
    id: QueueRef,
}

impl<'a> NamedStream<'a> {
    fn find(node: &Node, vhost: &'a str, name: &'a str) -> Result<Self, Error> {
        let id = node
            .streams()
            .find(vhost, name)
            .map_err(|_| not_found(vhost, name))?;
        Ok(Self { vhost, name, id })
    }

    async fn find_permitted(
        node: &Node,
        access: &Access,
        vhost: &'a str,
        name: &'a str,
        permission: Permission,
    ) -> Result<Self, Error> {
        let configures = permission == Permission::Configure;
        browse::find(node.admin(), &access.principal, vhost, name, configures).await?;
        Self::find(node, vhost, name)
    }

    fn error(&self, error: StreamError) -> Error {
        stream_error(error, self.vhost, self.name)
    }

    fn audit(&self, action: &str, detail: &str) {
        audit::queue_changed(&current_actor(), action, self.vhost, self.name, detail);
    }
}

pub(crate) fn stream_error(error: StreamError, vhost: &str, name: &str) -> Error {
    match error {
        StreamError::NotFound => not_found(vhost, name),
        StreamError::Refused(reason) => Error::bad_request(reason),
        StreamError::Unavailable | StreamError::Closed => Error::unavailable(error.to_string()),
    }
}

fn not_found(vhost: &str, name: &str) -> Error {
    Error::not_found(format!("no stream '{name}' in vhost '{vhost}'"))
}

fn optional_offset(body: &JsonBody, key: &str) -> Result<Option<u64>, Error> {
    let invalid = || Error::bad_request(format!("{key} must be a non-negative integer"));
    let value = body.0.get(key).filter(|value| !value.is_null());
    value
        .map(|value| value.as_u64().ok_or_else(invalid))
        .transpose()
}

/// Returns those of the streams that a restore keeps out of service.
async fn find_restoring(node: &Node, streams: Vec<QueueId>) -> BTreeSet<QueueId> {
    if streams.is_empty() {
        return BTreeSet::new();
    }
    let counts = node.admin().queue_counts(Some(streams), PEER_TIMEOUT).await;
    let restoring = counts
        .queues
        .iter()
        .filter(|(_, (_, stats))| stats.is_restoring());
    restoring.map(|(id, _)| *id).collect()
}

/// Returns `None` if the stream has been deleted.
fn summarize(
    node: &Node,
    table: &Table,
    stream: QueueRef,
    stats: Option<&StreamStats>,
    restoring: &BTreeSet<QueueId>,
) -> Option<Stream> {
    let view = table.queue_by_id(stream.id)?;
    let leader = stats.and_then(|_| node.queue_leaders(table).leader_of(stream.location));
    Some(Stream {
        name: view.name.to_owned(),
        vhost: view.vhost.to_owned(),
        arguments: arguments::to_json(view.arguments),
        state: match stats {
            Some(_) if restoring.contains(&stream.id) => "restoring",
            Some(_) => "running",
            None => "down",
        }
        .to_owned(),
        leader: leader.and_then(|id| Some(table.node(id)?.name.clone())),
        totals: stats.map(totals),
        clients: None,
    })
}

fn totals(stats: &StreamStats) -> StreamTotals {
    let lags = stats.readers.iter().map(|r| stats.lag(r.next_offset));
    StreamTotals {
        first_offset: stats.first_offset,
        next_offset: stats.next_offset,
        messages: stats.next_offset - stats.first_offset,
        bytes: stats.bytes,
        segments: stats.segments,
        last_timestamp_ms: stats.last_timestamp_ms,
        epoch: stats.term,
        consumers: stats.readers.len(),
        max_offset_lag: lags.max().unwrap_or(0),
    }
}

fn describe_reader(table: &Table, stats: &StreamStats, reader: &ReaderStats) -> StreamReader {
    let node = table.node(reader.id.session.node);
    StreamReader {
        consumer_tag: reader.label.consumer.clone(),
        connection: reader.label.connection.clone(),
        node: node.map(|node| node.name.clone()).unwrap_or_default(),
        next_offset: reader.next_offset,
        offset_lag: stats.lag(reader.next_offset),
    }
}
