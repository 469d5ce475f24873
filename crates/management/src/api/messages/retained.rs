//! Handlers that list and delete the retained MQTT messages of a virtual host. They need the permissions
//! that an MQTT client would.

use super::page::{COUNT_MAX, MessagePage};
use super::selection;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{JsonBody, NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, timeout};
use warren_amqp091::Properties;
use warren_model::message::Message;
use warren_model::mqtt::native::MqttPart;
use warren_model::mqtt::topic;
use warren_node::audit;
use warren_node::browse::QueueOperationError;
use warren_node::retained::{RetainedMessages, topic_of};
use warren_queue::protocol::store::WRITE_CHECKS_HEADER;

/// The time after which a request reads no further page.
const WORK_TIME: Duration = Duration::from_secs(4);
/// How long one page's deletions may wait, for example for disk space.
const DELETION_TIMEOUT: Duration = Duration::from_secs(8);

/// Returns a page of the messages that match the filter, sorted by topic.
pub(crate) async fn list(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(vhost): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let filter = parameters.get("filter").map(valid_filter).transpose()?;
    let mut page = MessagePage::new(&parameters, &node)?;
    let messages = RetainedMessages::select(node.admin(), &login.principal, &vhost, filter).await?;
    let (mut cursor, mut total) = (Cursor::new(parameters.get("after")), 0);
    while let Some(after) = cursor.resume()? {
        let found = messages.read(after, page.count - page.rows.len() as u32);
        let found = found.await?;
        (total, cursor.next) = (found.total, found.next);
        for record in &found.records {
            if !page.has_room() {
                cursor.next.clone_from(&cursor.last_topic);
                break;
            }
            let published = without_write_checks(record);
            page.push(published.as_ref().unwrap_or(record), mqtt_fields(record))?;
            cursor.last_topic = Some(topic_of(record).to_vec());
        }
        if !page.has_room() {
            break;
        }
    }
    Ok(cursor.respond(json!({"messages": page.rows, "total": total})))
}

/// Deletes the messages that match the filter, or counts them in a dry run, for a few seconds at most.
pub(crate) async fn delete(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams(vhost): PathParams<String>,
    body: JsonBody,
) -> Result<Json<Value>, Error> {
    selection::check_fields(&body, &["filter", "after", "dry_run"])?;
    let is_dry_run = body.flag("dry_run")?;
    let filter = valid_filter(body.required_str("filter")?)?;
    let after = body.0.get("after").map(|_| body.required_str("after"));
    let (user, actor) = (&login.principal, login.audit_actor());
    let refused = |refusal: &warren_model::Refusal| {
        audit::change_refused(&actor, "retained.delete", &vhost, filter, &refusal.text);
    };
    let messages = RetainedMessages::select(node.admin(), user, &vhost, Some(filter)).await;
    let messages = messages.inspect_err(refused)?;
    let (mut cursor, mut deleted) = (Cursor::new(after.transpose()?), 0);
    while let Some(after) = cursor.resume()? {
        let found = messages.read(after, COUNT_MAX).await?;
        cursor.next = found.next;
        let Some(last) = found.records.last() else {
            continue;
        };
        let checked = messages.check_deletion(&found.records).await;
        checked.inspect_err(refused)?;
        if !is_dry_run {
            if deleted == 0 {
                // The record comes first, because a failed request may still have deleted messages.
                audit::queue_changed(&actor, "retained.delete", &vhost, filter, "");
            }
            let confirmed = timeout(DELETION_TIMEOUT, messages.delete(&found.records)).await;
            confirmed.unwrap_or(Err(QueueOperationError::TimedOut))?;
        }
        deleted += found.records.len();
        cursor.last_topic = Some(topic_of(last).to_vec());
    }
    Ok(cursor.respond(json!({"deleted": deleted})))
}

/// The progress of one request through the store.
struct Cursor {
    /// The key after which the next page begins, or `None` at the end.
    next: Option<Vec<u8>>,
    /// The topic of the last message that the request has handled. Unlike `next`, it matches the filter,
    /// so the user may see it.
    last_topic: Option<Vec<u8>>,
    deadline: Instant,
}

impl Cursor {
    fn new(after: Option<&str>) -> Self {
        Self {
            next: Some(after.unwrap_or_default().into()),
            last_topic: None,
            deadline: Instant::now() + WORK_TIME,
        }
    }

    /// Returns the start of the next page, or `None` if the request must respond now.
    fn resume(&self) -> Result<Option<Vec<u8>>, Error> {
        if self.next.is_none() || Instant::now() < self.deadline {
            return Ok(self.next.clone());
        }
        match self.last_topic {
            Some(_) => Ok(None),
            None => Err(Error::unavailable(
                "the retained messages are still being read after a change of their leader; retry later",
            )),
        }
    }

    fn respond(self, mut response: Value) -> Json<Value> {
        if let Some(topic) = self.next.and(self.last_topic) {
            response["next"] = String::from_utf8_lossy(&topic).into();
        }
        Json(response)
    }
}

fn valid_filter(filter: &str) -> Result<&str, Error> {
    match filter.len() <= topic::NAME_BYTES_MAX && topic::is_valid_filter(filter) {
        true => Ok(filter),
        false => Err(Error::bad_request(
            "invalid MQTT filter: it must have 1 to 255 bytes, each '+' must be a whole level, and '#' the last one",
        )),
    }
}

/// Returns the record as it was published, if the store has it with an internal header.
fn without_write_checks(record: &[u8]) -> Option<Vec<u8>> {
    let message = Message::read(record, 0).ok()?;
    let stored = Properties::parse(message.properties).ok()?;
    let properties = &stored.without_header(WRITE_CHECKS_HEADER)?;
    Some(
        Message {
            properties,
            ..message
        }
        .to_record(),
    )
}

fn mqtt_fields(record: &[u8]) -> Vec<(&'static str, Value)> {
    let message = Message::read(record, 0).ok();
    let part = message.and_then(|message| MqttPart::read(message.native));
    let MqttPart {
        qos, expires_ms, ..
    } = part.unwrap_or_default();
    let topic = String::from_utf8_lossy(topic_of(record));
    let mut fields = vec![("topic", topic.into()), ("qos", (qos as u8).into())];
    fields.extend(expires_ms.map(|ms| ("expires_ms", ms.into())));
    fields
}
