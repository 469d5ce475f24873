//! Handler that changes a node's memory and disk alarm thresholds at runtime.

use crate::api::cluster::nodes::{find_node_id, unresponsive_node_error};
use crate::auth::access::current_actor;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::http::StatusCode;
use warren_memory::Amount;
use warren_node::WatermarkUpdate;

pub(crate) async fn set(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let new = parse_watermarks(body).ok_or_else(|| {
        Error::bad_request(
            "specify memory, disk_free or both, each as {\"bytes\": N} or {\"of_memory\": X}; values must not be negative, and of_memory must be at most 1 for memory",
        )
    })?;
    let id = find_node_id(&node, &name)?;
    if !node
        .alarms()
        .set_watermarks(&current_actor(), (id, &name), new, PEER_TIMEOUT)
        .await
    {
        return Err(unresponsive_node_error(&name));
    }
    Ok(StatusCode::NO_CONTENT)
}

fn parse_watermarks(body: JsonBody) -> Option<WatermarkUpdate> {
    let new: WatermarkUpdate = serde_json::from_value(body.0.into()).ok()?;
    let is_valid = |amount, max_factor| match amount {
        Some(Amount::Fraction(factor)) => (0.0..=max_factor).contains(&factor),
        Some(Amount::Bytes(_)) | None => true,
    };
    new.memory.or(new.disk_free)?;
    (is_valid(new.memory, 1.0) && is_valid(new.disk_free, f64::MAX)).then_some(new)
}
