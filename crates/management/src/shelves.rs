//! A queue's ready and parked messages: looking at them without taking them, moving them, sending
//! dead letters home, and pausing the queue.
//!
//! Each takes AMQP's permissions: `read` on the queue, `configure` to pause it, and for a message
//! that goes to another queue what a publish by that queue's name takes. A request works for
//! [`WORK_TIME_MAX`] at most, and says `more` if it has not come to the end: then its answer's `from`,
//! as the query parameter of the next request, makes that go on there.

use crate::access::HttpLogin;
use crate::amqp::FetchedMessage;
use crate::bounds::ResourceLimits;
use crate::error::Error;
use crate::extract::{JsonBody, PathParams, QueryParams};
use crate::messages::{FETCH_BYTES_MAX, message_json, optional_u64};
use crate::{NodeState, arguments, queues};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::routing::MethodRouter;
use axum::{Extension, Json};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use warren_model::QueueRef;
use warren_model::head::RecordFlags;
use warren_model::message::Message;
use warren_node::shelves::{self, Bookmark, QueueBrowser, QueueOperationError};
use warren_node::{Node, audit};
use warren_protocol::Properties;
use warren_queue::calls::{BrowsedMessage, MessageSet};
use warren_queue::death::DeathOrigin;
use warren_queue::headers::rewrite_for_delivery;
use warren_queue::mark::DeathReason;

/// How long one request moves or deletes messages.
const WORK_TIME_MAX: Duration = Duration::from_secs(8);
/// Messages that one look shows at most.
const BROWSE_COUNT_MAX: u32 = 1000;

impl From<QueueOperationError> for Error {
    fn from(error: QueueOperationError) -> Self {
        match error {
            QueueOperationError::Deleted => Self::not_found(error.to_string()),
            QueueOperationError::Unsupported
            | QueueOperationError::TimedOut
            | QueueOperationError::TargetRefused => Self::unavailable(error.to_string()),
        }
    }
}

/// These routes are about parked messages; others about ready ones.
pub(crate) fn for_parked_messages(routes: MethodRouter<Arc<Node>>) -> MethodRouter<Arc<Node>> {
    routes.layer(Extension(MessageSet::Parked))
}

/// One request's work on a queue.
struct QueueScan {
    node: Arc<Node>,
    login: HttpLogin,
    vhost: String,
    name: String,
    walk: QueueBrowser,
    deadline: Instant,
    messages: u64,
    /// The place from which the next request is to go on, if the time is over.
    resume_from: Option<String>,
    /// Its name in the audit log, once it changes anything.
    action: Option<&'static str>,
}

