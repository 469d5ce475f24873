//! Handlers that browse and search a queue's messages without consuming them, move or delete them,
//! return dead letters to their source queues, and pause the queue. A parked message is one that
//! had to be dead-lettered but had no destination.
//!
//! The AMQP permissions apply: `read` on the queue, and `configure` to pause it. Sending a message
//! to another queue requires the permissions for publishing to that queue through the default
//! exchange.

use super::page::MessagePage;
use super::room::{self, ALLOW_LOSS, LossGuard, Rooms};
use super::scan::{QueueScan, find_queue};
use super::{optional_u64, selection, stream};
use crate::api::topology::queues;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::http::{Method, StatusCode};
use axum::{Extension, Json};
use bytes::Bytes;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::collections::BTreeMap;
use warren_amqp091::Properties;
use warren_api_types::queues::BulkResult;
use warren_model::QueueRef;
use warren_model::message::Message;
use warren_model::metadata::RecordFlags;
use warren_node::audit;
use warren_node::browse::{self, Selection};
use warren_queue::death::DeathOrigin;
use warren_queue::delivery_state::DeathReason;
use warren_queue::headers::rewrite_for_delivery;
use warren_queue::protocol::search::SearchPurpose;
use warren_queue::protocol::{BrowsedMessage, MessageSet};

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
    let set = message_set.map_or(MessageSet::Ready, |set| set.0);
    let mut scan = QueueScan::start(node.clone(), login, names, set, &parameters).await?;
    let mut page = MessagePage::new(&parameters, &node)?;
    scan.fill(&mut page).await?;
    Ok(Json(page.rows.into()))
}

/// Returns a page of the selected ready messages without changing them.
pub(crate) async fn search(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<Value>, Error> {
    let mut page = MessagePage::new(&parameters, &node)?;
    let mut scan = QueueScan::start(node, login, names, MessageSet::Ready, &parameters).await?;
    scan.selection = selection::parse(&body, &[])?;
    scan.fill(&mut page).await?;
    let from = scan.rest();
    let mut response =
        json!({"examined": scan.examined, "total": scan.total, "more": from.is_some()});
    if let Some(from) = from {
        response["from"] = from.into();
    }
    if let Some(unsearched) = scan.unsearched().await {
        response["unsearched"] = unsearched.into();
    }
    response["messages"] = page.rows.into();
    Ok(Json(response))
}

/// Deletes the selected ready messages. Like a purge, it does not dead-letter them.
pub(crate) async fn delete(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<BulkResult>, Error> {
    let mut scan = QueueScan::start(node, login, names, MessageSet::Ready, &parameters).await?;
    selection::check_query(&parameters)?;
    scan.selection = selection::parse(&body, &["count", "dry_run"])?;
    scan.limit = optional_u64(&body, "count")?;
    if scan.selection == Selection::default() {
        return Err(Error::bad_request(
            "no condition selects the messages to delete; to delete all, purge the queue",
        ));
    }
    if body.flag("dry_run")? {
        return count_selected(scan, None, SearchPurpose::Delete).await;
    }
    scan.action = Some("message.delete");
    while let Some(found) = scan.next_batch(SearchPurpose::Delete).await? {
        scan = scan.delete_batch(positions_of(&found)).await?;
    }
    Ok(scan.finish().await)
}

/// Performs the dry run of a deletion, or of a move to `target`.
async fn count_selected(
    mut scan: QueueScan,
    target: Option<QueueRef>,
    purpose: SearchPurpose,
) -> Result<Json<BulkResult>, Error> {
    while let Some(mut found) = scan.next_batch(purpose).await? {
        scan.fit(&mut found, |_| target).await?;
        scan.messages += found.len() as u64;
    }
    Ok(scan.finish().await)
}

fn positions_of(messages: &[BrowsedMessage]) -> Vec<u64> {
    messages.iter().map(|found| found.cursor.position).collect()
}

/// An action that empties a queue's set of parked or delayed messages.
#[derive(Clone, Copy)]
pub(crate) enum SetAction {
    DeleteParked,
    CancelDelayed,
}

/// Applies an action to all messages of its set.
pub(crate) async fn empty_set(
    State(node): NodeState,
    Extension(action): Extension<SetAction>,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<BulkResult>, Error> {
    let (set, audited) = match action {
        SetAction::DeleteParked => (MessageSet::Parked, "parked.delete"),
        SetAction::CancelDelayed => (MessageSet::Delayed, "delayed.purge"),
    };
    let mut scan = QueueScan::start(node, login, names, set, &parameters).await?;
    selection::check_query(&parameters)?;
    selection::check_fields(&body, &[])?;
    scan.action = Some(audited);
    while let Some(found) = scan.next_batch(SearchPurpose::Delete).await? {
        scan = scan.delete_batch(positions_of(&found)).await?;
    }
    Ok(scan.finish().await)
}

/// Makes all parked messages ready again.
pub(crate) async fn return_parked(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<BulkResult>, Error> {
    let mut scan =
        QueueScan::start(node.clone(), login, names, MessageSet::Parked, &parameters).await?;
    selection::check_query(&parameters)?;
    selection::check_fields(&body, &[ALLOW_LOSS])?;
    scan.guard = LossGuard::parse(&parameters, &body)?;
    scan.action = Some("parked.return");
    let queue = scan.queue;
    while let Some(mut found) = scan.next_batch(room::purpose_for(&node, queue)).await? {
        scan.fit(&mut found, |_| Some(queue)).await?;
        let unparked = scan.browser.unpark(&found, scan.guard.displacement()).await;
        scan.messages += unparked.map_err(|error| scan.stopped(error.into()))?;
    }
    Ok(scan.finish().await)
}

/// Moves the selected messages to another queue.
pub(crate) async fn move_to(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    message_set: Option<Extension<MessageSet>>,
    PathParams(names): PathParams<(String, String)>,
    parameters: QueryParams,
    body: JsonBody,
) -> Result<Json<BulkResult>, Error> {
    let set = message_set.map_or(MessageSet::Ready, |set| set.0);
    let mut scan = QueueScan::start(node.clone(), login, names, set, &parameters).await?;
    let name = body.required_str("queue")?;
    selection::check_query(&parameters)?;
    scan.selection = selection::parse(&body, &["queue", "count", "dry_run", ALLOW_LOSS])?;
    scan.guard = LossGuard::parse(&parameters, &body)?;
    scan.limit = optional_u64(&body, "count")?;
    let target = scan
        .resolve_destination(name)
        .await?
        .ok_or_else(|| queues::queue_not_found(&scan.vhost, name))?;
    if body.flag("dry_run")? {
        scan.guard = LossGuard::Forecast(Rooms::default());
        return count_selected(scan, Some(target), room::purpose_for(&node, target)).await;
    }
    scan.action = Some("message.move");
    while let Some(mut found) = scan.next_batch(SearchPurpose::Move).await? {
        scan.fit(&mut found, |_| Some(target)).await?;
        let outgoing = Vec::from_iter(found.into_iter().filter_map(|found| {
            let record = record_for_resend(&found.record, None)?;
            Some((found.cursor.position, record, target))
        }));
        let left;
        (scan, left) = scan.move_batch(outgoing).await?;
        if !left.is_empty() {
            return Err(queues::queue_not_found(&scan.vhost, name));
        }
    }
    Ok(scan.finish().await)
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
        Ok(Self {
            reason: reason.map(str::to_owned),
            foreign: body.flag("foreign")?,
        })
    }

    /// Returns the name of the queue to which a message returns, if it matches the filter.
    fn source_queue<'a>(&self, found: &'a BrowsedMessage) -> Option<Cow<'a, str>> {
        Some(String::from_utf8_lossy(self.matching_origin(found)?.queue))
    }

    /// Returns the origin of a message if it is a dead letter that matches the filter.
    fn matching_origin<'a>(&self, found: &'a BrowsedMessage) -> Option<DeathOrigin<'a>> {
        if !self.foreign && !RecordFlags::of(&found.record).has(RecordFlags::DEAD_LETTER) {
            return None;
        }
        let headers = Properties::parse(Message::read(&found.record, 0).ok()?.properties)
            .ok()?
            .headers?;
        let has_reason = |origin: &DeathOrigin<'_>| {
            self.reason
                .as_ref()
                .is_none_or(|r| r.as_bytes() == origin.reason)
        };
        DeathOrigin::from_headers(headers).filter(has_reason)
    }
}

