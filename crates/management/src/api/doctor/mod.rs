//! `GET /api/doctor`: lists the cluster's problems, each with its remedy.
//!
//! `warrenctl doctor` and the management UI display these findings unchanged, and [`verdict`]
//! summarizes the most severe ones for `GET /api/cluster`. To add a check, add a variant to
//! [`finding::Check`] and report it from the module that has the data.
//!
//! Invariants:
//! - The route needs no quorum. It reads the local routing table and the nodes that respond, and
//!   marks the result as partial if either may be incomplete.
//! - The response is bounded, and contains only what the user may see elsewhere in the API.
//!
//! Cost: one request to each node for its process, its replicas, its queues, its consumers and its
//! links, and one pass over the queues and exchanges of the user's virtual hosts and over all
//! bindings. Only connections with unacknowledged deliveries are woken.

mod arguments;
mod backlogs;
mod backups;
mod clocks;
mod cluster;
pub(crate) mod credentials;
mod deleted_queues;
mod finding;
mod groups;
mod identity;
mod integrity;
mod limits;
mod links;
mod losses;
mod partial_failures;
mod policies;
mod queues;
mod repairs;
mod resources;
mod restores;
pub(super) mod routes;
mod routing;
mod shards;
mod tenants;
pub(super) mod text;

use crate::api::cluster::availability::Availability;
use crate::auth::access::Access;
use crate::error::Error;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::{NodeState, QueryParams};
use axum::extract::State;
use axum::{Extension, Json};
use credentials::DefaultPasswordCache;
use finding::{Check, Findings};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;
use tokio::sync::Semaphore;
use warren_api_types::doctor::{Diagnosis, Severity, Verdict};
use warren_node::{ConnectionDetail, ConnectionFilter, DiskAlarmScope, Node, NodeInfo};
use warren_queue::stats::QueueSelection;

/// Maximum number of requests that examine the cluster at the same time. Others wait.
const CONCURRENT_REQUESTS_MAX: usize = 4;

/// State shared by all requests to the route.
pub(crate) struct Doctor {
    permits: Semaphore,
    default_password: DefaultPasswordCache,
}

impl Doctor {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            permits: Semaphore::new(CONCURRENT_REQUESTS_MAX),
            default_password: DefaultPasswordCache::default(),
        })
    }
}

/// Returns the findings, most severe first. The parameter `vhost` restricts those about queues and
/// exchanges to one virtual host.
pub(crate) async fn get(
    State(node): NodeState,
    Extension(doctor): Extension<Arc<Doctor>>,
    Extension(access): Extension<Access>,
    parameters: QueryParams,
) -> Result<Json<Diagnosis>, Error> {
    let vhosts: BTreeSet<String> = {
        let (table, named) = (node.metadata().table().read(), parameters.get("vhost"));
        if let Some(vhost) = named {
            access.require_vhost_access(&table, vhost)?;
        }
        access.listed_vhosts(&table, named).into_iter().collect()
    };
    // The semaphore is never closed.
    let _permit = doctor.permits.acquire().await;
    let consuming = ConnectionFilter::consuming_in(parameters.get("vhost"));
    let holding = ConnectionFilter {
        holds_deliveries: true,
        ..consuming.clone()
    };
    // Run the queries concurrently, because each may wait for an unresponsive node.
    let (cluster, counts, outlines, connections, failed_links) = tokio::join!(
        Availability::observe_after_elections(&node),
        node.admin()
            .selected_queue_counts(QueueSelection::Notable, PEER_TIMEOUT),
        node.admin()
            .connection_outlines(&consuming, ConnectionDetail::Consumers, PEER_TIMEOUT),
        node.admin()
            .connections(&holding, ConnectionDetail::Consumers, PEER_TIMEOUT),
        links::find(&node, &access),
    );

    let mut findings = Findings::new(access.is_monitor());
    cluster::check(&node, &cluster, &mut findings);
    partial_failures::check(&cluster, &mut findings);
    integrity::check(&cluster, &mut findings);
    repairs::check(&cluster, &mut findings);
    resources::check(&cluster, SystemTime::now(), &mut findings);
    tenants::check(&node, &cluster, &vhosts, &mut findings);
    limits::check(&node, &vhosts, &access, &mut findings);
    backlogs::check(&node, &cluster, &vhosts, &mut findings).await;
    clocks::check(&cluster, &mut findings);
    backups::check(&cluster, node.now_ms(), &mut findings);
    links::check(&failed_links, &vhosts, &mut findings);
    if access.is_monitor() {
        deleted_queues::check(&cluster, &vhosts, &mut findings);
    }
    if access.is_administrator() {
        credentials::check(&node, &doctor.default_password, &mut findings).await;
    }
    queues::check_consumers(&node, &connections, &vhosts, &access, &mut findings).await;
    groups::check_consumers(&node, &outlines, &vhosts, &mut findings).await;
    groups::check_queues(&node, &counts, &vhosts, &access.principal, &mut findings).await;
    routing::check_unroutable(&node, &cluster, &vhosts, &access, &mut findings).await;
    losses::check(&node, &cluster, &vhosts, &mut findings);
    let mut ignored = arguments::IgnoredArguments::default();
    let mut fallbacks = BTreeMap::new();
    for vhost in &vhosts {
        let found = routing::check_objects(&node, vhost, &mut ignored, &mut findings).await;
        fallbacks.insert(vhost.clone(), found);
    }
    ignored.add_bindings(&node, &vhosts).await;
    ignored.add_consumers(&node, &outlines, &vhosts).await;
    ignored.report(&node, &mut findings).await;
    restores::check(&node, &counts, &vhosts, &mut findings).await;
    queues::check_traffic(&node, &counts, &fallbacks, &mut findings).await;

    let partial = cluster.down().next().is_some()
        || cluster.shards.iter().any(|shard| shard.leader.is_none())
        || !counts.unresponsive.is_empty()
        || !outlines.unresponsive.is_empty()
        || !connections.unresponsive.is_empty()
        || !node.metadata().may_route();
    let sorted = findings.into_sorted().into_iter();
    let findings = sorted.map(|finding| finding.report).collect();
    Ok(Json(Diagnosis { findings, partial }))
}

