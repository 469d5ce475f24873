//! Handlers that browse a queue's ready and parked messages without consuming them, move them,
//! return dead letters to their source queues, and pause the queue. A parked message is one that
//! had to be dead-lettered but had no destination.
//!
//! The AMQP permissions apply: `read` on the queue, and `configure` to pause it. Sending a message
//! to another queue requires the permissions for publishing to that queue through the default
//! exchange.
//!
//! A request works for at most `WORK_TIME_MAX`. If messages remain, the response has `more` set and
//! a bookmark in `from`. Passing that bookmark as the `from` query parameter resumes the operation.

use crate::api::messages::amqp::FetchedMessage;
use crate::api::messages::{FETCH_BYTES_MAX, message_json, optional_u64};
use crate::api::topology::queues;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::json::arguments;
use crate::server::bounds::ResourceLimits;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use bytes::Bytes;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_api_types::queues::BulkResult;
use warren_model::QueueRef;
use warren_model::message::Message;
use warren_model::metadata::RecordFlags;
use warren_node::browse::{self, Bookmark, QueueBrowser, QueueOperationError};
use warren_node::{Node, audit};
use warren_protocol::Properties;
use warren_queue::death::DeathOrigin;
use warren_queue::delivery_state::DeathReason;
use warren_queue::headers::rewrite_for_delivery;
use warren_queue::protocol::{BrowsedMessage, MessageSet};

/// Maximum time that one request spends moving or deleting messages.
const WORK_TIME_MAX: Duration = Duration::from_secs(8);
/// Maximum number of messages returned by one browse request.
const BROWSE_COUNT_MAX: u32 = 1000;

impl From<QueueOperationError> for Error {
    fn from(error: QueueOperationError) -> Self {
        match error {
            QueueOperationError::Deleted => Self::not_found(error.to_string()),
            // Not 503, because a retry through a node of an earlier release would lose the messages.
            QueueOperationError::TargetDeduplicates => Self::bad_request(error.to_string()),
            QueueOperationError::Unsupported
            | QueueOperationError::TimedOut
            | QueueOperationError::Recovered
            | QueueOperationError::TargetRefused => Self::unavailable(error.to_string()),
        }
    }
}

/// The state of one request's pass over a queue's messages.
struct QueueScan {
    node: Arc<Node>,
    login: HttpLogin,
    vhost: String,
    name: String,
    walk: QueueBrowser,
    deadline: Instant,
    messages: u64,
    /// The bookmark at which the next request should resume, set if the deadline has passed.
    resume_from: Option<String>,
    /// The action name for the audit log. Set only for operations that modify the queue.
    action: Option<&'static str>,
}

/// Writes the audit record on drop, because a request that failed or was cancelled may still have
/// changed the queue.
impl Drop for QueueScan {
    fn drop(&mut self) {
        if let Some(action) = self.action {
            let detail = format!("{} messages", self.messages);
            audit::queue_changed(
                &self.login.audit_actor(),
                action,
                &self.vhost,
                &self.name,
                &detail,
            );
        }
    }
}

impl QueueScan {
    async fn start(
        node: Arc<Node>,
        login: HttpLogin,
        (vhost, name): (String, String),
        message_set: Option<Extension<MessageSet>>,
        parameters: &QueryParams,
    ) -> Result<Self, Error> {
        let from = parameters
            .get("from")
            .map_or(Some(Bookmark::START), Bookmark::parse)
            .ok_or_else(|| {
                Error::bad_request("from must be a bookmark returned by an earlier response")
            })?;
        let queue = browse::find(node.admin(), &login.principal, &vhost, &name, false).await?;
        Ok(Self {
            walk: QueueBrowser::new(
                node.admin(),
                queue,
                message_set.map_or(MessageSet::Ready, |message_set| message_set.0),
                from,
            ),
            node,
            login,
            vhost,
            name,
            deadline: Instant::now() + WORK_TIME_MAX,
            messages: 0,
            resume_from: None,
            action: None,
        })
    }

