//! Prometheus metrics of this node. They use RabbitMQ's names where the meaning matches, and the
//! prefix `warren_` otherwise.
//!
//! As in RabbitMQ, `/metrics` needs no authentication, and a cluster-wide value is the sum over all
//! nodes: each node counts its own clients and the queues that it leads. [`objects`] reports
//! queues and other objects individually.
//!
//! A scrape of `/metrics` makes one pass over this node's active queues and its connections, and
//! reads the size of each file in the data directory. Idle queues cost nothing.

mod backups;
mod certificates;
mod clients;
mod clock;
mod cluster;
mod discards;
mod health;
mod identity;
mod integrity;
mod links;
mod messages;
mod objects;
mod queues;
mod raft;
mod resources;
pub(crate) mod routes;
mod shovels;
mod storage;
mod stores;
mod streams;
mod telemetry;
mod vhosts;
mod waits;

use crate::auth::access::Access;
use crate::auth::scrapes::is_open_scrape;
use crate::exposition::Exposition;
use crate::server::extract::NodeState;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use warren_node::ClientProtocol;

/// A metric family: its name, its help text, and a function that extracts its value.
type Family<T, N> = (&'static str, &'static str, fn(&T) -> N);

pub(crate) async fn aggregated(State(node): NodeState, request: Request) -> Response {
    // This route authenticates a request only with `metrics.require_login`, and then as a monitor.
    let may_see_names =
        request.extensions().get::<Access>().is_some() || is_open_scrape(&node, &request);
    let mut out = Exposition::default();
    identity::write(&mut out, &node, "aggregated");
    let process = node.admin().process();
    clients::write(&mut out, &node, &process).await;
    messages::write(&mut out, &node);
    discards::write(&mut out, &node);
    streams::write_errors(&mut out, &node);
    resources::write(&mut out, &node, &process);
    if may_see_names {
        vhosts::write(&mut out, &node);
    }
    queues::write_totals(&mut out, &node.admin().local_queue_totals().await);
    waits::write(&mut out, &node);
    stores::write(&mut out, &node).await;
    cluster::write(&mut out, &node);
    health::write(&mut out, &node);
    storage::write(&mut out, &node).await;
    integrity::write(&mut out, &node);
    links::write(&mut out, &node);
    certificates::write(&mut out, &node);
    clock::write(&mut out, &node);
    backups::write(&mut out, &node);
    telemetry::write(&mut out, &node);
    shovels::write(&mut out, &node, may_see_names);
    out.into_response()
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
