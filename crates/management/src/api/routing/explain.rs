//! `GET /api/routing/explain`: shows how this node would route a message, without publishing it.

use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::names::{check_name, exchange_name};
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use serde_json::{Value, json};
use warren_model::Refusal;
use warren_model::command::Destination;
use warren_node::Principal;
use warren_protocol::{OwnedTable, Properties, Table as FieldTable, reply_name};
use warren_routing::{BindingExplanation, Publish, ReachedVia, RouteError, RouteStep};

/// Explains to which queues a message would be routed, and why.
pub(crate) async fn explain(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let text = |name| parameters.get(name).unwrap_or_default();
    let (vhost, exchange, key) = (
        parameters.get("vhost").unwrap_or("/"),
        exchange_name(text("exchange")),
        parameters.get("routing_key").unwrap_or_else(|| text("key")),
    );
    check_name("routing key", key)?;
    let mut headers = OwnedTable::new();
    for header in parameters.all("header") {
        let (name, value) = header
            .split_once('=')
            .ok_or_else(|| Error::bad_request(format!("header '{header}' is not NAME=VALUE")))?;
        check_name("header name", name)?;
        headers.put(name, arguments::from_text(value));
    }
    let headers = headers.to_bytes();
    let mut properties = Vec::new();
    if let Ok(headers) = FieldTable::parse(&headers)
        && !headers.is_empty()
    {
        Properties {
            headers: Some(headers),
            ..Properties::default()
        }
        .encode(&mut properties);
    }
    let keys = [key.as_bytes()];
    let user = parameters.get("user");
    if let Some(user) = user {
        access.require_self_or_administrator(user)?;
    }
    let table = node.metadata().table().read();
    access.require_vhost_access(&table, vhost)?;
    if let Some(user) = user.filter(|user| table.user(user).is_none()) {
        return Err(Error::not_found(format!("no user '{user}'")));
    }
    let user = user.map(Principal::internal);
    let user = user.as_ref();
    let publish = Publish {
        vhost,
        exchange: exchange.as_bytes(),
        routing_keys: &keys,
        properties: &properties,
    };
    let explanation = table.explain_from(&publish, &node.locality());
    let ownership = node.queue_leaders(&table);
    let refused = user.and_then(|user| {
        node.access()
            .check_publish(&table, user, vhost, exchange, key.as_bytes())
            .err()
    });
    let queues = explanation.queues.iter().map(|(target, name)| {
        let owner = ownership
            .leader_of(target.place)
            .and_then(|owner| table.node(owner));
        let mut row = json!({"name": name, "node": owner.map(|owner| &owner.name)});
        if let Some(user) = user {
            row["left_out"] = json!(node.access().skips_queue(&table, user, vhost, name));
        }
        row
    });
    let queues: Vec<Value> = queues.collect();
    let unroutable = explanation
        .queues
        .is_empty()
        .then(|| unroutable_reason(vhost, key, &explanation.steps));
    // Permissions are checked before the exchange is looked up.
    let failed = explanation.error.as_ref().map(RouteError::refusal);
    let error = refused.or(failed).map(|refusal| format_refusal(&refusal));
    let unroutable = unroutable.filter(|_| error.is_none());
    let (applied_index, ring_epoch) = (table.index(), ownership.epoch());
    drop(table);
    Ok(Json(json!({
        "node": node.name(),
        "applied_index": applied_index,
        "ring_epoch": ring_epoch,
        "user": user.map(Principal::name),
        "queue_write_checks": node.settings().queue_write_checks,
        "vhost": vhost,
        "exchange": exchange,
        "routing_key": key,
        "headers": arguments::to_json(&headers),
        "error": error,
        "unroutable": unroutable,
        "queues": queues,
        "steps": explanation.steps.iter().map(step_json).collect::<Vec<_>>(),
    })))
}

/// Explains why a permitted message reaches no queue, with one reason for each exchange at which no
/// binding matched.
fn unroutable_reason(vhost: &str, key: &str, steps: &[RouteStep]) -> String {
    let is_dead_end = |step: &&RouteStep| !step.bindings.iter().any(|binding| binding.matched);
    let reason = |step: &RouteStep| match (step.exchange.as_str(), step.bindings.is_empty()) {
        ("", _) => format!("there is no queue '{key}' in vhost '{vhost}'"),
        (exchange, true) => format!("exchange '{exchange}' has no bindings"),
        (exchange, false) => format!("no binding of exchange '{exchange}' matches"),
    };
    let reasons: Vec<String> = steps.iter().filter(is_dead_end).map(reason).collect();
    reasons.join("; ")
}

fn format_refusal(refusal: &Refusal) -> String {
    format!("{} - {}", reply_name(refusal.code), refusal.text)
}

fn step_json(step: &RouteStep) -> Value {
    let via = match &step.via {
        ReachedVia::Publish => json!("publish"),
        ReachedVia::Binding { from } => json!({"binding_from": from}),
        ReachedVia::Alternate { of } => json!({"alternate_of": of}),
    };
    json!({
        "exchange": step.exchange,
        "type": step.kind,
        "random": step.is_random,
        "remembers": step.remembers,
        "via": via,
        "bindings": step.bindings.iter().map(binding_json).collect::<Vec<_>>(),
        "alternate": step.alternate,
        "alternate_outcome": step.alternate_outcome,
    })
}

fn binding_json(binding: &BindingExplanation) -> Value {
    let (kind, name) = match &binding.destination {
        Destination::Queue(name) => ("queue", name),
        Destination::Exchange(name) => ("exchange", name),
    };
    json!({
        "matched": binding.matched,
        "why": binding.why,
        "destination_type": kind,
        "destination": name,
        "routing_key": String::from_utf8_lossy(&binding.key),
        "arguments": arguments::to_json(&binding.arguments),
    })
}
