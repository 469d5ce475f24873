//! Handlers for a node's counters of login attempts.
//!
//! Attempts are counted by protocol only. RabbitMQ can also count them by source address and user,
//! but disables that by default because its memory use is unbounded, and then returns an empty
//! list. Warren always returns the empty list.

use crate::api::cluster::nodes::{find_node_id, unresponsive_node_error};
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};

/// Returns a node's login attempts by protocol.
pub(crate) async fn attempts(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let id = find_node_id(&node, &name)?;
    let counts = node.access().logins_at(id, PEER_TIMEOUT).await;
    let counts = counts.ok_or_else(|| unresponsive_node_error(&name))?;
    let rows = counts.iter().map(|(protocol, count)| {
        json!({
            "protocol": protocol,
            "auth_attempts": count.succeeded + count.failed,
            "auth_attempts_failed": count.failed,
            "auth_attempts_succeeded": count.succeeded,
        })
    });
    Ok(Json(rows.collect()))
}

/// Returns an empty list, because attempts are not counted by address and user.
pub(crate) async fn attempts_by_source(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    find_node_id(&node, &name)?;
    Ok(Json(json!([])))
}

/// Resets a node's counters. Both paths do so, as in RabbitMQ.
pub(crate) async fn reset(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Error> {
    let id = find_node_id(&node, &name)?;
    let done = node.access().reset_logins_at(id, PEER_TIMEOUT).await;
    done.ok_or_else(|| unresponsive_node_error(&name))?;
    Ok(StatusCode::NO_CONTENT)
}
