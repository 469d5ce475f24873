//! The metrics of the queues that this node leads, in total and for each queue.

use super::{Family, streams};
use crate::exposition::Exposition;
use crate::limits::CHUNK_SIZE;
use warren_model::QueueId;
use warren_node::{MessageCounts, Node, NodeQueueTotals, QueueStats};

pub(super) fn write_totals(out: &mut Exposition, totals: &NodeQueueTotals) {
    streams::write_aggregated(out, totals);
    crate::api::topology::queue_details::write_aggregated_metrics(out, totals);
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
        (
            "rabbitmq_consumers",
            "Consumers of this node's queues",
            sums.consumers,
        ),
    ] {
        out.gauge(name, help, value);
    }
}

/// Writes the series of up to `limit` queues.
pub(super) async fn write_per_queue(out: &mut Exposition, node: &Node, limit: usize) {
    let queue_counts = node.admin().local_queue_counts().await;
    let unused = unused_queues(node, |id| queue_counts.contains_key(id)).await;
    let mut named: Vec<(String, String, MessageCounts, QueueStats)> = Vec::new();
    // Queues in use take precedence if the limit is reached.
    let empty_counts = Default::default();
    let all = queue_counts
        .iter()
        .chain(unused.iter().map(|id| (id, &empty_counts)));
    let all: Vec<_> = all.take(limit).collect();
    for chunk in all.chunks(CHUNK_SIZE) {
        let table = node.metadata().table().read();
        named.extend(chunk.iter().filter_map(|(id, (counts, stats))| {
            let queue = table.queue_by_id(**id)?;
            Some((queue.vhost.into(), queue.name.into(), *counts, *stats))
        }));
    }
    crate::api::topology::queue_details::write_per_queue_metrics(
        out,
        named.iter().map(|(v, q, _, stats)| (&**v, &**q, stats)),
    );
    streams::write_per_stream(
        out,
        named.iter().map(|(v, q, _, stats)| (&**v, &**q, stats)),
    );
    let gauges: [Family<MessageCounts, u64>; 5] = [
        (
            "rabbitmq_queue_messages_ready",
            "Messages ready for delivery",
            |c| c.ready,
        ),
        (
            "rabbitmq_queue_messages_unacked",
            "Messages delivered and not yet acknowledged",
            |c| c.unacked,
        ),
        (
            "rabbitmq_queue_messages",
            "Sum of ready and unacknowledged messages",
            |c| c.ready + c.unacked,
        ),
        (
            "rabbitmq_queue_messages_bytes",
            "Size of queued messages in bytes",
            |c| c.bytes,
        ),
        ("rabbitmq_queue_consumers", "Consumers", |c| {
            c.consumers.into()
        }),
    ];
    for (name, help, value_of) in gauges {
        out.family(name, "gauge", help);
        for (vhost, queue, counts, _) in &named {
            out.sample(
                name,
                &[("vhost", vhost), ("queue", queue)],
                value_of(counts),
            );
        }
    }
    for (internal_name, name, help) in [
        (
            "publish",
            "warren_queue_messages_published_total",
            "Messages published to the queue",
        ),
        (
            "deliver_get",
            "warren_queue_messages_delivered_total",
            "Messages delivered to consumers or fetched by basic.get",
        ),
        (
            "redeliver",
            "warren_queue_messages_redelivered_total",
            "Messages redelivered",
        ),
        (
            "ack",
            "warren_queue_messages_acked_total",
            "Messages acknowledged",
        ),
    ] {
        out.family(name, "counter", help);
        for (vhost, queue, _, stats) in &named {
            let total = stats
                .messages()
                .get(internal_name)
                .map_or(0, |rated| rated.total);
            out.sample(name, &[("vhost", vhost), ("queue", queue)], total);
        }
    }
    let omitted = (queue_counts.len() + unused.len()).saturating_sub(limit);
    let name = "warren_metrics_objects_left_out";
    out.gauge(
        name,
        "Queues omitted because of http.metrics_objects_max",
        omitted,
    );
}

/// Returns the queues led by this node that have never been used, and so have no state in a queue
/// worker.
async fn unused_queues(node: &Node, is_used: impl Fn(&QueueId) -> bool + Sync) -> Vec<QueueId> {
    let (ownership, vhosts) = {
        let table = node.metadata().table().read();
        let vhosts: Vec<String> = table.vhosts().map(str::to_owned).collect();
        (node.queue_leaders(&table), vhosts)
    };
    let mut unused = Vec::new();
    for vhost in &vhosts {
        let visit = |queue: &warren_routing::QueueView<'_>| {
            if ownership.leader_of(queue.place) == Some(node.id()) && !is_used(&queue.id) {
                unused.push(queue.id);
            }
        };
        crate::api::topology::queues::for_each(node, vhost, visit).await;
    }
    unused
}
