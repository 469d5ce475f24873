//! `GET /api/cluster`: the metadata group and its members, as this node sees them.

use crate::api::cluster::availability::Availability;
use crate::api::cluster::membership;
use crate::api::doctor;
use crate::api::health::quorum;
use crate::server::extract::{NodeState, QueryParams};
use axum::Json;
use axum::extract::State;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use warren_api_types::cluster::{Cluster, ClusterMember, MemberHealth};
use warren_node::{Config, NodeInfo, Settings};

/// Returns this node's view of the metadata group, with a verdict on the cluster's availability.
pub(crate) async fn cluster(State(node): NodeState, parameters: QueryParams) -> Json<Cluster> {
    let with_health = parameters.is_true("health");
    let cluster = match with_health {
        true => Availability::observe_after_elections(&node).await,
        false => Availability::observe(&node).await,
    };
    let critical = with_health.then(|| quorum::critical_nodes(&node, &cluster));
    let verdict = doctor::verdict(&node, &cluster);
    let own_report = cluster.reports.get(node.id());
    // The reason and the status lock the table too.
    let not_serving_reason = own_report
        .filter(|process| !process.is_serving)
        .map(|_| node.not_serving_reason());
    let status = node.metadata().status();
    let table = node.metadata().table().read();
    let members = status.members.iter().map(|member| {
        let record = table.node(member.node);
        let process = cluster.reports.get(member.node);
        let health = process.zip(critical.as_ref()).map(|(process, critical)| {
            let reason = not_serving_reason
                .as_deref()
                .filter(|_| member.node == node.id());
            member_health(process, critical.contains(&member.node), reason)
        });
        let replicas = process.and_then(|process| process.replicas);
        let mut share = membership::share_of(&node, &table, member.node, replicas);
        share.shards_led = cluster.shards_led(member.node);
        ClusterMember {
            name: member.name.clone(),
            node: member.node.to_string(),
            address: record.map(|record| record.address.clone()),
            amqp: record.map(|record| reachable_address(&record.amqp, &record.address)),
            http: record.map(|record| reachable_address(&record.http, &record.address)),
            up: cluster.is_up(member.node),
            serves_clients: process.is_some_and(|process| process.is_serving),
            absent: table.is_absent(member.node),
            linked: member.linked,
            voter: member.voter,
            level: member.max_level.map(|level| level.0),
            version: process.map(|process| process.version.clone()),
            incarnation: record.map(|record| record.incarnation.0),
            last_seen_ms: member
                .last_seen
                .map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
            health,
            share,
        }
    });
    let leader = cluster
        .leader
        .and_then(|leader| status.members.iter().find(|member| member.node == leader));
    Json(Cluster {
        cluster: status.cluster.map(|cluster| format!("{cluster:032x}")),
        node: status.name.clone(),
        verdict,
        leader: leader.map(|leader| leader.name.clone()),
        term: status.term,
        applied_index: status.applied_index,
        committed_index: status.committed_index,
        level: status.level.0,
        lease_held: status.has_lease,
        authorities: node.peer_tls().authorities().to_vec(),
        shared_settings: shared_settings(node.config()),
        members: members.collect(),
    })
}

/// Returns [`Cluster::shared_settings`], which `warrenctl cluster prepare-join` gives to a new node.
fn shared_settings(config: &Config) -> BTreeMap<String, Value> {
    let defaults = shared_values(&Settings::default());
    let mut values = Vec::from(shared_values(&config.settings));
    values.retain(|value| !defaults.contains(value));
    values.push(("cluster.name", json!(config.cluster_name)));
    if config.first_vhost != "/" {
        values.push(("default.vhost", json!(config.first_vhost)));
    }
    if let Some(vhost) = &config.event_vhost {
        values.push(("default.event_vhost", json!(vhost)));
    }
    values
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

fn shared_values(settings: &Settings) -> [(&'static str, Value); 8] {
    let grace_period_ms = settings.grace_period.as_millis() as u64;
    let round_trip_ms = settings.round_trip_max.duration().as_millis() as u64;
    let restore_after_s = settings
        .restore_replicas_after
        .unwrap_or_default()
        .as_secs();
    [
        (
            "authorization.open_event_exchange",
            json!(settings.open_event_exchange),
        ),
        (
            "authorization.queue_write_checks",
            json!(settings.queue_write_checks),
        ),
        ("cluster.grace_period_ms", json!(grace_period_ms)),
        (
            "cluster.keep_non_durable_exchanges",
            json!(settings.keep_non_durable_exchanges),
        ),
        ("cluster.restore_replicas_after_s", json!(restore_after_s)),
        ("cluster.round_trip_max_ms", json!(round_trip_ms)),
        (
            "limits.default_queue_type",
            json!(settings.default_queue_type),
        ),
        ("links.max_per_vhost", json!(settings.links.max_per_vhost)),
    ]
}

/// Returns a member's self-reported health, for clients that can reach only this node. `reason`
/// is set if the member is this node and does not serve clients.
fn member_health(process: &NodeInfo, is_critical: bool, reason: Option<&str>) -> MemberHealth {
    let alarms = [(process.alarm, "memory"), (process.low_on_disk, "disk")];
    let alarms = alarms.into_iter().filter(|(low, _)| *low);
    let problem = process
        .storage_failure
        .as_ref()
        .or(process.replica_failure.as_ref());
    MemberHealth {
        serves: process.is_serving && problem.is_none(),
        problem: match reason {
            Some(reason) if process.storage_failure.is_none() => Some(reason.to_owned()),
            Some(_) | None => problem.cloned(),
        },
        alarms: alarms.map(|(_, resource)| resource.to_owned()).collect(),
        linked: process.links.iter().map(|link| link.peer.clone()).collect(),
        quorum_critical: is_critical,
    }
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
