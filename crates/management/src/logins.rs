//! How many logins were tried at a node. By source and user they are not counted: RabbitMQ has that off by default, because its memory has no bound, and then answers an
//! empty list.

use crate::error::Error;
use crate::extract::PathParams;
use crate::nodes::{find_node_id, unresponsive_node_error};
use crate::{NodeState, PEER_TIMEOUT};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::{Value, json};

/// Logins by protocol.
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

/// Logins by address and user, which are not counted.
pub(crate) async fn attempts_by_source(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    find_node_id(&node, &name)?;
    Ok(Json(json!([])))
}

/// Lets the node count anew, on either path, as in RabbitMQ.
pub(crate) async fn reset(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, Error> {
    let id = find_node_id(&node, &name)?;
    let done = node.access().reset_logins_at(id, PEER_TIMEOUT).await;
    done.ok_or_else(|| unresponsive_node_error(&name))?;
    Ok(StatusCode::NO_CONTENT)
}