    /// Returns the next batch of messages, or `None` once `limit` messages are processed, none
    /// remain, or the deadline has passed.
    async fn next_batch(
        &mut self,
        limit: Option<u64>,
    ) -> Result<Option<Vec<BrowsedMessage>>, Error> {
        let remaining = limit.map_or(u64::MAX, |limit| limit.saturating_sub(self.messages));
        let before = self.walk.bookmark();
        let found = self
            .walk
            .next(u32::try_from(remaining).unwrap_or(u32::MAX))
            .await?;
        let must_resume = !found.is_empty() && Instant::now() >= self.deadline;
        self.resume_from = before.encode().filter(|_| must_resume);
        Ok(Some(found).filter(|found| !found.is_empty() && self.resume_from.is_none()))
    }

    /// Resolves a destination queue after checking that the user may publish to it. Returns `None`
    /// if the queue does not exist.
    async fn resolve_destination(&self, name: &str) -> Result<Option<QueueRef>, Error> {
        self.login
            .principal
            .decide(|| self.find_destination(name))
            .await
    }

    fn find_destination(&self, name: &str) -> Result<Option<QueueRef>, Error> {
        let (table, user) = (self.node.metadata().table().read(), &self.login.principal);
        self.node
            .access()
            .check_publish(&table, user, &self.vhost, "", name.as_bytes())?;
        if self
            .node
            .access()
            .skips_queue(&table, user, &self.vhost, name)
        {
            return Err(Error::not_authorised(format!(
                "user '{}' may not write to queue '{name}'",
                user.name()
            )));
        }
        let view = table.queue(&self.vhost, name);
        Ok(view.map(|view| QueueRef {
            id: view.id,
            location: view.place,
        }))
    }

    fn finish(self) -> Json<BulkResult> {
        Json(BulkResult {
            messages: self.messages,
            more: self.resume_from.is_some(),
            from: self.resume_from.clone(),
            ..BulkResult::default()
        })
    }
}

/// Pauses a queue's deliveries (PUT) or resumes them (DELETE).
pub(crate) async fn pause(
    State(node): NodeState,
    method: Method,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let (actor, paused) = (login.audit_actor(), method == Method::PUT);
    browse::pause(
        node.admin(),
        browse::find(node.admin(), &login.principal, &vhost, &name, true).await?,
        paused,
    )
    .await?;
    let action = if paused {
        "queue.pause"
    } else {
        "queue.resume"
    };
    audit::queue_changed(&actor, action, &vhost, &name, "");
    Ok(StatusCode::NO_CONTENT)
}

/// Returns the first messages of a queue without changing them.
pub(crate) async fn browse(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    Extension(bounds): Extension<ResourceLimits>,
    message_set: Option<Extension<MessageSet>>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let mut scan = QueueScan::start(node, login, names, message_set, &parameters).await?;
    let bounded_param = |name, max: u32| {
        let parsed = parameters
            .get(name)
            .map(|text| text.parse().ok().filter(|n| *n <= max));
        let invalid = || Error::bad_request(format!("{name} must be an integer from 0 to {max}"));
        parsed
            .map(|number: Option<u32>| number.ok_or_else(invalid))
            .transpose()
    };
    let count = bounded_param("count", BROWSE_COUNT_MAX)?.unwrap_or(10);
    let truncate = bounded_param("truncate", u32::MAX)?.map(|bytes| bytes as usize);
    let (mut rows, mut bytes, mut memory) = (Vec::new(), 0, bounds.reserve_memory(0)?);
    while bytes < FETCH_BYTES_MAX
        && let Some(found) = scan.next_batch(Some(count.into())).await?
    {
        let size = found.iter().map(|found| found.record.len()).sum();
        memory.merge(bounds.reserve_memory(size)?);
        (bytes, scan.messages) = (bytes + size, scan.messages + found.len() as u64);
        rows.extend(
            found
                .iter()
                .filter_map(|found| browsed_message_json(found, truncate)),
        );
    }
    Ok(Json(rows.into()))
}

