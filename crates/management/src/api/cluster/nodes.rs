//! Handlers for nodes, in RabbitMQ's format. Each entry combines the routing table's record of a
//! node with the node's own process report, if it responds.
//!
//! RabbitMQ's Erlang and Mnesia fields have no equivalent and are omitted rather than invented.

use crate::api::cluster::availability::nodes_up;
use crate::api::cluster::overview::listener;
use crate::error::Error;
use crate::json::stats;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, PathParams, QueryParams};
use crate::server::listing::Listing;
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use warren_model::NodeId;
use warren_node::{Certificate, Node, NodeInfo, NodeResponses};
use warren_routing::{NodeRecord, Table};

/// The exchange types that can be declared.
pub(crate) const EXCHANGE_TYPES: [&str; 11] = [
    "direct",
    "fanout",
    "headers",
    "topic",
    "x-consistent-hash",
    "x-delayed-message",
    "x-local-random",
    "x-lvc",
    "x-modulus-hash",
    "x-random",
    "x-recent-history",
];
/// The supported SASL mechanisms and their descriptions.
const AUTH_MECHANISMS: [(&str, &str); 4] = [
    ("PLAIN", "User name and password"),
    ("AMQPLAIN", "User name and password in a field table"),
    ("EXTERNAL", "Client certificate over TLS"),
    ("ANONYMOUS", "The configured anonymous user, for AMQP 1.0"),
];

pub(crate) fn exchange_types() -> Value {
    json!(EXCHANGE_TYPES.map(
        |name| json!({"name": name, "description": format!("{name} exchange"), "enabled": true})
    ))
}

fn auth_mechanisms(process: &NodeInfo) -> Value {
    json!(AUTH_MECHANISMS.map(|(name, description)| {
        let is_enabled = name != "ANONYMOUS" || process.offers_anonymous_login;
        json!({"name": name, "description": description, "enabled": is_enabled})
    }))
}

pub(crate) async fn list(State(node): NodeState, listing: Listing) -> Result<Json<Value>, Error> {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let up = nodes_up(&node, &reports);
    let table = node.metadata().table().read();
    let mut members: Vec<&NodeRecord> = table.nodes().collect();
    members.sort_by_key(|member| &member.name);
    let rows = members
        .iter()
        .map(|member| node_json(member, &table, &reports, &up));
    let rows = rows.collect();
    drop(table);
    Ok(Json(listing.apply(rows)?))
}

pub(crate) async fn get(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
    parameters: QueryParams,
) -> Result<Json<Value>, Error> {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let up = nodes_up(&node, &reports);
    let table = node.metadata().table().read();
    let member = find_node(&table, &name)?;
    let mut row = node_json(member, &table, &reports, &up);
    if parameters.is_true("memory") {
        row["memory"] = reports
            .get(member.id)
            .map_or_else(not_available, memory_json);
    }
    Ok(Json(row))
}

/// Returns a node's memory use, split into queued messages and everything else.
pub(crate) async fn memory(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let process = fetch_process_info(&node, &name).await?;
    let memory = process.as_ref().map_or_else(not_available, memory_json);
    Ok(Json(json!({"memory": memory})))
}

fn memory_json(process: &NodeInfo) -> Value {
    let used = process.memory_used;
    let others = used.saturating_sub(process.queued_bytes);
    let mut memory = memory_breakdown(process.queued_bytes, others);
    memory["strategy"] = json!("rss");
    memory["total"] = json!({"rss": used, "allocated": used, "erlang": used});
    memory
}

/// Returns a node's memory use by category, as percentages of the total.
pub(crate) async fn relative_memory(
    State(node): NodeState,
    PathParams(name): PathParams<String>,
) -> Result<Json<Value>, Error> {
    let process = fetch_process_info(&node, &name).await?;
    let memory = process.map(|process| {
        let percent = process.queued_bytes * 100 / process.memory_used.max(1);
        // As in RabbitMQ, a non-zero amount is never rounded down to 0.
        let min_percent = u64::from(process.queued_bytes > 0);
        let percent = percent.clamp(min_percent, 100);
        let mut memory = memory_breakdown(percent, 100 - percent);
        memory["total"] = json!(100);
        memory
    });
    Ok(Json(
        json!({"memory": memory.unwrap_or_else(not_available)}),
    ))
}

