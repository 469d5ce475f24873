//! The readiness check, RabbitMQ's health checks, and a few stub routes that its tools expect.
//!
//! A check responds with 200 and `"status": "ok"`, or with 503, `"status": "failed"`, a reason and
//! details. Checks describe the node that receives the request, except for the cluster-wide checks
//! of alarms, queue leaders and cluster size. A check for a feature that Warren lacks, such as
//! mirrored queues, always passes.

use crate::api::cluster::nodes::find_node;
use crate::api::cluster::overview::listeners;
use crate::api::messages::amqp::LocalClient;
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use axum::Extension;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use warren_api_types::doctor::{Alarm, Alarms, CheckResult};
use warren_model::message::Native;
use warren_node::{ALIVENESS_QUEUE, Node, NodeInfo, SocketKind};
use warren_routing::NodeRecord;

const DAY: u64 = 24 * 60 * 60;

pub(crate) fn ok() -> Response {
    passed(())
}

/// Builds the response of a passed check. The fields of `details` are added next to `status`.
fn passed(details: impl Serialize) -> Response {
    respond(StatusCode::OK, "ok", None, details)
}

/// Builds the response of a failed check. The fields of `details` are added next to `status` and
/// `reason`.
pub(crate) fn failed(reason: &str, details: impl Serialize) -> Response {
    respond(
        StatusCode::SERVICE_UNAVAILABLE,
        "failed",
        Some(reason),
        details,
    )
}

fn respond(
    code: StatusCode,
    status: &str,
    reason: Option<&str>,
    details: impl Serialize,
) -> Response {
    let (status, reason) = (status.to_owned(), reason.map(str::to_owned));
    (
        code,
        Json(CheckResult {
            status,
            reason,
            details,
        }),
    )
        .into_response()
}

fn check_response(has_passed: bool, reason: &str) -> Response {
    if has_passed { ok() } else { failed(reason, ()) }
}

/// Reports whether this node is serving clients, for load balancers and readiness checks. Requires
/// no authentication. With `allow_drained=true`, a drained node passes if it is otherwise healthy.
/// With `caught_up=true`, a node fails until its replicas have caught up after its start.
pub(crate) async fn health(State(node): NodeState, parameters: QueryParams) -> Response {
    let mut reason = if parameters.is_true("allow_drained") {
        node.unhealthy_reason()
    } else {
        node.out_of_service_reason()
    };
    if reason.is_none() && parameters.is_true("caught_up") {
        let behind = node.placement().replicas_catching_up().await;
        reason =
            (behind > 0).then(|| format!("this node is catching up in {behind} of the shards"));
    }
    reason.map_or_else(ok, |reason| {
        respond(
            StatusCode::SERVICE_UNAVAILABLE,
            "unavailable",
            Some(&reason),
            (),
        )
    })
}

/// Fails if any node in the cluster has a resource alarm.
pub(crate) async fn alarms(State(node): NodeState) -> Response {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    let mut alarms = Vec::new();
    for (id, process) in &reports.responses {
        let Some(member) = table.node(*id) else {
            continue;
        };
        alarms.extend(alarms_of(&member.name, process.alarm, process.low_on_disk));
    }
    if alarms.is_empty() {
        return ok();
    }
    let reason = "There are alarms in effect in the cluster";
    failed(reason, Alarms { alarms })
}

/// Fails if this node has a resource alarm.
pub(crate) async fn local_alarms(State(node): NodeState) -> Response {
    let low = node.alarms().low();
    let alarms = alarms_of(node.name(), low.memory, low.disk);
    if alarms.is_empty() {
        return ok();
    }
    let reason = "There are alarms in effect on the node";
    failed(reason, Alarms { alarms })
}

fn alarms_of(node: &str, memory: bool, disk: bool) -> Vec<Alarm> {
    [(memory, "memory"), (disk, "disk")]
        .into_iter()
        .filter(|(low, _)| *low)
        .map(|(_, resource)| Alarm {
            node: node.to_owned(),
            resource: resource.to_owned(),
        })
        .collect()
}

/// Fails if any of this node's certificates expires within the given period.
pub(crate) async fn certificate_expiration(
    State(node): NodeState,
    PathParams((within, unit)): PathParams<(String, String)>,
) -> Result<Response, Error> {
    let days = match unit.as_str() {
        "day" | "days" => 1,
        "week" | "weeks" => 7,
        "month" | "months" => 30,
        "year" | "years" => 365,
        _ => {
            return Err(Error::bad_request(format!(
                "Invalid time unit '{unit}': use days, weeks, months or years"
            )));
        }
    };
    let within: u32 = within.parse().map_err(|_| {
        Error::bad_request(format!(
            "Invalid expiration value '{within}': expected a non-negative integer"
        ))
    })?;
    let end = SystemTime::now() + Duration::from_secs(u64::from(within) * days * DAY);
    let expired: Vec<Value> = node
        .certificates()
        .into_iter()
        .filter(|certificate| certificate.not_after <= end)
        .map(|certificate| {
            let not_after = certificate.not_after_unix();
            json!({"name": certificate.file, "subject": certificate.subject, "not_after": not_after})
        })
        .collect();
    Ok(if expired.is_empty() {
        ok()
    } else {
        failed("Certificates expiring", json!({"expired": expired}))
    })
}

