//! The series of each virtual host and exchange. As in RabbitMQ, every node reports all of them in
//! the `rabbitmq_cluster_` metrics, whatever the `vhost` parameter says.

use super::report::Report;
use super::request::Family::{ExchangeBindings, ExchangeMetrics, ExchangeNames, VhostStatus};
use crate::exposition::Labels;
use crate::limits::CHUNK_SIZE;
use warren_node::Node;

pub(super) async fn add(report: &mut Report, node: &Node) {
    if report.scrape.wants(VhostStatus) {
        add_vhosts(report, node);
    }
    if report.scrape.wants_any(&[ExchangeNames, ExchangeBindings]) {
        add_exchanges(report, node).await;
    }
    if report.scrape.wants(ExchangeMetrics) {
        add_publishes(report, node).await;
    }
}

fn vhost_names(node: &Node) -> Vec<String> {
    node.metadata()
        .table()
        .read()
        .vhosts()
        .map(str::to_owned)
        .collect()
}

fn add_vhosts(report: &mut Report, node: &Node) {
    let has_lease = node.metadata().status().has_lease;
    let mut vhosts = Vec::new();
    report.keep(&mut vhosts, vhost_names(node));
    let mut section = report.section(&vhosts, |vhost| Labels::new(&[("vhost", vhost)]));
    let help = "1 if this node can route messages in the virtual host";
    section.add(VhostStatus, "rabbitmq_cluster_vhost_status", help, |_| {
        has_lease.into()
    });
}

/// Adds all exchanges except the default and internal ones.
async fn add_exchanges(report: &mut Report, node: &Node) {
    let mut exchanges = Vec::new();
    for vhost in vhost_names(node) {
        let mut next = Some(String::new());
        while let Some(after) = next {
            tokio::task::yield_now().await;
            let table = node.metadata().table().read();
            let chunk: Vec<_> = table
                .exchanges_after(&vhost, &after)
                .take(CHUNK_SIZE)
                .collect();
            next = chunk.get(CHUNK_SIZE - 1).map(|last| last.name.to_owned());
            let rows = chunk.iter().filter(|x| !x.internal).map(|x| {
                let labels = [("vhost", x.vhost), ("exchange", x.name), ("type", x.kind)];
                (
                    Labels::new(&labels),
                    table.source_binding_count(x.vhost, x.name),
                )
            });
            report.keep(&mut exchanges, rows);
        }
    }
    let mut section = report.section(&exchanges, |(labels, _)| labels.clone());
    let name = "rabbitmq_cluster_exchange_name";
    section.add(ExchangeNames, name, "1 for each exchange", |_| 1);
    let name = "rabbitmq_cluster_exchange_bindings";
    let help = "Bindings whose source is the exchange";
    section.add(ExchangeBindings, name, help, |(_, count)| *count as u64);
}

async fn add_publishes(report: &mut Report, node: &Node) {
    let (mut exchanges, mut after) = (Vec::new(), None);
    loop {
        let mut chunk = node.admin().local_exchange_stats(after, CHUNK_SIZE);
        let Some((vhost, name, _)) = chunk.last() else {
            break;
        };
        after = Some((vhost.clone(), name.clone()));
        chunk.retain(|(vhost, ..)| report.scrape.includes_vhost(vhost));
        report.keep(&mut exchanges, chunk);
        tokio::task::yield_now().await;
    }
    let mut section = report.section(&exchanges, |(vhost, name, _)| {
        Labels::new(&[("vhost", vhost), ("exchange", name)])
    });
    let name = "rabbitmq_exchange_messages_published_total";
    let help = "Messages that entered the exchange on this node";
    section.add(ExchangeMetrics, name, help, |(.., stats)| {
        stats.get("publish_in").map_or(0, |rated| rated.total)
    });
}
