//! Handlers for the cluster overview and the cluster name, in RabbitMQ's format. Fields that have
//! no equivalent in Warren are omitted.

use crate::api::clients::connections;
use crate::api::cluster::nodes;
use crate::api::cluster::totals::QueueTotals;
use crate::api::links::failures;
use crate::api::propose_change;
use crate::auth::access::Access;
use crate::error::Error;
use crate::json::growth::{GrowthTracker, RateScope};
use crate::json::{samples, stats};
use crate::limits::PEER_TIMEOUT;
use crate::names::check_name;
use crate::server::extract::{JsonBody, NodeState};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde_json::{Value, json};
use tokio::time::Instant;
use warren_model::Command;
use warren_model::global_parameter::CLUSTER_NAME;
use warren_node::{MessageStats, NodeInfo, NodeResponses, add_stats};
use warren_routing::{NodeRecord, Table};

/// Returns the cluster overview, restricted to the objects that the user may see. Message totals
/// cover the queue leaders that responded; `silent_nodes` lists the others.
pub(crate) async fn overview(
    State(node): NodeState,
    Extension(growth): Extension<GrowthTracker>,
    Extension(access): Extension<Access>,
) -> Json<Value> {
    let queue_totals = async {
        // Wait for an authorization backend here, or provisional totals would distort the rates.
        let visible = || access.visible_vhosts(&node.metadata().table().read());
        let vhosts = access.principal.decide(visible).await;
        (QueueTotals::collect(&node, &vhosts).await, vhosts)
    };
    let ((totals, vhosts), reports, clients, failed_links) = tokio::join!(
        queue_totals,
        node.admin().processes(PEER_TIMEOUT),
        connections::totals(&node, &access),
        failures::find_for(&node, &access),
    );
    let cluster_name = node.cluster_name();
    let (ready, unacked) = (totals.ready, totals.unacked);
    // A monitoring user gets the statistics of the clients instead.
    let mut stats = match access.is_monitor() {
        true => MessageStats::new(),
        false => totals.stats.clone(),
    };
    let table = node.metadata().table().read();
    let mut churn = MessageStats::new();
    for (_, process) in &reports.responses {
        add_stats(&mut churn, &process.churn);
        if access.is_monitor() {
            add_stats(&mut stats, &process.stats);
        }
    }
    let retention = [samples::RETENTION_SECONDS];
    let mut overview = json!({
        "product_name": "Warren",
        "product_version": env!("CARGO_PKG_VERSION"),
        // Monitoring templates choose their health checks by this version.
        "management_version": node.compatible_version(),
        "rabbitmq_version": node.compatible_version(),
        "cluster_name": cluster_name,
        "node": node.name(),
        "rates_mode": "basic",
        "disable_stats": false,
        "enable_queue_totals": false,
        "sample_retention_policies": {"global": retention, "basic": retention, "detailed": retention},
        "statistics_db_event_queue": 0,
        "default_queue_type": node.settings().default_queue_type,
        "message_bytes_max": node.config().settings.limits.message_max,
        "is_op_policy_updating_enabled": true,
        "cluster_tags": {},
        "node_tags": {},
        "exchange_types": nodes::exchange_types(),
        "message_stats": stats::channel_stats_json(&stats),
        "churn_rates": stats::message_stats_json(&churn),
        "object_totals": {
            "connections": clients.connections,
            "channels": clients.channels,
            "exchanges": vhosts.iter().map(|vhost| table.exchange_count_of(vhost)).sum::<usize>(),
            "queues": vhosts.iter().map(|vhost| table.queue_count_of(vhost)).sum::<usize>(),
            "consumers": totals.consumers,
        },
        "queue_totals": {"messages": ready + unacked, "messages_ready": ready, "messages_unacknowledged": unacked},
    });
    totals.add_coverage(&mut overview, &table);
    let scope = RateScope::Overview(access.key());
    for (field, details) in growth.record_and_compute_rates(scope, [ready, unacked], Instant::now())
    {
        overview["queue_totals"][field] = json!(details);
    }
    if access.is_monitor() {
        let (listeners, contexts) = addresses(&table, &reports);
        overview["failed_link_count"] = failed_links.len().into();
        overview["failed_links"] = json!(failures::list(&failed_links));
        overview["listeners"] = listeners.into();
        overview["contexts"] = contexts.into();
    }
    Json(overview)
}

/// Returns the listeners and the HTTP contexts of the nodes that responded.
fn addresses(table: &Table, reports: &NodeResponses<NodeInfo>) -> (Vec<Value>, Vec<Value>) {
    let is_up = |member: &&NodeRecord| reports.has_responded(member.id);
    let mut all_listeners: Vec<Value> = table.nodes().filter(is_up).flat_map(listeners).collect();
    let mut contexts = Vec::new();
    for (id, process) in &reports.responses {
        let name = table.node(*id).map_or("", |member| member.name.as_str());
        let of_node = nodes::contexts(table.node(*id), process).into_iter();
        contexts.extend(of_node.map(|mut context| {
            context["node"] = json!(name);
            context
        }));
        let of_node = process.listeners.iter();
        all_listeners
            .extend(of_node.filter_map(|(protocol, address)| listener(name, protocol, address)));
    }
    (all_listeners, contexts)
}

pub(crate) fn listener(node: &str, protocol: &str, address: &str) -> Option<Value> {
    let (host, port) = address.rsplit_once(':')?;
    let port: u16 = port.parse().ok()?;
    Some(json!({
        "node": node,
        "protocol": protocol,
        "ip_address": host.trim_matches(['[', ']']),
        "port": port,
        "tls": warren_api_types::listeners::uses_tls(protocol),
    }))
}

/// Returns the listeners stored in a node's routing table record.
pub(crate) fn listeners(member: &NodeRecord) -> impl Iterator<Item = Value> + use<> {
    [
        listener(&member.name, "amqp", &member.amqp),
        listener(&member.name, "http", &member.http),
        listener(&member.name, "clustering", &member.address),
    ]
    .into_iter()
    .flatten()
}

/// Returns the cluster name.
pub(crate) async fn cluster_name(State(node): NodeState) -> Json<Value> {
    Json(json!({"name": node.cluster_name()}))
}

/// Renames the cluster.
pub(crate) async fn rename_cluster(
    State(node): NodeState,
    body: JsonBody,
) -> Result<StatusCode, Error> {
    let name = body.required_str("name")?;
    check_name("cluster name", name)?;
    let command = Command::PutGlobalParameter {
        name: CLUSTER_NAME.into(),
        value: json!(name).to_string(),
    };
    propose_change(&node, command).await?;
    Ok(StatusCode::NO_CONTENT)
}
