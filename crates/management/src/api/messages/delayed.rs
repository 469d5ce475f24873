//! Handlers that list a queue's delayed messages and cancel one. Like a purge, both require the read
//! permission.

use super::page::MessagePage;
use super::scan::find_queue;
use crate::auth::access::HttpLogin;
use crate::error::Error;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::Value;
use warren_node::audit;
use warren_node::browse::{self, Bookmark, DelayedId, QueueBrowser};
use warren_queue::protocol::MessageSet;

/// Returns delayed messages in the order in which they become due.
pub(crate) async fn list(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let queue = find_queue(&node, &login, &vhost, &name, false).await?;
    let after = parameters.get("after").map(parse_id).transpose()?;
    let from = after.map_or(Bookmark::START, DelayedId::bookmark);
    let mut browser = QueueBrowser::new(node.admin(), queue, MessageSet::Delayed, from);
    let mut page = MessagePage::new(&parameters, &node)?;
    while page.has_room() {
        let batch = browser.next(page.count - page.rows.len() as u32).await?;
        if batch.is_empty() {
            break;
        }
        for found in batch {
            let due_ms = node.cluster_time_at(found.cursor.due_ms);
            let fields = [
                ("redelivered", found.redelivered.into()),
                ("age_ms", found.age_ms.into()),
                ("id", DelayedId::of(queue, &found).to_string().into()),
                ("due_ms", due_ms.into()),
                ("due_in_ms", due_ms.saturating_sub(node.now_ms()).into()),
            ];
            page.push(&found.record, fields)?;
        }
    }
    Ok(Json(page.rows.into()))
}

/// Deletes one delayed message.
pub(crate) async fn cancel(
    State(node): NodeState,
    Extension(login): Extension<HttpLogin>,
    PathParams((vhost, name, id)): PathParams<(String, String, String)>,
) -> Result<StatusCode, Error> {
    let queue = find_queue(&node, &login, &vhost, &name, false).await?;
    let id = parse_id(&id)?;
    // The record comes first, because a request that fails may still have removed the message.
    let (actor, detail) = (login.audit_actor(), format!("requested for {id}"));
    audit::queue_changed(&actor, "delayed.cancel", &vhost, &name, &detail);
    match browse::cancel_delayed(node.admin(), queue, id).await? {
        true => Ok(StatusCode::NO_CONTENT),
        false => Err(Error::not_found(format!(
            "no delayed message {id} in queue '{name}': it has become due or has been cancelled"
        ))),
    }
}

fn parse_id(text: &str) -> Result<DelayedId, Error> {
    DelayedId::parse(text)
        .ok_or_else(|| Error::bad_request("invalid id; use one from the list of delayed messages"))
}