fn browsed_message_json(found: &BrowsedMessage, truncate: Option<usize>) -> Option<Value> {
    let as_delivered = rewrite_for_delivery(&found.record, None);
    let message = Message::read(as_delivered.as_deref().unwrap_or(&found.record), 0).ok()?;
    let fetched = FetchedMessage {
        redelivered: found.redelivered,
        exchange: String::from_utf8_lossy(message.exchange).into(),
        routing_key: String::from_utf8_lossy(message.routing_key).into(),
        message_count: 0,
        properties: Bytes::copy_from_slice(message.properties),
        body: message.body.to_vec(),
    };
    // Truncate at a character boundary; otherwise the text would be shown as base64.
    let text = std::str::from_utf8(message.body).ok();
    let truncate = truncate.map(|bytes| text.map_or(bytes, |text| text.floor_char_boundary(bytes)));
    let mut row = message_json(fetched, false, truncate);
    let fields = row.as_object_mut()?;
    fields.remove("message_count");
    fields.insert("age_ms".into(), found.age_ms.into());
    fields.extend(
        found
            .reason
            .map(|reason| ("reason".into(), reason.name().into())),
    );
    Some(row)
}

/// Deletes the parked messages (DELETE) or makes them ready again (POST).
pub(crate) async fn unpark(
    State(node): NodeState,
    method: Method,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<BulkResult>, Error> {
    let message_set = Some(Extension(MessageSet::Parked));
    let mut scan = QueueScan::start(node, login, names, message_set, &parameters).await?;
    let is_delete = method == Method::DELETE;
    scan.action = Some(if is_delete {
        "parked.delete"
    } else {
        "parked.return"
    });
    while let Some(found) = scan.next_batch(None).await? {
        let positions = found.iter().map(|found| found.cursor.position).collect();
        scan.messages += if is_delete {
            scan.walk.remove(positions).await?
        } else {
            scan.walk.unpark(positions).await?
        };
    }
    Ok(scan.finish())
}

/// Moves messages to another queue.
pub(crate) async fn move_to(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    message_set: Option<Extension<MessageSet>>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<BulkResult>, Error> {
    let mut scan = QueueScan::start(node, login, names, message_set, &parameters).await?;
    let (name, limit) = (body.required_str("queue")?, optional_u64(&body, "count")?);
    let target = scan
        .resolve_destination(name)
        .await?
        .ok_or_else(|| queues::queue_not_found(&scan.vhost, name))?;
    scan.action = Some("message.move");
    while let Some(found) = scan.next_batch(limit).await? {
        let outgoing = found.iter().filter_map(|f| {
            Some((
                f.cursor.position,
                record_for_resend(&f.record, None)?,
                target,
            ))
        });
        scan.walk
            .move_messages(outgoing.collect(), &mut scan.messages)
            .await?;
    }
    Ok(scan.finish())
}

/// Prepares a record for another queue. It takes the form that a consumer would receive, so that it
/// is not delayed again. If `origin` is given, the original exchange and routing key are restored.
/// The dead-letter history is preserved, and deduplication does not apply.
fn record_for_resend(record: &[u8], origin: Option<DeathOrigin<'_>>) -> Option<Bytes> {
    let (as_delivered, mut resent) = (rewrite_for_delivery(record, None), Vec::new());
    let mut message = Message::read(as_delivered.as_deref().unwrap_or(record), 0).ok()?;
    if let Some(origin) = origin {
        (message.exchange, message.routing_key) = (origin.exchange, origin.routing_key);
    }
    message.append(&mut resent);
    RecordFlags::MOVED.set_in(&mut resent);
    for flag in [RecordFlags::DEAD_LETTER, RecordFlags::KEYS_REPLACED] {
        if RecordFlags::of(record).has(flag) {
            flag.set_in(&mut resent);
        }
    }
    Some(resent.into())
}

/// Selects the dead letters to return to their source queues.
struct DeadLetterFilter {
    reason: Option<String>,
    age_ms: std::ops::RangeInclusive<u64>,
    headers: Map<String, Value>,
    /// Also selects messages whose `x-death` header Warren did not write. A publisher can name any
    /// queue in that header.
    foreign: bool,
}

impl DeadLetterFilter {
    fn parse(body: &JsonBody) -> Result<Self, Error> {
        let (reason, reasons) = (
            body.optional_str("reason")?,
            DeathReason::ALL.map(DeathReason::name),
        );
        if reason.is_some_and(|reason| !reasons.contains(&reason)) {
            return Err(Error::bad_request(format!(
                "reason must be one of {}",
                reasons.join(", ")
            )));
        }
        let headers = body
            .0
            .get("headers")
            .map_or(Some(Map::new()), |headers| headers.as_object().cloned());
        Ok(Self {
            reason: reason.map(str::to_owned),
            age_ms: optional_u64(body, "min_age_ms")?.unwrap_or(0)
                ..=optional_u64(body, "max_age_ms")?.unwrap_or(u64::MAX),
            headers: headers.ok_or_else(|| Error::bad_request("headers must be an object"))?,
            foreign: body.flag("foreign")?,
        })
    }

    /// Returns the origin of a message if it is a dead letter that matches the filter.
    fn matching_origin<'a>(&self, found: &'a BrowsedMessage) -> Option<DeathOrigin<'a>> {
        if !self.foreign && !RecordFlags::of(&found.record).has(RecordFlags::DEAD_LETTER) {
            return None;
        }
        let headers = Properties::parse(Message::read(&found.record, 0).ok()?.properties)
            .ok()?
            .headers?;
        let has_headers = self.headers.is_empty() || {
            let all = arguments::to_json(headers.as_bytes());
            self.headers
                .iter()
                .all(|(name, value)| name != "BCC" && all.get(name) == Some(value))
        };
        let has_reason = |origin: &DeathOrigin<'_>| {
            self.reason
                .as_ref()
                .is_none_or(|r| r.as_bytes() == origin.reason)
        };
        DeathOrigin::from_headers(headers).filter(|origin| {
            has_reason(origin) && has_headers && self.age_ms.contains(&found.age_ms)
        })
    }
}

