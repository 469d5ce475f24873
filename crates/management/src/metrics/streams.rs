//! The metrics of the streams that this node leads.

use crate::exposition::Exposition;
use warren_node::{NodeQueueTotals, QueueStats};
use warren_queue::stats::StreamGauges;

/// A gauge: its name, its help text, its value for one stream, and its aggregated value.
type Gauge = (
    &'static str,
    &'static str,
    fn(&StreamGauges) -> u64,
    fn(&NodeQueueTotals) -> u64,
);

const GAUGES: [Gauge; 3] = [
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

pub(super) fn write_aggregated(out: &mut Exposition, totals: &NodeQueueTotals) {
    for (name, help, _, total_of) in GAUGES {
        out.gauge(name, help, total_of(totals));
    }
}

/// Writes the gauges for each stream among `queues`, labelled by virtual host and name.
pub(super) fn write_per_stream<'a>(
    out: &mut Exposition,
    queues: impl Iterator<Item = (&'a str, &'a str, &'a QueueStats)> + Clone,
) {
    for (name, help, value_of, _) in GAUGES {
        out.family(name, "gauge", help);
        for (vhost, queue, stats) in queues.clone() {
            if let Some(stream) = &stats.details().stream {
                out.sample(
                    name,
                    &[("vhost", vhost), ("queue", queue)],
                    value_of(stream),
                );
            }
        }
    }
}
