//! The metrics of the streams that this node leads.

use crate::exposition::Exposition;
use warren_node::QueueStats;
use warren_queue::stats::StreamGauges;

/// A gauge: its name, its help text, its value for one stream, and how streams are aggregated.
type Gauge = (
    &'static str,
    &'static str,
    fn(&StreamGauges) -> u64,
    fn(u64, u64) -> u64,
);

const GAUGES: [Gauge; 3] = [
    (
        "rabbitmq_stream_segments",
        "Stream segments",
        |stream| stream.segments,
        u64::saturating_add,
    ),
    (
        "rabbitmq_stream_consumer_max_offset_lag",
        "Messages that the slowest connected stream consumer has yet to receive",
        |stream| stream.consumer_lag,
        u64::max,
    ),
    (
        "warren_stream_stored_offset_max_lag",
        "Messages after the lowest offset that is stored in a stream",
        |stream| stream.stored_offset_lag,
        u64::max,
    ),
];

pub(super) fn write_aggregated<'a>(
    out: &mut Exposition,
    queues: impl Iterator<Item = &'a QueueStats> + Clone,
) {
    for (name, help, value_of, combine) in GAUGES {
        let streams = queues.clone().filter_map(|s| s.details().stream.as_ref());
        out.gauge(name, help, streams.map(value_of).fold(0, combine));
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
