//! The series that name the node, its cluster and the route. Dashboards join all others with them.

use crate::exposition::Exposition;
use warren_node::Node;

pub(super) fn write(out: &mut Exposition, node: &Node, endpoint: &str) {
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