/// Returns the protocol and port of each of this node's listeners.
fn own_listeners(node: &Node) -> Vec<(String, u16)> {
    let table = node.metadata().table().read();
    let Some(member) = table.node(node.id()) else {
        return Vec::new();
    };
    let extra_listeners = node
        .other_listeners()
        .into_iter()
        .filter_map(|(protocol, address)| {
            Some((protocol, address.rsplit_once(':')?.1.parse().ok()?))
        });
    let registered = listeners(member).filter_map(|listener| {
        let port = u16::try_from(listener["port"].as_u64()?).ok()?;
        Some((listener["protocol"].as_str()?.to_owned(), port))
    });
    registered.chain(extra_listeners).collect()
}

/// Fails unless this node listens on the given port.
pub(crate) async fn port_listener(
    State(node): NodeState,
    PathParams(port): PathParams<String>,
) -> Result<Response, Error> {
    let wanted: u16 = port
        .parse()
        .map_err(|_| Error::bad_request(format!("Invalid port '{port}'")))?;
    let ports: Vec<u16> = own_listeners(&node).into_iter().map(|(_, p)| p).collect();
    Ok(if ports.contains(&wanted) {
        passed(json!({"port": wanted}))
    } else {
        let details = json!({"missing": wanted, "ports": ports});
        failed("No active listener", details)
    })
}

/// Fails unless this node has a listener for every protocol in a comma-separated list.
pub(crate) async fn protocol_listener(
    State(node): NodeState,
    PathParams(requested): PathParams<String>,
) -> Response {
    let protocols: Vec<String> = own_listeners(&node).into_iter().map(|(p, _)| p).collect();
    let is_missing = |name: &&str| !protocols.contains(&canonical_protocol(name));
    let missing: Vec<&str> = requested.split(',').filter(is_missing).collect();
    if missing.is_empty() {
        return passed(json!({"protocol": requested, "protocols": protocols}));
    }
    // Older clients pass a single protocol and expect a string rather than an array.
    let missing = if requested.contains(',') {
        json!(missing)
    } else {
        json!(requested)
    };
    failed(
        "No active listener",
        json!({"missing": missing, "protocols": protocols}),
    )
}

/// Maps RabbitMQ's aliases for a protocol to the name used in listeners.
fn canonical_protocol(name: &str) -> String {
    match name.to_ascii_lowercase().as_str() {
        "amqp091" | "amqp0.9.1" | "amqp-0-9-1" | "amqp0-9-1" | "amqp0_9_1" => "amqp",
        "amqp10" | "amqp1.0" | "amqp-1-0" | "amqp1-0" | "amqp1_0" => "amqp",
        "amqps" | "amqp091/ssl" | "amqp10/ssl" => "amqp/ssl",
        "prometheus" => "http/prometheus",
        "streams" => "stream",
        "mqtt3.1" | "mqtt3.1.1" | "mqtt31" | "mqtt311" | "mqtt5" | "mqtt5.0" | "mqtt50" => "mqtt",
        "mqtts" | "mqtt+tls" | "mqtt+ssl" => "mqtt/ssl",
        "stomp1.0" | "stomp1.1" | "stomp1.2" | "stomp10" | "stomp11" | "stomp12" => "stomp",
        "stomps" | "stomp+tls" | "stomp+ssl" => "stomp/ssl",
        "web-mqtt" | "web_mqtt" | "webmqtt" => "http/web-mqtt",
        "web-mqtt/ssl" | "web-mqtt/tls" | "web-mqtt+ssl" | "web-mqtt+tls" => "https/web-mqtt",
        "web-stomp" | "web_stomp" | "webstomp" => "http/web-stomp",
        "web-stomp/ssl" | "web-stomp/tls" | "web-stomp+ssl" | "web-stomp+tls" => "https/web-stomp",
        "management" | "management_ui" | "ui" | "http_api" | "http1" | "http1.1" => "http",
        "https/web" => "https",
        "cli" | "distribution" => "clustering",
        other => other,
    }
    .to_owned()
}