/// A queue to which dead letters return, with their numbers.
#[derive(Default)]
struct ReturnTarget {
    /// `None` if the queue does not exist.
    queue: Option<QueueRef>,
    returned: u64,
    left: u64,
}

impl ReturnTarget {
    /// Corrects the numbers if the queue is among those that were deleted during a batch.
    fn record_deletions(&mut self, left: &BTreeMap<QueueRef, u64>) {
        if let Some(count) = self.queue.and_then(|queue| left.get(&queue)) {
            self.queue = None;
            self.returned -= count;
            self.left += count;
        }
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
    let mut scan = QueueScan::start(node, login, names, MessageSet::Ready, &parameters).await?;
    selection::check_query(&parameters)?;
    scan.selection = selection::parse(&body, &["reason", "foreign", "dry_run", ALLOW_LOSS])?;
    let (filter, is_dry_run) = (DeadLetterFilter::parse(&body)?, body.flag("dry_run")?);
    scan.guard = match is_dry_run {
        true => LossGuard::Forecast(Rooms::default()),
        false => LossGuard::parse(&parameters, &body)?,
    };
    scan.action = (!is_dry_run).then_some("message.return");
    let mut source_queues: BTreeMap<String, ReturnTarget> = BTreeMap::new();
    while let Some(mut batch) = scan.next_batch(SearchPurpose::Move).await? {
        for found in &batch {
            if let Some(name) = filter.source_queue(found)
                && !source_queues.contains_key(&*name)
            {
                let queue = scan.resolve_destination(&name).await?;
                source_queues.entry(name.into()).or_default().queue = queue;
            }
        }
        let target_of =
            |found: &BrowsedMessage| source_queues.get(&*filter.source_queue(found)?)?.queue;
        scan.fit(&mut batch, target_of).await?;
        let mut outgoing = Vec::new();
        for found in batch {
            let Some(origin) = filter.matching_origin(&found) else {
                continue;
            };
            let name = String::from_utf8_lossy(origin.queue);
            let target = source_queues.entry(name.into()).or_default();
            let source_queue = target.queue;
            target.returned += u64::from(source_queue.is_some());
            target.left += u64::from(source_queue.is_none());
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
            let left;
            (scan, left) = scan.move_batch(outgoing).await?;
            if !left.is_empty() {
                source_queues
                    .values_mut()
                    .for_each(|target| target.record_deletions(&left));
            }
        }
    }
    let mut response = scan.finish().await;
    let counts = |count: fn(&ReturnTarget) -> u64| {
        let all = source_queues
            .iter()
            .map(|(name, target)| (name.clone(), count(target)));
        Some(all.filter(|(_, count)| *count > 0).collect())
    };
    response.queues = counts(|target| target.returned);
    response.missing = counts(|target| target.left);
    Ok(response)
}
