//! `GET /api/cluster`: the metadata group and its members, as this node sees them.

use crate::api::cluster::availability::Availability;
use crate::api::cluster::membership;
use crate::api::doctor;
use crate::api::health::quorum;
use crate::error::Error;
use crate::server::extract::{NodeState, QueryParams};
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use std::net::SocketAddr;
use warren_node::NodeInfo;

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
