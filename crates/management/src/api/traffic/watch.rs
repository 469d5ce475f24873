//! `POST /api/exchanges/{vhost}/{exchange}/watch`: polls a sample of an exchange's messages.

use crate::api::messages::optional_u64;
use crate::auth::access::{self, Access};
use crate::error::Error;
use crate::json::{arguments, properties, time};
use crate::limits::PEER_TIMEOUT;
use crate::names::exchange_name;
use crate::server::extract::{JsonBody, NodeState, PathParams};
use axum::extract::State;
use axum::{Extension, Json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use warren_amqp091::Properties;
use warren_api_types::routing::DestinationType;
use warren_api_types::traffic::{
    WatchedBinding, WatchedMessage, WatchedMessages, WatchedPublisher, WatchedRoute,
};
use warren_node::traffic::{MatchedBinding, Sample, WatchError};
use warren_routing::{EVENT_EXCHANGE, TRACE_EXCHANGE, Table};

pub(super) async fn poll(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    PathParams((vhost, name)): PathParams<(String, String)>,
    body: JsonBody,
) -> Result<Json<WatchedMessages>, Error> {
    let (name, cursor) = (exchange_name(&name), body.optional_str("cursor")?);
    let truncate = optional_u64(&body, "truncate")?.and_then(|bytes| usize::try_from(bytes).ok());
    node.access()
        .check_observation(&access.principal, &vhost, name)
        .await?;
    let actor = access::current_actor();
    let watched = node
        .admin()
        .watch_exchange(&actor, (&vhost, name), cursor, PEER_TIMEOUT)
        .await;
    let watched = watched.map_err(|error| match error {
        WatchError::NoExchange => {
            Error::not_found(format!("no exchange '{name}' in vhost '{vhost}'"))
        }
        WatchError::TooMany => Error::unavailable(error.to_string()),
        WatchError::InvalidCursor => Error::bad_request(error.to_string()),
    })?;
    let busy = watched.busy_nodes.iter().map(|node| {
        format!("{node} watches too many other exchanges, so its messages are missing")
    });
    let silence = explain_silence(&node.metadata().table().read(), &vhost, name);
    let notes = busy.chain(silence).collect();
    let messages = watched.samples.into_iter().map(|(node, mut sample)| {
        sample.body.truncate(truncate.unwrap_or(usize::MAX));
        describe(sample, node, access.is_administrator())
    });
    Ok(Json(WatchedMessages {
        messages: messages.collect(),
        skipped: watched.skipped,
        unobserved_nodes: watched
            .observation
            .unobserved()
            .map(str::to_owned)
            .collect(),
        notes,
        cursor: watched.cursor,
    }))
}

/// Explains why the broker publishes nothing to a system exchange. A watch does not change that.
fn explain_silence(table: &Table, vhost: &str, name: &str) -> Option<String> {
    let condition = match name {
        EVENT_EXCHANGE if table.source_binding_count(vhost, name) == 0 => "it has a binding",
        TRACE_EXCHANGE if !table.needs_trace_copies(vhost) => {
            "it has a binding and the firehose is on"
        }
        _ => return None,
    };
    Some(format!(
        "the broker publishes to {name} only while {condition}"
    ))
}

fn describe(sample: Sample, node: String, is_administrator: bool) -> WatchedMessage {
    let (payload, encoding) =
        encode_body(&sample.body, (sample.body.len() as u64) < sample.body_bytes);
    let parsed = Properties::parse(&sample.properties).ok();
    let properties = parsed.map_or(Value::Null, |parsed| {
        let blind = parsed.without_header("BCC").filter(|_| !is_administrator);
        properties::to_json(blind.as_ref().unwrap_or(&sample.properties))
    });
    let sender = sample.sender;
    WatchedMessage {
        time: time::format_ms(sample.time_ms),
        exchange: sample.exchange,
        routing_key: sample.routing_key,
        publisher: (is_administrator && !sender.user.is_empty()).then_some(WatchedPublisher {
            user: sender.user,
            connection: sender.connection,
            user_provided_name: sender.client_name,
            node,
        }),
        dead_letter_of: sender.dead_letter_queue,
        route: (is_administrator || !sample.has_bcc).then(|| WatchedRoute {
            bindings: sample.bindings.into_iter().map(describe_binding).collect(),
            binding_count: sample.binding_count,
            queues: sample.queues,
            queue_count: sample.queue_count,
        }),
        properties,
        payload_bytes: sample.body_bytes,
        payload_encoding: encoding.to_owned(),
        payload,
    }
}

/// Returns a payload and its encoding. Text stays text if it was cut within a character.
fn encode_body(body: &[u8], is_cut: bool) -> (String, &'static str) {
    let length = match str::from_utf8(body) {
        Ok(_) => body.len(),
        Err(error) if is_cut && error.error_len().is_none() => error.valid_up_to(),
        Err(_) => return (STANDARD.encode(body), "base64"),
    };
    (
        String::from_utf8_lossy(&body[..length]).into_owned(),
        "string",
    )
}

fn describe_binding(binding: MatchedBinding) -> WatchedBinding {
    WatchedBinding {
        source: binding.source,
        destination_type: match binding.to_exchange {
            true => DestinationType::Exchange,
            false => DestinationType::Queue,
        },
        destination: binding.destination,
        routing_key: binding.key,
        arguments: arguments::to_json(&binding.arguments),
    }
}