/// Summarizes what is unavailable, with the errors that explain it. Only for users with the
/// monitoring tag.
pub(crate) fn verdict(node: &Node, cluster: &Availability) -> Verdict {
    let mut findings = Findings::new(true);
    cluster::check(node, cluster, &mut findings);
    partial_failures::check(cluster, &mut findings);
    integrity::check(cluster, &mut findings);
    repairs::check(cluster, &mut findings);
    resources::check(cluster, SystemTime::now(), &mut findings);
    tenants::check_shares(node, |_| true, &mut findings);
    let mut errors = findings.into_sorted();
    errors.retain(|finding| finding.report.severity == Severity::Error);
    let holders = errors
        .iter()
        .filter(|error| error.check == Check::VhostBlocked);
    let holders = holders.filter_map(|error| Some(format!("'{}'", error.report.vhost.as_ref()?)));
    let holders = Vec::from_iter(BTreeSet::from_iter(holders));
    let blocks_all = |report: &NodeInfo| report.alarm && !report.spares_small_holders;
    let has_disk_alarm = |scope| {
        let mut reports = cluster.running();
        reports.any(|(_, report)| report.low_on_disk && report.disk_alarm_scope == scope)
    };
    let shards = cluster.shards.len();
    let leaderless = cluster.shards.iter().filter(|shard| shard.leader.is_none());
    let leaderless = leaderless.count();
    let without_room = cluster
        .shards
        .iter()
        .filter(|shard| cluster.waits_for_room(shard))
        .count();

    let (state, summary) = if !cluster.has_quorum || !node.metadata().may_route() {
        let summary = format!(
            "Clients of {} cannot publish, consume or declare.",
            node.name()
        );
        ("unavailable", summary)
    } else if leaderless > without_room {
        let summary =
            format!("The durable queues in {leaderless} of {shards} shards are unavailable.");
        ("unavailable", summary)
    } else if without_room > 0 {
        let summary = format!(
            "The durable queues in {without_room} of {shards} shards are unavailable: their quorum \
             needs a replica that has no disk space to catch up."
        );
        ("unavailable", summary)
    } else if has_disk_alarm(DiskAlarmScope::AllShards)
        || cluster.running().any(|(_, report)| blocks_all(report))
    {
        let summary = "Publishers are blocked on all nodes. Consumers keep running.";
        ("blocked", summary.to_owned())
    } else if has_disk_alarm(DiskAlarmScope::SomeShards) {
        let summary = "Publishers to some durable queues are blocked. Consumers keep running.";
        ("blocked", summary.to_owned())
    } else if !holders.is_empty() {
        let summary = format!(
            "The publishers of vhost {} are blocked. Other virtual hosts and all consumers keep running.",
            holders.join(", ")
        );
        ("blocked", summary)
    } else if !errors.is_empty() {
        let summary = "All durable queues are available, but the cluster needs attention.";
        ("degraded", summary.to_owned())
    } else {
        let summary = "All nodes are up, and all queues are available.";
        ("available", summary.to_owned())
    };
    Verdict {
        state: state.to_owned(),
        summary,
        findings: errors.into_iter().map(|finding| finding.report).collect(),
    }
}
