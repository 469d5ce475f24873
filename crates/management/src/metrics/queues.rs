//! The totals of the queues that this node leads.

use super::streams;
use crate::exposition::Exposition;
use warren_node::NodeQueueTotals;
use warren_queue::stats::{GroupStats, QueueGauges, QueueSums};

/// A gauge: its name, its help text, its value for one queue, and its aggregated value.
type Gauge = (
    &'static str,
    &'static str,
    fn(&QueueGauges) -> f64,
    fn(&NodeQueueTotals) -> f64,
);

pub(super) const GAUGES: [Gauge; 5] = [
    (
        "warren_queue_oldest_message_age_seconds",
        "Age of the oldest ready message",
        |d| d.oldest_age_ms as f64 / 1000.0,
        |totals| totals.maxima.oldest_age_ms as f64 / 1000.0,
    ),
    (
        "warren_queue_messages_delayed",
        "Messages waiting for their delay to expire",
        |d| d.delayed as f64,
        |totals| totals.sums.delayed as f64,
    ),
    (
        "warren_queue_messages_dead_lettering",
        "Dead-lettered messages not yet confirmed by their destination queues",
        |d| d.dead_lettering as f64,
        |totals| totals.sums.dead_lettering as f64,
    ),
    (
        "warren_queue_messages_parked",
        "Messages parked because they could not be dead-lettered to any queue",
        |d| d.parked as f64,
        |totals| totals.sums.parked as f64,
    ),
    (
        "warren_queue_paused",
        "Queues paused by an operator",
        |d| u8::from(d.paused).into(),
        |totals| totals.sums.paused as f64,
    ),
];

/// Like [`Gauge`], for a value that only queues with message groups have.
type GroupGauge = (
    &'static str,
    &'static str,
    fn(&GroupStats) -> u64,
    fn(&QueueSums) -> u64,
);

pub(super) const GROUP_GAUGES: [GroupGauge; 3] = [
    (
        "warren_queue_groups_blocked",
        "Message groups whose first message is unacknowledged or delayed",
        |groups| groups.blocked,
        |sums| sums.groups_blocked,
    ),
    (
        "warren_queue_messages_waiting_for_group",
        "Scanned messages that wait behind the first of their group",
        |groups| groups.waiting,
        |sums| sums.waiting_for_group,
    ),
    (
        "warren_queue_messages_ungrouped",
        "Messages that the current leader has delivered without a group key",
        |groups| groups.ungrouped,
        |sums| sums.ungrouped,
    ),
];

pub(super) fn write_totals(out: &mut Exposition, totals: &NodeQueueTotals) {
    streams::write_aggregated(out, totals);
    for (name, help, _, total_of) in GAUGES {
        out.gauge(name, help, total_of(totals));
    }
    for (name, help, _, total_of) in GROUP_GAUGES {
        out.gauge(name, help, total_of(&totals.sums));
    }
    write_consumers(out, totals);
    let sums = &totals.sums;
    for (name, help, value) in [
        (
            "rabbitmq_queue_messages_ready",
            "Messages ready for delivery",
            sums.ready,
        ),
        (
            "rabbitmq_queue_messages_unacked",
            "Messages delivered and not yet acknowledged",
            sums.unacked,
        ),
        (
            "rabbitmq_queue_messages",
            "Sum of ready and unacknowledged messages",
            sums.ready + sums.unacked,
        ),
        (
            "rabbitmq_queue_messages_bytes",
            "Size of queued messages in bytes",
            sums.bytes,
        ),
        (
            "rabbitmq_queue_consumers",
            "Consumers of this node's queues",
            sums.consumers,
        ),
    ] {
        out.gauge(name, help, value);
    }
}

pub(super) fn write_consumers(out: &mut Exposition, totals: &NodeQueueTotals) {
    let help = "Consumers of this node's queues";
    out.gauge("rabbitmq_consumers", help, totals.sums.consumers);
}
