//! The metrics of the streams that this node leads, and the errors of the stream protocol.

use crate::exposition::Exposition;
use warren_node::{ClientProtocol, Node, NodeQueueTotals};
use warren_queue::stats::StreamGauges;

/// A gauge: its name, its help text, its value for one stream, and its aggregated value.
type Gauge = (
    &'static str,
    &'static str,
    fn(&StreamGauges) -> u64,
    fn(&NodeQueueTotals) -> u64,
);

pub(super) const GAUGES: [Gauge; 3] = [
    (
        "rabbitmq_stream_segments",
        "Stream segments",
        |stream| stream.segments,
        |totals| totals.sums.segments,
    ),
    (
        "rabbitmq_stream_consumer_max_offset_lag",
        "Messages that the slowest connected stream consumer has yet to receive",
        |stream| stream.consumer_lag,
        |totals| totals.maxima.consumer_lag,
    ),
    (
        "warren_stream_stored_offset_max_lag",
        "Messages after the lowest offset that is stored in a stream",
        |stream| stream.stored_offset_lag,
        |totals| totals.maxima.stored_offset_lag,
    ),
];

/// The response codes for which RabbitMQ has a counter. Warren never sends 10 and 11, but RabbitMQ's
/// dashboard shows a total only if every counter exists.
const ERRORS: [(u16, &str); 17] = [
    (2, "stream_does_not_exist"),
    (3, "subscription_id_already_exists"),
    (4, "subscription_id_does_not_exist"),
    (5, "stream_already_exists"),
    (6, "stream_not_available"),
    (7, "sasl_mechanism_not_supported"),
    (8, "authentication_failure"),
    (9, "sasl_error"),
    (10, "sasl_challenge"),
    (11, "sasl_authentication_failure_loopback"),
    (12, "vhost_access_failure"),
    (13, "unknown_frame"),
    (14, "frame_too_large"),
    (15, "internal_error"),
    (16, "access_refused"),
    (17, "precondition_failed"),
    (18, "publisher_does_not_exist"),
];

pub(super) fn write_aggregated(out: &mut Exposition, totals: &NodeQueueTotals) {
    for (name, help, _, total_of) in GAUGES {
        out.gauge(name, help, total_of(totals));
    }
}

pub(super) fn write_errors(out: &mut Exposition, node: &Node) {
    let counts = node.counters().stream_errors();
    let labels = [("protocol", ClientProtocol::Stream.metric_label())];
    for (code, error) in ERRORS {
        let name = format!("rabbitmq_global_stream_error_{error}_total");
        let help = format!("Stream protocol errors with response code {code}");
        out.family(&name, "counter", &help);
        out.sample(&name, &labels, counts.get(code));
    }
}
