//! Prometheus metrics of this node. They use RabbitMQ's names where the meaning matches, and the
//! prefix `warren_` otherwise.
//!
//! As in RabbitMQ, the routes need no authentication, and a cluster-wide value is the sum over all
//! nodes: each node counts its own clients and the queues that it leads. `/metrics/per-object`
//! reports each queue separately. Every queue adds time series, so that route is disabled until
//! `http.metrics_objects_max` sets a limit.
//!
//! A scrape makes one pass over this node's queues and connections, and reads the size of each file
//! in the data directory.

mod certificates;
mod clients;
mod clock;
mod cluster;
mod health;
mod integrity;
mod links;
mod messages;
mod queues;
mod resources;
pub(crate) mod routes;
mod shovels;
mod storage;
mod streams;

use crate::error::Error;
use crate::exposition::Exposition;
use crate::server::extract::NodeState;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use warren_node::{ClientProtocol, Node};

/// A metric family: its name, its help text, and a function that extracts its value.
type Family<T, N> = (&'static str, &'static str, fn(&T) -> N);

pub(crate) async fn aggregated(State(node): NodeState) -> Response {
    let mut out = Exposition::default();
    write_identity(&mut out, &node, "aggregated");
    let process = node.admin().process();
    clients::write(&mut out, &node, &process).await;
    messages::write(&mut out, &node);
    resources::write(&mut out, &node, &process);
    queues::write_totals(&mut out, &node.admin().local_queue_totals().await);
    cluster::write(&mut out, &node);
    health::write(&mut out, &node);
    storage::write(&mut out, &node).await;
    integrity::write(&mut out, &node);
    links::write(&mut out, &node);
    certificates::write(&mut out, &node);
    clock::write(&mut out, &node);
    shovels::write(&mut out, &node);
    out.into_response()
}

/// Reports this node's queues individually, up to the configured limit.
pub(crate) async fn per_object(State(node): NodeState) -> Result<Response, Error> {
    let limit = node.config().settings.metrics_objects_max;
    if limit == 0 {
        return Err(Error::not_found(
            "per-object metrics are disabled; set http.metrics_objects_max to the maximum number of queues to report",
        ));
    }
    let mut out = Exposition::default();
    write_identity(&mut out, &node, "per-object");
    queues::write_per_queue(&mut out, &node, limit).await;
    Ok(out.into_response())
}

fn write_identity(out: &mut Exposition, node: &Node, endpoint: &str) {
    let cluster = node.metadata().status().cluster;
    let cluster = cluster.map_or(String::new(), |id| format!("{id:032x}"));
    let cluster_name = node.cluster_name();
    let labels = [
        ("rabbitmq_node", node.name()),
        ("rabbitmq_cluster", &cluster_name),
        ("rabbitmq_cluster_permanent_id", &cluster),
        ("rabbitmq_endpoint", endpoint),
    ];
    let name = "rabbitmq_identity_info";
    out.family(name, "untyped", "Node and cluster identity");
    out.sample(name, &labels, 1);
    let compatible = node.compatible_version();
    let labels = [
        ("rabbitmq_version", compatible.as_str()),
        ("warren_version", env!("CARGO_PKG_VERSION")),
    ];
    let name = "rabbitmq_build_info";
    out.family(
        name,
        "untyped",
        "Warren version and the RabbitMQ version that it is compatible with",
    );
    out.sample(name, &labels, 1);
}

/// Writes a `rabbitmq_global_` metric, with one series for each protocol.
fn write_global(
    out: &mut Exposition,
    name: &str,
    help: &str,
    value: impl Fn(ClientProtocol) -> u64,
) {
    let name = format!("rabbitmq_global_{name}");
    out.family(&name, metric_type(&name), help);
    for protocol in ClientProtocol::ALL {
        out.sample(
            &name,
            &[("protocol", protocol.metric_label())],
            value(protocol),
        );
    }
}

fn metric_type(name: &str) -> &'static str {
    if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    }
}