/// Returns dead letters to the queues from which they were last dead-lettered. Messages whose
/// source queue no longer exists stay in place.
pub(crate) async fn return_dead_letters(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<BulkResult>, Error> {
    let mut scan = QueueScan::start(node, login, names, None, &parameters).await?;
    let (filter, is_dry_run) = (DeadLetterFilter::parse(&body)?, body.flag("dry_run")?);
    scan.action = (!is_dry_run).then_some("message.return");
    let mut source_queues: BTreeMap<String, (Option<QueueRef>, u64)> = BTreeMap::new();
    while let Some(found) = scan.next_batch(None).await? {
        let mut outgoing = Vec::new();
        for (found, origin) in found
            .iter()
            .filter_map(|f| Some((f, filter.matching_origin(f)?)))
        {
            let name = String::from_utf8_lossy(origin.queue);
            let source_queue = match source_queues.get(&*name) {
                Some((source_queue, _)) => *source_queue,
                None => scan.resolve_destination(&name).await?,
            };
            source_queues
                .entry(name.into())
                .or_insert((source_queue, 0))
                .1 += 1;
            outgoing.extend(source_queue.and_then(|source_queue| {
                Some((
                    found.cursor.position,
                    record_for_resend(&found.record, Some(origin))?,
                    source_queue,
                ))
            }));
        }
        if is_dry_run {
            scan.messages += outgoing.len() as u64;
        } else if !outgoing.is_empty() {
            scan.walk
                .move_messages(outgoing, &mut scan.messages)
                .await?;
        }
    }
    let mut response = scan.finish();
    let counts = |exists: bool| {
        let selected = (source_queues.iter()).filter(|(_, (queue, _))| queue.is_some() == exists);
        Some(
            selected
                .map(|(name, (_, count))| (name.clone(), *count))
                .collect(),
        )
    };
    (response.queues, response.missing) = (counts(true), counts(false));
    Ok(response)
}
