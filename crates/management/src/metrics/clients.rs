//! The metrics of this node's connections and channels.

use super::write_global;
use crate::exposition::Exposition;
use warren_node::{ClientProtocol, Node, NodeInfo};

/// Churn counters: the internal name, RabbitMQ's name without prefix and suffix, and the help text.
const CHURN: [(&str, &str, &str); 7] = [
    (
        "connection_created",
        "connections_opened",
        "Connections opened",
    ),
    (
        "connection_closed",
        "connections_closed",
        "Connections closed",
    ),
    ("channel_created", "channels_opened", "Channels opened"),
    ("channel_closed", "channels_closed", "Channels closed"),
    (
        "queue_declared",
        "queues_declared",
        "Queue declarations, including redeclarations of existing queues",
    ),
    (
        "queue_created",
        "queues_created",
        "Queues created; counted by the metadata leader at the time",
    ),
    (
        "queue_deleted",
        "queues_deleted",
        "Queues deleted; counted by the metadata leader at the time",
    ),
];

pub(super) async fn write(out: &mut Exposition, node: &Node, process: &NodeInfo) {
    let gauges = node.admin().local_client_gauges().await;
    let of_channels = gauges[ClientProtocol::Amqp091 as usize];
    out.gauge(
        "rabbitmq_connections",
        "Open connections",
        process.connections,
    );
    write_churn(out, process);
    out.counter(
        "warren_connections_refused_total",
        "Connections refused by the max-connections of a virtual host or a user",
        node.access().usage.refused_connections(),
    );
    let channels = node.admin().local_connection_counts().channels;
    out.gauge("rabbitmq_channels", "Open channels", channels);
    let consumers = of_channels.consumers;
    let name = "rabbitmq_channel_consumers";
    out.gauge(name, "Consumers on this node's channels", consumers);
    write_global(
        out,
        "consumers",
        "Consumers on this node's connections",
        |protocol| gauges[protocol as usize].consumers,
    );
    let help = "Open channels that have published, AMQP 1.0 senders, or declared stream publishers";
    write_global(out, "publishers", help, |protocol| {
        gauges[protocol as usize].publishers
    });
    let unacked = of_channels.unacked;
    let name = "rabbitmq_channel_messages_unacked";
    out.gauge(
        name,
        "Unacknowledged messages on this node's channels",
        unacked,
    );
    let unconfirmed = of_channels.unconfirmed;
    let name = "rabbitmq_channel_messages_unconfirmed";
    out.gauge(name, "Published messages not yet confirmed", unconfirmed);
    let name = "rabbitmq_connection_incoming_bytes_total";
    out.counter(name, "Bytes received from clients", process.received_bytes);
    let name = "rabbitmq_connection_outgoing_bytes_total";
    out.counter(name, "Bytes sent to clients", process.sent_bytes);
    out.counter(
        "warren_connection_status_requests_total",
        "Times that monitoring has woken a connection to report its status",
        node.admin().status_requests(),
    );
}

pub(super) fn write_churn(out: &mut Exposition, process: &NodeInfo) {
    for (internal_name, name, help) in CHURN {
        let total = process
            .churn
            .get(internal_name)
            .map_or(0, |rated| rated.total);
        out.counter(&format!("rabbitmq_{name}_total"), help, total);
    }
}
