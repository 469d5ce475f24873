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

use crate::api::messages::page::MessagePage;
use crate::api::messages::{optional_u64, stream};
use crate::api::topology::queues;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::json::arguments;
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

/// Like [`browse::find`], for an operation that streams do not support.
pub(super) async fn find_queue(
    node: &Node,
    login: &HttpLogin,
    vhost: &str,
    name: &str,
    configures: bool,
) -> Result<QueueRef, Error> {
    let queue = browse::find(node.admin(), &login.principal, vhost, name, configures).await?;
    match node.streams().find(vhost, name) {
        Ok(_) => Err(Error::bad_request(format!(
            "'{name}' is a stream, which does not support this operation; to read it, use `warrenctl stream peek NAME` or `warrenctl stream tail NAME`"
        ))),
        Err(_) => Ok(queue),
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
        let queue = find_queue(&node, &login, &vhost, &name, false).await?;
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
        find_queue(&node, &login, &vhost, &name, true).await?,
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

/// Returns the first messages of a queue or stream without changing them.
pub(crate) async fn browse(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    message_set: Option<Extension<MessageSet>>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    if message_set.is_none() && node.streams().find(&names.0, &names.1).is_ok() {
        let mut response = stream::read(&node, &login, &names, &parameters).await?;
        return Ok(Json(response["messages"].take()));
    }
    let mut scan = QueueScan::start(node.clone(), login, names, message_set, &parameters).await?;
    let mut page = MessagePage::new(&parameters, &node)?;
    while page.has_room()
        && let Some(batch) = scan.next_batch(Some(page.count.into())).await?
    {
        scan.messages += batch.len() as u64;
        for found in batch {
            let fields = [
                ("redelivered", found.redelivered.into()),
                ("age_ms", found.age_ms.into()),
            ];
            let reason = found.reason.map(|reason| ("reason", reason.name().into()));
            page.push(&found.record, fields.into_iter().chain(reason))?;
        }
    }
    Ok(Json(page.rows.into()))
}

/// An action that empties a queue's set of parked or delayed messages.
#[derive(Clone, Copy)]
pub(crate) enum SetAction {
    DeleteParked,
    ReturnParked,
    CancelDelayed,
}

/// Applies an action to all messages of its set.
pub(crate) async fn empty_set(
    State(node): NodeState,
    Extension(action): Extension<SetAction>,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<BulkResult>, Error> {
    let (set, audited) = match action {
        SetAction::DeleteParked => (MessageSet::Parked, "parked.delete"),
        SetAction::ReturnParked => (MessageSet::Parked, "parked.return"),
        SetAction::CancelDelayed => (MessageSet::Delayed, "delayed.purge"),
    };
    let mut scan = QueueScan::start(node, login, names, Some(Extension(set)), &parameters).await?;
    scan.action = Some(audited);
    while let Some(found) = scan.next_batch(None).await? {
        let positions = found.iter().map(|found| found.cursor.position).collect();
        scan.messages += match action {
            SetAction::DeleteParked | SetAction::CancelDelayed => {
                scan.walk.remove(positions).await?
            }
            SetAction::ReturnParked => scan.walk.unpark(positions).await?,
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
