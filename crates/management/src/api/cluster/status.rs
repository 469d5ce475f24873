//! Warren's own status routes: node health, the routing table's digest, routing explanations and
//! the metadata Raft group.

use crate::api::cluster::availability::Availability;
use crate::api::cluster::membership;
use crate::api::doctor;
use crate::api::health::quorum;
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::arguments;
use crate::names::{check_name, exchange_name};
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use serde_json::{Value, json};
use std::fmt::Write;
use std::net::SocketAddr;
use warren_model::Refusal;
use warren_model::command::Destination;
use warren_node::NodeInfo;
use warren_node::Principal;
use warren_protocol::{OwnedTable, Properties, Table as FieldTable, reply_name};
use warren_routing::{BindingExplanation, Publish, ReachedVia, RouteError, RouteStep};

/// Reports whether this node is serving clients, for load balancers and readiness checks. Requires
/// no authentication. With `allow_drained=true`, a drained node passes if it is otherwise healthy.
pub(crate) async fn health(State(node): NodeState, parameters: QueryParams) -> Response {
    let reason = if parameters.is_true("allow_drained") {
        node.unhealthy_reason()
    } else {
        node.out_of_service_reason()
    };
    let Some(reason) = reason else {
        return Json(json!({"status": "ok"})).into_response();
    };
    let body = json!({"status": "unavailable", "reason": reason});
    (StatusCode::SERVICE_UNAVAILABLE, Json(body)).into_response()
}

/// Returns the routing table's digest and applied index. Nodes at equal indexes must have equal
/// digests.
pub(crate) async fn digest(State(node): NodeState) -> Json<Value> {
    let table = node.metadata().table().read();
    Json(
        json!({"node": node.name(), "applied_index": table.index(), "digest": hex(&table.digest()), "ring_epoch": table.epoch()}),
    )
}

/// Returns this node's view of the metadata group, with a verdict on the cluster's availability.
pub(crate) async fn cluster(
    State(node): NodeState,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let with_health = parameters.is_true("health");
    let cluster = match with_health {
        true => Availability::observe_after_elections(&node).await,
        false => Availability::observe(&node).await,
    };
    let critical = with_health.then(|| quorum::critical_nodes(&node, &cluster));
    let verdict = doctor::verdict(&node, &cluster);
    let status = node.metadata().status();
    let table = node.metadata().table().read();
    let members = status.members.iter().map(|member| {
        let record = table.node(member.node);
        let process = cluster.reports.get(member.node);
        let mut entry = json!({
            "name": member.name,
            "node": member.node.to_string(),
            "address": record.map(|record| &record.address),
            "amqp": record.map(|record| reachable_address(&record.amqp, &record.address)),
            "http": record.map(|record| reachable_address(&record.http, &record.address)),
            "up": process.is_some(),
            "serves_clients": process.is_some_and(|process| process.is_serving),
            "absent": table.is_absent(member.node),
            "linked": member.linked,
            "voter": member.voter,
            "level": member.max_level.map(|level| level.0),
            "incarnation": record.map(|record| record.incarnation.0),
            "last_seen_ms": member.last_seen.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        });
        if let Some((process, critical)) = process.zip(critical.as_ref()) {
            entry["health"] = member_health_json(process, critical.contains(&member.node));
            if member.node == node.id() && !process.is_serving && process.storage_failure.is_none() {
                entry["health"]["problem"] = json!(node.not_serving_reason());
            }
        }
        let replicas = process.and_then(|process| process.replicas);
        membership::add_share_fields(&mut entry, &node, &table, member.node, replicas);
        entry["shards_led"] = json!(cluster.shards_led(member.node));
        entry
    });
    let leader = cluster
        .leader
        .and_then(|leader| status.members.iter().find(|member| member.node == leader));
    Ok(Json(json!({
        "cluster": status.cluster.map(|cluster| format!("{cluster:032x}")),
        "node": status.name,
        "verdict": verdict,
        "leader": leader.map(|leader| &leader.name),
        "term": status.term,
        "applied_index": status.applied_index,
        "committed_index": status.committed_index,
        "level": status.level.0,
        "lease_held": status.has_lease,
        "authorities": node.peer_tls().authorities(),
        "members": members.collect::<Vec<_>>(),
    })))
}

/// Formats a member's self-reported health, for clients that can reach only this node.
fn member_health_json(process: &NodeInfo, is_critical: bool) -> Value {
    let alarms = [(process.alarm, "memory"), (process.low_on_disk, "disk")];
    let alarms = alarms
        .iter()
        .filter(|(low, _)| *low)
        .map(|(_, resource)| resource);
    let problem = (process.storage_failure.as_ref()).or(process.replica_failure.as_ref());
    json!({
        "serves": process.is_serving && problem.is_none(),
        "problem": problem,
        "alarms": alarms.collect::<Vec<_>>(),
        "linked": process.links.iter().map(|link| &link.peer).collect::<Vec<_>>(),
        "quorum_critical": is_critical,
    })
}

/// Returns the address at which other hosts can reach a member's listener. A wildcard address is
/// replaced by the host of the member's peer link, because connecting to 0.0.0.0 would reach the
/// caller's own machine.
pub(crate) fn reachable_address(listener: &str, link: &str) -> String {
    match (listener.parse::<SocketAddr>(), link.rsplit_once(':')) {
        (Ok(any), Some((host, _))) if any.ip().is_unspecified() => format!("{host}:{}", any.port()),
        _ => listener.to_owned(),
    }
}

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

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
            // Writing to a string cannot fail.
            let _ = write!(text, "{byte:02x}");
            text
        })
}
