//! The series of the node itself and of its shard replicas. RabbitMQ repeats a node's metrics on
//! `/metrics/per-object`, so that its dashboards work with that route alone.

use super::report::Report;
use super::request::Endpoint;
use super::request::Family::{
    self, AuthAttemptMetrics, ConnectionChurnMetrics, NodeCoarseMetrics, NodeMetrics, RaMetrics,
};
use crate::exposition::{Exposition, Labels};
use crate::limits::PEER_TIMEOUT;
use crate::metrics::{
    clients, cluster, discards, identity, messages, queues, raft, resources, streams,
};
use warren_node::Node;

/// The resource metrics that belong to a family.
const RESOURCES: [(Family, &str); 9] = [
    (NodeCoarseMetrics, "rabbitmq_process_open_fds"),
    (NodeCoarseMetrics, "rabbitmq_process_open_tcp_sockets"),
    (NodeCoarseMetrics, "rabbitmq_process_resident_memory_bytes"),
    (NodeCoarseMetrics, "rabbitmq_disk_space_available_bytes"),
    (NodeMetrics, "rabbitmq_process_max_fds"),
    (NodeMetrics, "rabbitmq_process_max_tcp_sockets"),
    (NodeMetrics, "rabbitmq_resident_memory_limit_bytes"),
    (NodeMetrics, "rabbitmq_disk_space_available_limit_bytes"),
    (NodeMetrics, "rabbitmq_erlang_uptime_seconds"),
];

pub(super) async fn add(report: &mut Report, node: &Node) {
    match report.scrape.endpoint {
        Endpoint::PerObject => add_all(report, node).await,
        Endpoint::Detailed => add_requested(report, node),
    }
    if report.scrape.wants(RaMetrics) {
        add_replicas(report, node);
    }
    if report.scrape.wants(AuthAttemptMetrics) {
        add_logins(report, node).await;
    }
}

async fn add_all(report: &mut Report, node: &Node) {
    let (mut all, process) = (Exposition::default(), node.admin().process());
    identity::write(&mut all, node, "per-object");
    clients::write(&mut all, node, &process).await;
    messages::write(&mut all, node);
    discards::write(&mut all, node);
    streams::write_errors(&mut all, node);
    resources::write(&mut all, node, &process);
    cluster::write_routing_table(&mut all, node);
    raft::write_latency(&mut all, node);
    queues::write_consumers(&mut all, &node.admin().local_queue_totals().await);
    report.head.copy_from(&all, |name| {
        name.starts_with("rabbitmq_").then(|| name.to_owned())
    });
}

fn add_requested(report: &mut Report, node: &Node) {
    let (out, scrape) = (&mut report.head, &report.scrape);
    identity::write(out, node, "detailed");
    let name = "warren_metrics_family_unknown";
    out.family(
        name,
        "gauge",
        "1 for each requested family that Warren does not have",
    );
    for family in &scrape.unknown_families {
        out.sample(name, &[("family", family)], 1);
    }
    let mut requested = Exposition::default();
    if scrape.wants_any(&[NodeCoarseMetrics, NodeMetrics]) {
        let mut all = Exposition::default();
        resources::write(&mut all, node, &node.admin().process());
        requested.copy_from(&all, |name| {
            let (family, _) = RESOURCES.iter().find(|(_, member)| *member == name)?;
            scrape.wants(*family).then(|| name.to_owned())
        });
    }
    if scrape.wants(ConnectionChurnMetrics) {
        clients::write_churn(&mut requested, &node.admin().process());
    }
    if scrape.wants(RaMetrics) {
        raft::write_latency(&mut requested, node);
    }
    out.copy_from(&requested, |name| Some(scrape.metric_name(name)));
}

/// Queues share the Raft group of their shard, so a series for each queue would repeat its entries.
fn add_replicas(report: &mut Report, node: &Node) {
    let replicas = raft::replicas(node);
    let mut section = report.section(&replicas, |status| {
        Labels::new(&[("shard", &status.shard.0.to_string())])
    });
    for (names, help, value_of) in raft::POSITIONS {
        for name in names.iter().filter(|name| name.starts_with("rabbitmq_")) {
            section.add(RaMetrics, name, help, value_of);
        }
    }
}

async fn add_logins(report: &mut Report, node: &Node) {
    let counts = node.access().logins_at(node.id(), PEER_TIMEOUT).await;
    let counts = Vec::from_iter(counts.unwrap_or_default());
    let mut section = report.section(&counts, |(protocol, _)| {
        Labels::new(&[("protocol", protocol)])
    });
    let name = "rabbitmq_auth_attempts_total";
    section.add(AuthAttemptMetrics, name, "Login attempts", |(_, n)| {
        n.succeeded + n.failed
    });
    let name = "rabbitmq_auth_attempts_succeeded_total";
    section.add(AuthAttemptMetrics, name, "Accepted logins", |(_, n)| {
        n.succeeded
    });
    let name = "rabbitmq_auth_attempts_failed_total";
    section.add(AuthAttemptMetrics, name, "Refused logins", |(_, n)| {
        n.failed
    });
}
