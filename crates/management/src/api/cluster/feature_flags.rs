//! RabbitMQ's feature flags, for the tools that check or enable them. Warren itself has no flags:
//! it enables a feature once all nodes support it.

use crate::error::Error;
use crate::server::extract::PathParams;
use axum::Json;
use axum::http::StatusCode;
use serde_json::{Value, json};

/// The flags that are always enabled, with their descriptions.
const ENABLED: [(&str, &str); 7] = [
    (
        "direct_exchange_routing_v2",
        "Indexed routing for direct exchanges",
    ),
    (
        "implicit_default_bindings",
        "Implicit bindings of the default exchange",
    ),
    ("maintenance_mode_status", "Draining and reviving nodes"),
    ("quorum_queue", "Quorum queues"),
    // NServiceBus does not start without this flag. It takes the flag as the sign of a release with
    // at-least-once dead-lettering, and does not use streams.
    (
        "stream_queue",
        "At-least-once dead-lettering, which clients infer from this flag",
    ),
    ("user_limits", "Connection and channel limits for users"),
    (
        "virtual_host_metadata",
        "Descriptions, tags and default queue types of virtual hosts",
    ),
];

pub(crate) async fn list() -> Json<Value> {
    let flag_json = |(name, description): (&str, &str)| {
        json!({
            "name": name,
            "desc": description,
            "doc_url": "",
            "state": "enabled",
            "stability": "required",
            "provided_by": "warren",
        })
    };
    Json(ENABLED.into_iter().map(flag_json).collect())
}

/// Succeeds for a flag in `ENABLED` and rejects any other, as RabbitMQ rejects unknown flags.
pub(crate) async fn enable(PathParams(name): PathParams<String>) -> Result<StatusCode, Error> {
    if ENABLED.iter().any(|(flag, _)| *flag == name) {
        return Ok(StatusCode::NO_CONTENT);
    }
    Err(Error::bad_request(format!(
        "feature flag '{name}' is not supported: Warren enables a feature automatically once all nodes support it"
    )))
}
