//! Handler that changes a node's log level at runtime.

use crate::api::cluster::nodes::find_node_id;
use crate::auth::access::current_actor;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use serde_json::Value;
use tracing::Level;

/// `PUT /api/nodes/{node}/log-level`.
pub(crate) async fn set(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let level = body.0.get("level").and_then(Value::as_str);
    let level = level
        .and_then(parse_level)
        .ok_or_else(|| Error::bad_request("level must be error, warn, info, debug or trace"))?;
    let id = find_node_id(&node, &name)?;
    node.admin()
        .set_log_level(&current_actor(), (id, &name), level, PEER_TIMEOUT)
        .await
        .map_err(|error| {
            Error::unavailable(format!(
                "failed to set the log level of node '{name}': {error}"
            ))
        })?;
    Ok(StatusCode::NO_CONTENT)
}

fn parse_level(name: &str) -> Option<Level> {
    match name.to_ascii_lowercase().as_str() {
        "error" => Some(Level::ERROR),
        // RabbitMQ spells it `warning`.
        "warn" | "warning" => Some(Level::WARN),
        "info" => Some(Level::INFO),
        "debug" => Some(Level::DEBUG),
        "trace" => Some(Level::TRACE),
        _ => None,
    }
}