/// Work that has failed, or whose client has left, may have changed the queue all the same.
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
    fn start(
        node: Arc<Node>,
        login: HttpLogin,
        (vhost, name): (String, String),
        message_set: Option<Extension<MessageSet>>,
        parameters: &QueryParams,
    ) -> Result<Self, Error> {
        let from = parameters
            .get("from")
            .map_or(Some(Bookmark::START), Bookmark::parse)
            .ok_or_else(|| Error::bad_request("from must be that of an earlier answer"))?;
        let queue = shelves::find(&node, &login.audit_actor(), &vhost, &name, false)?;
        Ok(Self {
            walk: QueueBrowser::new(
                &node,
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

    /// The next messages, until `limit` are dealt with, none is left, or the time is over.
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

    /// A queue that the user may send messages to. None if there is none of that name.
    fn resolve_destination(&self, name: &str) -> Result<Option<QueueRef>, Error> {
        let (table, user) = (
            self.node.metadata().table().read(),
            self.login.audit_actor().user,
        );
        self.node
            .access()
            .check_publish(&table, &user, &self.vhost, "", name.as_bytes())?;
        if self
            .node
            .access()
            .skips_queue(&table, &user, &self.vhost, name)
        {
            return Err(Error::not_authorised(format!(
                "user '{user}' may not write to queue '{name}'"
            )));
        }
        let view = table.queue(&self.vhost, name);
        Ok(view.map(|view| QueueRef {
            id: view.id,
            location: view.place,
        }))
    }

    fn finish(self) -> Json<Value> {
        let mut response = json!({"messages": self.messages, "more": self.resume_from.is_some()});
        if let Some(from) = &self.resume_from {
            response["from"] = json!(from);
        }
        Json(response)
    }
}

/// Pauses a queue (PUT), or lets it deliver again.
pub(crate) async fn pause(
    State(node): NodeState,
    method: Method,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, name)): PathParams<(String, String)>,
) -> Result<StatusCode, Error> {
    let (actor, paused) = (login.audit_actor(), method == Method::PUT);
    shelves::pause(
        &node,
        shelves::find(&node, &actor, &vhost, &name, true)?,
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

/// Shows the first messages. They stay as they are.
pub(crate) async fn browse(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    Extension(bounds): Extension<ResourceLimits>,
    message_set: Option<Extension<MessageSet>>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let mut scan = QueueScan::start(node, login, names, message_set, &parameters)?;
    let bounded_param = |name, max: u32| {
        let parsed = parameters
            .get(name)
            .map(|text| text.parse().ok().filter(|n| *n <= max));
        let invalid =
            || Error::bad_request(format!("{name} must be a whole number from 0 to {max}"));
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
    // A text that is cut within a character would be shown as base64.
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

/// Deletes the parked messages (DELETE), or makes them ready again.
pub(crate) async fn unpark(
    State(node): NodeState,
    method: Method,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let message_set = Some(Extension(MessageSet::Parked));
    let mut scan = QueueScan::start(node, login, names, message_set, &parameters)?;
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
) -> Result<Json<Value>, Error> {
    let mut scan = QueueScan::start(node, login, names, message_set, &parameters)?;
    let (name, limit) = (body.required_str("queue")?, optional_u64(&body, "count")?);
    let target = scan
        .resolve_destination(name)?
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

/// A record for another queue: as a consumer would get it, so that it is not delayed again, and as
/// it was addressed where it came from. Its history goes on.
fn record_for_resend(record: &[u8], origin: Option<DeathOrigin<'_>>) -> Option<Bytes> {
    let (as_delivered, mut resent) = (rewrite_for_delivery(record, None), Vec::new());
    let mut message = Message::read(as_delivered.as_deref().unwrap_or(record), 0).ok()?;
    if let Some(origin) = origin {
        (message.exchange, message.routing_key) = (origin.exchange, origin.routing_key);
    }
    message.append(&mut resent);
    for flag in [RecordFlags::DEAD_LETTER, RecordFlags::KEYS_REPLACED] {
        if RecordFlags::of(record).has(flag) {
            flag.set_in(&mut resent);
        }
    }
    Some(resent.into())
}

/// The dead letters that are to go home.
struct DeadLetterFilter {
    reason: Option<String>,
    age_ms: std::ops::RangeInclusive<u64>,
    headers: Map<String, Value>,
    /// Also messages whose history Warren did not write. A publisher can name any queue in it.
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

    /// Where a message came from, if it is a dead letter that is to go there.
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

/// Sends dead letters back to the queues that they last died in. Those whose queue is gone stay.
pub(crate) async fn return_dead_letters(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<Value>, Error> {
    let mut scan = QueueScan::start(node, login, names, None, &parameters)?;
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
            let source_queue = source_queues.get(&*name).map_or_else(
                || scan.resolve_destination(&name),
                |(source_queue, _)| Ok(*source_queue),
            )?;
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
    for (field, exists) in [("queues", true), ("missing", false)] {
        let source_queues = source_queues
            .iter()
            .filter(|(_, (source_queue, _))| source_queue.is_some() == exists);
        response[field] = source_queues
            .map(|(name, (_, count))| (name.clone(), *count))
            .collect();
    }
    Ok(response)
}