/// RabbitMQ's memory categories other than `binary` (messages) and `other_system`. They are
/// reported as 0 because tools expect all of them.
pub(super) const UNUSED_MEMORY_CATEGORIES: [&str; 24] = [
    "connection_readers",
    "connection_writers",
    "connection_channels",
    "connection_other",
    "queue_procs",
    "quorum_queue_procs",
    "stream_queue_procs",
    "stream_queue_replica_reader_procs",
    "stream_queue_coordinator_procs",
    "plugins",
    "metadata_store",
    "other_proc",
    "metrics",
    "mgmt_db",
    "mnesia",
    "quorum_ets",
    "metadata_store_ets",
    "other_ets",
    "msg_index",
    "code",
    "atom",
    "allocated_unused",
    "reserved_unallocated",
    "quorum_queue_dlx_procs",
];

/// Builds the JSON breakdown of memory by category.
fn memory_breakdown(messages: u64, others: u64) -> Value {
    let mut memory =
        json!({"queued_messages": messages, "binary": messages, "other_system": others});
    for name in UNUSED_MEMORY_CATEGORIES {
        memory[name] = json!(0);
    }
    memory
}

fn not_available() -> Value {
    json!("not_available")
}

/// Fetches the named node's process report. Returns `None` if the node does not respond.
async fn fetch_process_info(node: &Arc<Node>, name: &str) -> Result<Option<NodeInfo>, Error> {
    let reports = node.admin().processes(PEER_TIMEOUT).await;
    let id = find_node(&node.metadata().table().read(), name)?.id;
    Ok(reports.get(id).cloned())
}

pub(crate) fn find_node<'a>(table: &'a Table, name: &str) -> Result<&'a NodeRecord, Error> {
    let found = table.nodes().find(|member| member.name == name);
    found.ok_or_else(|| Error::not_found(format!("no node '{name}' in the cluster")))
}

pub(crate) fn find_node_id(node: &Node, name: &str) -> Result<NodeId, Error> {
    Ok(find_node(&node.metadata().table().read(), name)?.id)
}

pub(crate) fn unresponsive_node_error(name: &str) -> Error {
    Error::unavailable(format!("node '{name}' is not responding"))
}

/// Returns a node's HTTP listeners in the format of RabbitMQ's `contexts` field.
pub(crate) fn contexts(member: Option<&NodeRecord>, process: &NodeInfo) -> Vec<Value> {
    let plain = member.map(|member| ("http", member.http.as_str()));
    let extra = process.listeners.iter();
    let extra = extra.map(|(protocol, address)| (protocol.as_str(), address.as_str()));
    let all = plain.into_iter().chain(extra);
    let paths = &process.websocket_paths;
    let contexts = all.filter_map(|(name, address)| {
        let (protocol, service) = name.split_once('/').unwrap_or((name, ""));
        let (description, path) = match (protocol, service) {
            ("http" | "https", "") => ("HTTP API", "/"),
            (_, "web-mqtt") => ("MQTT over WebSockets", paths.mqtt.as_str()),
            (_, "web-stomp") => ("STOMP over WebSockets", paths.stomp.as_str()),
            _ => return None,
        };
        let endpoint = listener("", name, address)?;
        Some(json!({
            "description": description,
            "path": path,
            "protocol": protocol,
            "ip": endpoint["ip_address"],
            "port": endpoint["port"].to_string(),
        }))
    });
    contexts.collect()
}

/// Formats a node's record and process report. A running node has no statistics if its report is late.
fn node_json(
    member: &NodeRecord,
    table: &Table,
    reports: &NodeResponses<NodeInfo>,
    up: &[NodeId],
) -> Value {
    let process = reports.get(member.id);
    let mut row = json!({
        "name": member.name,
        "type": "disc",
        "running": up.contains(&member.id),
        "being_drained": table.is_draining(member.id),
        "node_id": member.id.to_string(),
        "incarnation": member.incarnation.0,
    });
    if let Some(process) = process
        && let (Some(row), Value::Object(fields)) =
            (row.as_object_mut(), process_json(member, table, process))
    {
        row.extend(fields);
    }
    row
}