/// Fails if clients cannot use the virtual hosts on this node. They are always all up or all down.
pub(crate) async fn virtual_hosts(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Response {
    if node.metadata().may_route() {
        return ok();
    }
    let table = node.metadata().table().read();
    let down = access.visible_vhosts(&table);
    failed(
        "Some virtual hosts are down",
        json!({"virtual-hosts": down}),
    )
}

/// Fails if fewer nodes are up than this node's configuration lists as bootstrap members.
pub(crate) async fn target_size(State(node): NodeState) -> Response {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let table = node.metadata().table().read();
    let is_up = |n: &&NodeRecord| n.up && reports.has_responded(n.id);
    let (online, target) = (
        table.nodes().filter(is_up).count(),
        node.config().peers.len(),
    );
    if online >= target {
        return ok();
    }
    let reason = format!("target cluster size not reached: {online} of {target} nodes are online");
    failed(&reason, json!({"online": online, "target": target}))
}

/// RabbitMQ's legacy node check: fails if this node is not serving clients or has an alarm.
pub(crate) async fn node_health(State(node): NodeState) -> Response {
    node_health_response(Some(&node.admin().process()))
}

/// Runs the legacy node check for the named node.
pub(crate) async fn health_of_node(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Response, Error> {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let id = find_node(&node.metadata().table().read(), &name)?.id;
    Ok(node_health_response(reports.get(id)))
}

fn node_health_response(process: Option<&NodeInfo>) -> Response {
    match process {
        None => failed("the node is not responding", ()),
        Some(process) if process.alarm || process.low_on_disk => {
            failed("resource alarm(s) in effect", ())
        }
        Some(process) => {
            match process
                .storage_failure
                .as_ref()
                .or(process.replica_failure.as_ref())
            {
                Some(failure) => failed(failure, ()),
                None => check_response(process.is_serving, "the node is not serving clients"),
            }
        }
    }
}

/// Always passes: Warren has no mirrored queues.
pub(crate) async fn mirror_sync_critical() -> Response {
    ok()
}

/// Fails if this node refuses AMQP connections because too few file descriptors are left.
pub(crate) async fn below_connection_limit(State(node): NodeState) -> Response {
    let has_room = node.sockets().has_room(SocketKind::Amqp);
    check_response(has_room, "node connection limit is reached")
}

/// Fails unless this node is serving clients, runs all its replicas and is not drained.
pub(crate) async fn ready(State(node): NodeState) -> Response {
    node.out_of_service_reason()
        .map_or_else(ok, |reason| failed(&reason, ()))
}

/// Fails unless this node belongs to a cluster.
pub(crate) async fn store_initialized(State(node): NodeState) -> Response {
    let initialized = node.metadata().status().cluster.is_some();
    check_response(initialized, "Metadata store has not yet been initialized")
}

/// Fails unless the metadata contains at least one virtual host and one user.
pub(crate) async fn store_with_data(State(node): NodeState) -> Response {
    let table = node.metadata().table().read();
    let data = table.vhosts().next().is_some() && table.users().next().is_some();
    let reason = "Metadata store has not yet been initialized: it has no virtual host or no user";
    check_response(data, reason)
}

/// Declares a queue, publishes a message to it and fetches the message, all as the calling user. If
/// the user lacks the permissions for that, opening the session is enough to pass, as in
/// RabbitMQ 4.
pub(crate) async fn aliveness(
    State(node): NodeState,
    Extension(access): Extension<Access>,
    Extension(login): Extension<crate::auth::access::HttpLogin>,
    PathParams(vhost): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let mut client = LocalClient::open(&node, &login, &vhost).await?;
    if !node
        .access()
        .may_send_through(&access.principal, &vhost, ALIVENESS_QUEUE)
        .await
    {
        client.close().await;
        return Ok(Json(json!({"status": "ok"})));
    }
    client.declare(ALIVENESS_QUEUE).await?;
    let message = warren_node::OutgoingMessage {
        exchange: b"",
        routing_key: ALIVENESS_QUEUE.as_bytes(),
        properties: &[0, 0],
        body: b"test_message",
        native: Native::NONE,
    };
    let routed = crate::api::messages::publish_as(&node, &login, &vhost, &message).await?;
    let got = client.get(ALIVENESS_QUEUE, 1).await?;
    if !routed || got.is_empty() {
        return Err(Error::unavailable(format!(
            "failed to get the test message back from queue '{ALIVENESS_QUEUE}' in vhost '{vhost}'"
        )));
    }
    client
        .settle_all(ALIVENESS_QUEUE, crate::api::messages::amqp::SettleMode::Ack)
        .await?;
    client.close().await;
    Ok(Json(json!({"status": "ok"})))
}

/// Returns, as a JSON string, the RabbitMQ version that this API is compatible with. Tools request
/// it without authentication, as in RabbitMQ.
pub(crate) async fn version(State(node): NodeState) -> Json<Value> {
    Json(json!(node.compatible_version()))
}

/// Returns an empty list for UI extensions and deprecated features, which Warren does not have.
pub(crate) async fn empty_list() -> Json<Value> {
    Json(json!([]))
}

/// Accepts RabbitMQ's request to reset the statistics of one node or all nodes. Warren collects
/// statistics on demand, so there is nothing to reset.
pub(crate) async fn reset(
    State(node): NodeState,
    PathParams(names): PathParams<BTreeMap<String, String>>,
) -> Result<StatusCode, Error> {
    if let Some(name) = names.get("node") {
        find_node(&node.metadata().table().read(), name)?;
    }
    Ok(StatusCode::NO_CONTENT)
}
