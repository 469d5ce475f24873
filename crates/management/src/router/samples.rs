//! Middleware that adds samples and averages to the statistics in a response, for RabbitMQ's
//! `lengths_*`, `msg_rates_*` and `data_rates_*` query parameters.
//!
//! It works on the finished JSON, so it covers every object that has a counter or length next to a
//! `*_details` object. Lengths come from the node's history where that covers the object, and all
//! other values from the [`SampleStore`].

use crate::auth::access::Access;
use crate::error::Error;
use crate::json::samples::{Observation, SampleRange, SampleStore, put_samples};
use crate::server::extract::{NodeState, QueryParams};
use crate::server::listing::Listing;
use crate::ui::history::HistoryScope;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use futures::{StreamExt, stream};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value};
use std::sync::Arc;
use warren_node::{HistorySample, Node};

/// Larger responses are passed on without samples, because parsing them takes too much memory.
const BODY_BYTES_MAX: usize = 2 << 20;
/// After this many samples in one response, each series lists only its newest and oldest sample.
const SAMPLES_MAX: usize = 50_000;
/// The path segments that name objects with statistics.
const KINDS: [&str; 7] = [
    "overview",
    "nodes",
    "vhosts",
    "queues",
    "exchanges",
    "connections",
    "channels",
];
/// The fields of an object that contain further statistics.
const GROUPS: [&str; 3] = ["message_stats", "queue_totals", "churn_rates"];

/// Adds the requested samples to a successful response.
pub(crate) async fn add_samples(
    State(node): NodeState,
    path: MatchedPath,
    mut request: Request,
    next: Next,
) -> Result<Response, Error> {
    let kind = path.as_str().rsplit('/').find(|part| KINDS.contains(part));
    let (Some(kind), Some(access), Some(store), true) = (
        kind,
        request.extensions().get::<Access>().cloned(),
        request.extensions().get::<SampleStore>().cloned(),
        request.method() == Method::GET,
    ) else {
        return Ok(next.run(request).await);
    };
    let parameters = QueryParams::from_uri(request.uri())?;
    let Some(ranges) = RequestedRanges::from_query(&parameters)? else {
        return Ok(next.run(request).await);
    };
    let listing = Listing::new(&parameters)?;
    widen_columns(&mut request, listing.columns());
    let response = next.run(request).await;
    if response.status() != StatusCode::OK {
        return Ok(response);
    }
    let (mut head, body) = response.into_parts();
    let mut json = match parse_if_small(body).await? {
        Ok(json) => json,
        Err(body) => return Ok(Response::from_parts(head, body)),
    };
    let mut sampler = Sampler {
        node: &node,
        access,
        store,
        ranges,
        kind,
        history: node.admin().history(),
        now_ms: node.now_ms(),
        listed: 0,
    };
    for row in rows_of(&mut json) {
        sampler.add_to_row(row);
        *row = listing.select_columns(row.take());
    }
    head.headers.remove(header::CONTENT_LENGTH);
    Ok(Response::from_parts(head, json.to_string().into()))
}

/// The range that the request gives for each kind of statistic.
struct RequestedRanges {
    lengths: Option<SampleRange>,
    message_rates: Option<SampleRange>,
    data_rates: Option<SampleRange>,
}

impl RequestedRanges {
    /// Returns `None` if no range is requested. As in RabbitMQ, a range whose two parameters are
    /// not both integers is ignored.
    fn from_query(parameters: &QueryParams) -> Result<Option<Self>, Error> {
        let range = |prefix: &str| {
            let number = |suffix| parameters.get(&format!("{prefix}_{suffix}"))?.parse().ok();
            let Some((age, step)) = number("age").zip(number("incr")) else {
                return Ok(None);
            };
            let range = SampleRange::from_seconds(age, step).ok_or_else(|| {
                Error::bad_request(format!(
                    "Invalid range parameters: age {age}, incr {step}; both must be positive and give at most 500 intervals"
                ))
            });
            range.map(Some)
        };
        let (lengths, message_rates) = (range("lengths")?, range("msg_rates")?);
        let data_rates = range("data_rates")?;
        Ok(lengths.or(message_rates).or(data_rates).map(|_| Self {
            lengths,
            message_rates,
            data_rates,
        }))
    }
}

/// Makes the handler also return the fields from which the requested columns are computed.
fn widen_columns(request: &mut Request, columns: &[String]) {
    if columns.is_empty() {
        return;
    }
    let mut fields = vec!["name", "vhost"];
    for column in columns {
        let field = column.split('.').next().unwrap_or_default();
        fields.push(field);
        fields.extend(field.strip_suffix("_details"));
    }
    let fields = utf8_percent_encode(&fields.join(","), NON_ALPHANUMERIC).to_string();
    let (path, query) = (request.uri().path(), request.uri().query());
    // The first value of a parameter is the one that counts.
    if let Ok(uri) = format!("{path}?columns={fields}&{}", query.unwrap_or_default()).parse() {
        *request.uri_mut() = uri;
    }
}