fn process_json(member: &NodeRecord, table: &Table, process: &NodeInfo) -> Value {
    let mut row = json!({
        "uptime": process.uptime_ms,
        "os_pid": process.os_pid.to_string(),
        "processors": process.processors,
        "mem_used": process.memory_used,
        "mem_limit": memory_limit(process),
        "mem_alarm": process.alarm,
        "disk_free_limit": process.disk_free_limit,
        "disk_free_alarm": process.low_on_disk,
        "fd_used": process.fd_used,
        "fd_total": process.fd_total,
        "sockets_used": process.connections,
        "sockets_total": process.sockets_max.unwrap_or(process.fd_total),
        "proc_used": process.threads,
        "run_queue": process.run_queue,
        "rates_mode": "basic",
        "mem_calculation_strategy": "rss",
        "config_files": process.files.config,
        "log_files": process.files.log,
        "partitions": [],
        "enabled_plugins": enabled_plugins(process),
        "exchange_types": exchange_types(),
        "auth_mechanisms": auth_mechanisms(process),
        "applications": [{"name": "warren", "description": "Warren", "version": process.version}],
        "contexts": contexts(Some(member), process),
        "cluster_links": peer_links_json(member, table, process),
        "queued_bytes": process.queued_bytes,
        "queued_bytes_limit": process.queued_bytes_limit,
        "memory_ceiling": process.memory_ceiling,
        "memory_pools": process.memory_pools,
        "connections": process.connections,
        "serves_clients": process.is_serving,
        "message_stats": stats::channel_stats_json(&process.stats),
    });
    row["messages_discarded"] = json!(process.discarded);
    if let Value::Object(fields) = &mut row {
        for (name, count) in &process.churn {
            stats::put_counter(fields, name, *count);
        }
    }
    row["log_level"] = json!(process.log_level);
    row["certificates"] = process.certificates.iter().map(certificate_json).collect();
    if let Some(free) = process.disk_free {
        row["disk_free"] = json!(free);
    }
    if let Some(directory) = &process.files.data_dir {
        row["db_dir"] = json!(directory);
    }
    if let Some(limit) = process.threads_total {
        row["proc_total"] = json!(limit);
    }
    row
}

/// Returns the plugins that RabbitMQ would need for the node's optional listeners.
fn enabled_plugins(process: &NodeInfo) -> BTreeSet<&'static str> {
    let listeners = process.listeners.iter();
    listeners
        .filter_map(|(protocol, _)| warren_api_types::listeners::plugin_of(protocol))
        .collect()
}

fn certificate_json(certificate: &Certificate) -> Value {
    json!({
        "use": certificate.usage.name(),
        "not_after": certificate.not_after_unix(),
        "subject": certificate.subject,
        "file": certificate.file,
    })
}

/// Returns the process size at which queued messages reach their limit and publishers are blocked.
/// Monitoring tools compare the current size with it.
pub(crate) fn memory_limit(process: &NodeInfo) -> u64 {
    let others = process.memory_used.saturating_sub(process.queued_bytes);
    others.saturating_add(process.queued_bytes_limit)
}

/// Formats a node's peer links. The address of each end is that node's listening address.
fn peer_links_json(member: &NodeRecord, table: &Table, process: &NodeInfo) -> Vec<Value> {
    let endpoint_of = |record: Option<&NodeRecord>| {
        let endpoint = record.and_then(|record| listener("", "clustering", &record.address));
        endpoint.map_or((Value::Null, Value::Null), |endpoint| {
            (endpoint["ip_address"].clone(), endpoint["port"].clone())
        })
    };
    let (sock_addr, sock_port) = endpoint_of(Some(member));
    let rows = process.links.iter().map(|link| {
        let (peer_addr, peer_port) =
            endpoint_of(table.nodes().find(|other| other.name == link.peer));
        json!({
            "name": link.peer,
            "peer_addr": peer_addr,
            "peer_port": peer_port,
            "sock_addr": sock_addr,
            "sock_port": sock_port,
            "recv_bytes": link.received_bytes,
            "send_bytes": link.sent_bytes,
            "stats": {"recv_bytes": link.received_bytes, "send_bytes": link.sent_bytes},
        })
    });
    rows.collect()
}
