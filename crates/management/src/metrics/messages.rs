//! The counters of the messages that this node's clients publish and receive.
//!
//! RabbitMQ's global counters have one series for each protocol. Its channel counters have no
//! label, and are the sums over all protocols, except that MQTT's dropped messages are left out.

use super::write_global;
use crate::exposition::Exposition;
use warren_node::{ClientProtocol, Node, PublishTotals};

/// Message counters: the internal name, the name of RabbitMQ's global counter (3.9 and later) and
/// of its channel counter, both without prefix, and the help text.
pub(super) const MESSAGES: [(&str, &str, &str, &str); 11] = [
    (
        "publish",
        "messages_received_total",
        "channel_messages_published_total",
        "Messages published",
    ),
    (
        "confirm",
        "messages_confirmed_total",
        "channel_messages_confirmed_total",
        "Publishes confirmed",
    ),
    (
        "return_unroutable",
        "messages_unroutable_returned_total",
        "channel_messages_unroutable_returned_total",
        "Unroutable messages returned to the publisher",
    ),
    (
        "drop_unroutable",
        "messages_unroutable_dropped_total",
        "channel_messages_unroutable_dropped_total",
        "Unroutable messages dropped",
    ),
    (
        "deliver",
        "messages_delivered_consume_manual_ack_total",
        "channel_messages_delivered_ack_total",
        "Messages delivered to consumers with manual acknowledgement",
    ),
    (
        "deliver_no_ack",
        "messages_delivered_consume_auto_ack_total",
        "channel_messages_delivered_total",
        "Messages delivered to consumers with automatic acknowledgement",
    ),
    (
        "get",
        "messages_delivered_get_manual_ack_total",
        "channel_get_ack_total",
        "Messages fetched by basic.get with manual acknowledgement",
    ),
    (
        "get_no_ack",
        "messages_delivered_get_auto_ack_total",
        "channel_get_total",
        "Messages fetched by basic.get with automatic acknowledgement",
    ),
    (
        "get_empty",
        "messages_get_empty_total",
        "channel_get_empty_total",
        "basic.get requests that found the queue empty",
    ),
    (
        "redeliver",
        "messages_redelivered_total",
        "channel_messages_redelivered_total",
        "Messages redelivered",
    ),
    (
        "ack",
        "messages_acknowledged_total",
        "channel_messages_acked_total",
        "Messages acknowledged",
    ),
];

pub(super) fn write(out: &mut Exposition, node: &Node) {
    write_message_counters(out, node);
    write_publish_counters(out, node);
    let name = "rabbitmq_message_size_bytes";
    out.family(name, "histogram", "Body sizes of published messages");
    for protocol in ClientProtocol::ALL
        .into_iter()
        .filter(|protocol| *protocol != ClientProtocol::Stream)
    {
        write_sizes(out, name, node, protocol);
    }
    let name = "warren_queue_writes_denied_total";
    let help = "Destination queues skipped because the publisher lacks write permission on them";
    out.counter(name, help, node.queue_writes_denied());
    let help = "Events and firehose copies dropped because of overload or an alarm";
    out.counter(
        "warren_system_messages_dropped_total",
        help,
        node.events().dropped(),
    );
}

fn write_message_counters(out: &mut Exposition, node: &Node) {
    let counts = ClientProtocol::ALL.map(|protocol| node.counters().message_counts(protocol));
    let of = |protocol: ClientProtocol| counts[protocol as usize];
    for (internal_name, name, channel, help) in MESSAGES {
        let total = |protocol| {
            let mut fields = of(protocol).fields().into_iter();
            fields
                .find(|(name, _)| *name == internal_name)
                .map_or(0, |(_, total)| total)
        };
        write_global(out, name, help, total);
        // Alerts read this counter, and a topic without subscribers is normal in MQTT.
        let is_summed = |protocol: &ClientProtocol| {
            (internal_name, *protocol) != ("drop_unroutable", ClientProtocol::Mqtt)
        };
        let summed = ClientProtocol::ALL.into_iter().filter(is_summed);
        let sum: u64 = summed.map(total).sum();
        out.counter(&format!("rabbitmq_{channel}"), help, sum);
    }
    let help = "Messages delivered to consumers or fetched by basic.get";
    write_global(out, "messages_delivered_total", help, |protocol| {
        let counts = of(protocol);
        counts.deliver + counts.deliver_no_ack + counts.get + counts.get_no_ack
    });
}

fn write_publish_counters(out: &mut Exposition, node: &Node) {
    let counters = node.counters();
    let help = "Messages published with a request for a confirm";
    write_global(
        out,
        "messages_received_confirm_total",
        help,
        |protocol| match protocol {
            ClientProtocol::Amqp091
            | ClientProtocol::Amqp10
            | ClientProtocol::Mqtt
            | ClientProtocol::Stomp => counters.publish_totals(protocol).to_confirm,
            // The stream protocol confirms every publish.
            ClientProtocol::Stream => counters.message_counts(protocol).publish,
        },
    );
    let help = "Messages routed, counted once per destination queue";
    write_global(out, "messages_routed_total", help, |protocol| {
        counters.publish_totals(protocol).routed
    });
}

/// Writes the body sizes of a protocol whose messages are routed.
fn write_sizes(out: &mut Exposition, name: &str, node: &Node, protocol: ClientProtocol) {
    let totals = node.counters().publish_totals(protocol);
    let label = ("protocol", protocol.metric_label());
    let bounds = PublishTotals::SIZES.iter().map(|(_, label)| *label);
    let mut count = 0;
    for (bound, bucket_count) in bounds.chain(["+Inf"]).zip(totals.by_size) {
        count += bucket_count;
        out.sample(&format!("{name}_bucket"), &[label, ("le", bound)], count);
    }
    out.sample(&format!("{name}_sum"), &[label], totals.bytes);
    out.sample(&format!("{name}_count"), &[label], count);
}