/// Parses a body of at most `BODY_BYTES_MAX`. Returns a larger body unchanged, still streaming.
async fn parse_if_small(body: Body) -> Result<Result<Value, Body>, Error> {
    let (mut chunks, mut text) = (body.into_data_stream(), Vec::new());
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| Error::unavailable(error.to_string()))?;
        if text.len() + chunk.len() > BODY_BYTES_MAX {
            let read = stream::iter([Ok(text.into()), Ok(chunk)]);
            return Ok(Err(Body::from_stream(read.chain(chunks))));
        }
        text.extend_from_slice(&chunk);
    }
    Ok(serde_json::from_slice(&text).map_err(|_| text.into()))
}

/// Returns the objects in a list, in a page, or in a response that is a single object.
fn rows_of(json: &mut Value) -> &mut [Value] {
    let is_page = json.get("page_count").is_some();
    match if is_page { &mut json["items"] } else { json } {
        Value::Array(rows) => rows,
        single @ (Value::Object(_)
        | Value::Null
        | Value::Bool(_)
        | Value::Number(_)
        | Value::String(_)) => std::slice::from_mut(single),
    }
}

/// Adds samples to the objects of one response.
struct Sampler<'a> {
    node: &'a Node,
    access: Access,
    store: SampleStore,
    ranges: RequestedRanges,
    /// The element of `KINDS` that the response describes.
    kind: &'a str,
    history: Vec<Arc<HistorySample>>,
    now_ms: u64,
    /// The number of samples computed so far.
    listed: usize,
}

impl Sampler<'_> {
    fn add_to_row(&mut self, row: &mut Value) {
        let text = |field: &str| row[field].as_str().unwrap_or_default();
        // The totals of the overview depend on what the user may see.
        let user = self.access.key();
        let name = match self.kind {
            "overview" => &user,
            _ => text("name"),
        };
        let object = format!("{} {:?} {name:?}", self.kind, text("vhost"));
        let scope = self.history_scope(text("vhost"), name);
        let Value::Object(fields) = row else { return };
        self.add_to_group(fields, &object, scope.as_ref());
        for group in GROUPS {
            if let Some(Value::Object(fields)) = fields.get_mut(group) {
                self.add_to_group(fields, &object, scope.as_ref());
            }
        }
    }

    fn history_scope(&self, vhost: &str, name: &str) -> Option<HistoryScope> {
        let table = self.node.metadata().table().read();
        match self.kind {
            "queues" => Some(HistoryScope::Queue(table.queue(vhost, name)?.id)),
            "vhosts" => Some(HistoryScope::Vhosts(vec![name.to_owned()])),
            "overview" if self.access.is_monitor() => Some(HistoryScope::Cluster),
            "overview" => Some(HistoryScope::Vhosts(self.access.visible_vhosts(&table))),
            _ => None,
        }
    }

    fn add_to_group(
        &mut self,
        fields: &mut Map<String, Value>,
        object: &str,
        scope: Option<&HistoryScope>,
    ) {
        let statistics = fields.iter().filter_map(|(field, details)| {
            let name = field.strip_suffix("_details")?;
            let (value, rate) = (fields.get(name)?.as_f64()?, details["rate"].as_f64()?);
            Some((name.to_owned(), value, rate))
        });
        for (name, value, rate) in statistics.collect::<Vec<_>>() {
            let is_length = name.starts_with("messages");
            let range = match name.as_str() {
                _ if is_length => self.ranges.lengths,
                "recv_oct" | "send_oct" => self.ranges.data_rates,
                _ => self.ranges.message_rates,
            };
            let details = fields.get_mut(&format!("{name}_details"));
            let (Some(range), Some(Value::Object(details))) = (range, details) else {
                continue;
            };
            let now = Observation {
                at_ms: self.now_ms,
                value,
            };
            let recorded = scope.filter(|_| is_length);
            let series = recorded.and_then(|scope| self.recorded_lengths(scope, &name, now));
            let series = series.unwrap_or_else(|| {
                let key = format!("{object} {name}");
                self.store.record(key, now, rate, !is_length)
            });
            let samples = range.resample(&series);
            self.listed += samples.len();
            put_samples(details, &samples, self.listed > SAMPLES_MAX);
        }
    }

    /// Returns the history of a length followed by `now`, or `None` if the history has no entry.
    fn recorded_lengths(
        &self,
        scope: &HistoryScope,
        name: &str,
        now: Observation,
    ) -> Option<Vec<Observation>> {
        let clock = tokio::time::Instant::now();
        let recorded = self.history.iter().filter_map(|sample| {
            let metrics = scope.figures(sample)?;
            let length = match name {
                "messages_ready" => metrics.ready,
                "messages_unacknowledged" => metrics.unacked,
                _ => metrics.ready + metrics.unacked,
            };
            let age_ms = (clock - sample.at).as_millis() as u64;
            Some(Observation {
                at_ms: now.at_ms.checked_sub(age_ms.max(1))?,
                value: length as f64,
            })
        });
        let series: Vec<Observation> = recorded.chain([now]).collect();
        (series.len() > 1).then_some(series)
    }
}
