//! The metrics of this node's connections and channels.

use super::write_global;
use crate::exposition::Exposition;
use warren_node::{
    ClientProtocol, ConnectionDetail, ConnectionInfo, ConnectionStatus, Node, NodeInfo,
};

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
    let connections = node
        .admin()
        .local_connections(ConnectionDetail::Channels)
        .await;
    let live = connections.iter().filter_map(|c| c.live.as_ref());
    let channels: Vec<_> = live.flat_map(|live| &live.channels).collect();
    out.gauge(
        "rabbitmq_connections",
        "Open connections",
        process.connections,
    );
    write_churn(out, process);
    out.gauge("rabbitmq_channels", "Open channels", channels.len());
    let consumers: u64 = channels.iter().map(|c| u64::from(c.consumers)).sum();
    let name = "rabbitmq_channel_consumers";
    out.gauge(name, "Consumers on this node's channels", consumers);
    write_global(
        out,
        "consumers",
        "Consumers on this node's connections",
        |protocol| sum(&connections, protocol, |status| status.consumer_count),
    );
    let help = "Open channels that have published, AMQP 1.0 senders, or declared stream publishers";
    write_global(out, "publishers", help, |protocol| {
        sum(&connections, protocol, |status| status.publisher_count)
    });
    let unacked: u64 = channels.iter().map(|c| c.unacked).sum();
    let name = "rabbitmq_channel_messages_unacked";
    out.gauge(
        name,
        "Unacknowledged messages on this node's channels",
        unacked,
    );
    let unconfirmed: u64 = channels.iter().map(|c| c.unconfirmed).sum();
    let name = "rabbitmq_channel_messages_unconfirmed";
    out.gauge(name, "Published messages not yet confirmed", unconfirmed);
    let name = "rabbitmq_connection_incoming_bytes_total";
    out.counter(name, "Bytes received from clients", process.received_bytes);
    let name = "rabbitmq_connection_outgoing_bytes_total";
    out.counter(name, "Bytes sent to clients", process.sent_bytes);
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

/// Adds up a value over the connections of one protocol.
fn sum(
    connections: &[ConnectionInfo],
    protocol: ClientProtocol,
    value_of: fn(&ConnectionStatus) -> u64,
) -> u64 {
    let of_protocol = connections.iter().filter(|c| c.protocol == protocol);
    of_protocol
        .filter_map(|c| c.live.as_ref())
        .map(value_of)
        .sum()
}
