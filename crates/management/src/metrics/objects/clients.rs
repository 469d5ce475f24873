//! The series of each connection and channel. As in RabbitMQ, both have an opaque `channel` label,
//! which reveals no address or user.

use super::report::Report;
use super::request::Family::{
    self, ChannelExchangeMetrics, ChannelMetrics, ChannelQueueMetrics, ConnectionCoarseMetrics,
    ConnectionMetrics,
};
use crate::exposition::Labels;
use crate::metrics::messages::MESSAGES;
use warren_node::{ChannelInfo, ConnectionDetail, ConnectionStatus, Node};

/// A metric: its family, name, help text and value.
type Metric<T> = (Family, &'static str, &'static str, fn(&T) -> u64);

#[rustfmt::skip]
const CONNECTIONS: [Metric<ConnectionStatus>; 6] = [
    (ConnectionCoarseMetrics, "rabbitmq_connection_incoming_bytes_total",
        "Bytes received from the client", |c| c.received.total),
    (ConnectionCoarseMetrics, "rabbitmq_connection_outgoing_bytes_total",
        "Bytes sent to the client", |c| c.sent.total),
    (ConnectionMetrics, "rabbitmq_connection_incoming_packets_total",
        "Socket reads", |c| c.reads),
    (ConnectionMetrics, "rabbitmq_connection_outgoing_packets_total",
        "Socket writes", |c| c.writes),
    (ConnectionMetrics, "rabbitmq_connection_pending_packets",
        "Bytes waiting to be written", |c| c.pending),
    (ConnectionMetrics, "rabbitmq_connection_channels",
        "Open channels", |c| c.channel_count),
];

#[rustfmt::skip]
const CHANNELS: [Metric<ChannelInfo>; 7] = [
    (ChannelMetrics, "rabbitmq_channel_consumers",
        "Consumers", |c| c.consumers.into()),
    (ChannelMetrics, "rabbitmq_channel_messages_unacked",
        "Messages delivered and not yet acknowledged", |c| c.unacked),
    (ChannelMetrics, "rabbitmq_channel_messages_unconfirmed",
        "Published messages not yet confirmed", |c| c.unconfirmed),
    (ChannelMetrics, "rabbitmq_channel_messages_uncommitted",
        "Publishes in the open transaction", |c| c.uncommitted),
    (ChannelMetrics, "rabbitmq_channel_acks_uncommitted",
        "Acknowledgements in the open transaction", |c| c.acks_uncommitted),
    (ChannelMetrics, "rabbitmq_consumer_prefetch",
        "Prefetch limit for new consumers", |c| c.prefetch.into()),
    (ChannelMetrics, "rabbitmq_channel_prefetch",
        "Prefetch limit shared by the channel's consumers", |c| c.global_prefetch.into()),
];

pub(super) async fn add(report: &mut Report, node: &Node) {
    if report
        .scrape
        .wants_any(&[ConnectionCoarseMetrics, ConnectionMetrics])
    {
        add_connections(report, node).await;
    }
    if report
        .scrape
        .wants_any(&[ChannelMetrics, ChannelExchangeMetrics, ChannelQueueMetrics])
    {
        add_channels(report, node).await;
    }
}

/// Returns the number and status of each connection that responds in time.
async fn statuses(
    node: &Node,
    detail: ConnectionDetail,
) -> impl Iterator<Item = (u64, ConnectionStatus)> {
    let all = node.admin().local_connections(detail).await;
    all.into_iter().filter_map(|c| Some((c.number, c.live?)))
}

async fn add_connections(report: &mut Report, node: &Node) {
    let mut connections = Vec::new();
    report.keep(
        &mut connections,
        statuses(node, ConnectionDetail::Connections).await,
    );
    let mut section = report.section(&connections, |(number, _)| {
        Labels::new(&[("channel", &number.to_string())])
    });
    for (family, name, help, value_of) in CONNECTIONS {
        section.add(family, name, help, |(_, status)| value_of(status));
    }
}

async fn add_channels(report: &mut Report, node: &Node) {
    let mut channels = Vec::new();
    for (number, status) in statuses(node, ConnectionDetail::Channels).await {
        report.keep(
            &mut channels,
            status.channels.into_iter().map(|channel| (number, channel)),
        );
    }
    let mut section = report.section(&channels, |(connection, channel)| {
        Labels::new(&[("channel", &format!("{connection}.{}", channel.number))])
    });
    for (family, name, help, value_of) in CHANNELS {
        section.add(family, name, help, |(_, channel)| value_of(channel));
    }
    for (counter, _, name, help) in MESSAGES {
        let family = match counter {
            "publish" | "confirm" | "return_unroutable" | "drop_unroutable" => {
                ChannelExchangeMetrics
            }
            _ => ChannelQueueMetrics,
        };
        section.add(family, &format!("rabbitmq_{name}"), help, |(_, channel)| {
            channel.stats.get(counter).map_or(0, |rated| rated.total)
        });
    }
}
