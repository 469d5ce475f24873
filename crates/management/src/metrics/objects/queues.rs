//! The series of each queue. Only its leader reports them, so sums over the nodes are correct.

use super::queue_choice;
use super::report::{Report, Section};
use super::request::Family::{
    self, ChannelQueueExchangeMetrics, QueueCoarseMetrics, QueueConsumerCount,
    QueueDeliveryMetrics, QueueExchangeMetrics, QueueMetrics, QueueWaitMetrics,
    StreamConsumerMetrics,
};
use super::slot::ScrapeSlot;
use crate::error::Error;
use crate::exposition::Labels;
use crate::limits::CHUNK_SIZE;
use crate::metrics::{discards, queues, streams};
use std::sync::Arc;
use warren_model::QueueId;
use warren_model::command::QueueLocation;
use warren_node::{MessageCounts, Node};
use warren_queue::stats::{Flow, QueueGauges};

struct Queue {
    vhost: String,
    name: String,
    kind: &'static str,
    is_stored: bool,
    counts: MessageCounts,
    gauges: QueueGauges,
    flow: Flow,
}

/// A metric of every queue: its family, name, help text and value.
type Metric = (Family, &'static str, &'static str, fn(&Queue) -> u64);

#[rustfmt::skip]
const METRICS: &[Metric] = &[
    (QueueCoarseMetrics, "rabbitmq_queue_messages_ready",
        "Messages ready for delivery", |q| q.counts.ready),
    (QueueCoarseMetrics, "rabbitmq_queue_messages_unacked",
        "Messages delivered and not yet acknowledged", |q| q.counts.unacked),
    (QueueCoarseMetrics, "rabbitmq_queue_messages",
        "Sum of ready and unacknowledged messages", |q| q.counts.ready + q.counts.unacked),
    (QueueConsumerCount, "rabbitmq_queue_consumers",
        "Consumers", |q| q.counts.consumers.into()),
    (QueueMetrics, "rabbitmq_queue_process_memory_bytes",
        "Memory that the queue uses on its leader", |q| q.gauges.memory_bytes),
    (QueueMetrics, "rabbitmq_queue_messages_bytes",
        "Size of queued messages in bytes", |q| q.counts.bytes),
    (QueueMetrics, "rabbitmq_queue_messages_ready_bytes",
        "Body size of ready messages", |q| q.gauges.ready_bytes),
    (QueueMetrics, "rabbitmq_queue_messages_unacked_bytes",
        "Body size of unacknowledged messages", |q| q.gauges.unacked_bytes),
    (QueueMetrics, "rabbitmq_queue_messages_persistent",
        "Messages on disk", |q| (q.counts.ready + q.counts.unacked) * u64::from(q.is_stored)),
    (QueueMetrics, "rabbitmq_queue_messages_persistent_bytes",
        "Body size of messages on disk",
        |q| (q.gauges.ready_bytes + q.gauges.unacked_bytes) * u64::from(q.is_stored)),
    (ChannelQueueExchangeMetrics, "rabbitmq_queue_messages_published_total",
        "Messages published to the queue", |q| q.flow.publish),
    (QueueExchangeMetrics, "rabbitmq_queue_exchange_messages_published_total",
        "Messages published to the queue", |q| q.flow.publish),
    (QueueDeliveryMetrics, "rabbitmq_queue_get_ack_total",
        "Messages fetched by basic.get with manual acknowledgement", |q| q.flow.get),
    (QueueDeliveryMetrics, "rabbitmq_queue_get_total",
        "Messages fetched by basic.get with automatic acknowledgement", |q| q.flow.get_no_ack),
    (QueueDeliveryMetrics, "rabbitmq_queue_get_empty_total",
        "basic.get requests that found the queue empty", |q| q.flow.get_empty),
    (QueueDeliveryMetrics, "rabbitmq_queue_messages_delivered_ack_total",
        "Messages delivered to consumers with manual acknowledgement", |q| q.flow.deliver),
    (QueueDeliveryMetrics, "rabbitmq_queue_messages_delivered_total",
        "Messages delivered to consumers with automatic acknowledgement",
        |q| q.flow.deliver_no_ack),
    (QueueDeliveryMetrics, "rabbitmq_queue_messages_redelivered_total",
        "Messages redelivered", |q| q.flow.redeliver),
    (QueueDeliveryMetrics, "rabbitmq_queue_messages_acked_total",
        "Messages acknowledged", |q| q.flow.ack),
    (QueueExchangeMetrics, "warren_queue_messages_published_total",
        "Messages published to the queue", |q| q.flow.publish),
    (QueueDeliveryMetrics, "warren_queue_messages_delivered_total",
        "Messages delivered to consumers or fetched by basic.get", |q| q.flow.deliver_get()),
    (QueueDeliveryMetrics, "warren_queue_messages_redelivered_total",
        "Messages redelivered", |q| q.flow.redeliver),
    (QueueDeliveryMetrics, "warren_queue_messages_acked_total",
        "Messages acknowledged", |q| q.flow.ack),
];

pub(super) async fn add(
    report: &mut Report,
    node: &Arc<Node>,
    slot: &ScrapeSlot,
) -> Result<(), Error> {
    if !report.scrape.wants_any(&Family::OF_QUEUES) && !report.scrape.wants(QueueWaitMetrics) {
        return Ok(());
    }
    let choice = queue_choice::choose(node.clone(), report.scrape.clone(), slot.clone()).await?;
    report.left_out += choice.left_out;
    let mut queues = Vec::with_capacity(choice.queues.len());
    for ids in choice.queues.chunks(CHUNK_SIZE) {
        queues.extend(read(node, ids).await);
    }
    add_metrics(report.section(&queues, |q| {
        Labels::new(&[("vhost", &q.vhost), ("queue", &q.name)])
    }));
    add_discards(report, &queues);
    add_info(report, &queues);
    if report.scrape.wants(QueueWaitMetrics) {
        let waits = |queue: Queue| Some((queue.vhost, queue.name, queue.gauges.waits?));
        report.waits = Some(queues.into_iter().filter_map(waits).collect());
    }
    Ok(())
}

/// Reads the queues that still exist and that this node still leads.
async fn read(node: &Node, ids: &[QueueId]) -> Vec<Queue> {
    let located: Vec<_> = {
        let table = node.metadata().table().read();
        ids.iter()
            .filter_map(|id| Some((*id, table.queue_by_id(*id)?.place)))
            .collect()
    };
    let stats = node.admin().local_queue_stats(&located).await;
    let table = node.metadata().table().read();
    let queues = located
        .iter()
        .zip(stats)
        .filter_map(|((id, place), stats)| {
            let (queue, (counts, stats)) = table.queue_by_id(*id).zip(stats)?;
            Some(Queue {
                vhost: queue.vhost.to_owned(),
                name: queue.name.to_owned(),
                kind: match crate::api::topology::queues::is_mqtt_qos0(
                    queue.name,
                    queue.exclusive.is_some(),
                ) {
                    true => "mqtt_qos0",
                    false => queue.kind,
                },
                is_stored: matches!(place, QueueLocation::Shard(_)),
                counts,
                gauges: *stats.details(),
                flow: *stats.total(),
            })
        });
    queues.collect()
}

fn add_metrics(mut section: Section<'_, Queue>) {
    for (family, name, help, value_of) in METRICS {
        section.add(*family, name, help, value_of);
    }
    for name in [
        "rabbitmq_queue_consumer_capacity",
        "rabbitmq_queue_consumer_utilisation",
    ] {
        let help = "Share of the recent time in which the consumers kept up with the queue";
        section.add_optional(QueueMetrics, name, help, |q| {
            Some(q.gauges.consumer_capacity())
        });
    }
    for (name, help, value_of, _) in queues::GAUGES {
        section.add_optional(QueueMetrics, name, help, |q| Some(value_of(&q.gauges)));
    }
    for (name, help, value_of, _) in queues::GROUP_GAUGES {
        section.add_optional(QueueMetrics, name, help, |q| {
            Some(value_of(&q.gauges.groups?) as f64)
        });
    }
    let name = "rabbitmq_queue_head_message_timestamp";
    let help = "The timestamp property of the first ready message";
    section.add_optional(QueueMetrics, name, help, |q| {
        Some(q.gauges.head_timestamp? as f64)
    });
    for (name, help, value_of, _) in streams::GAUGES {
        let family = if name.ends_with("_lag") {
            StreamConsumerMetrics
        } else {
            QueueMetrics
        };
        section.add_optional(family, name, help, |q| {
            Some(value_of(&q.gauges.stream?) as f64)
        });
    }
}

/// Adds a series for each reason for which a queue has discarded messages.
fn add_discards(report: &mut Report, queues: &[Queue]) {
    let mut rows = Vec::new();
    for queue in queues {
        let counts = queue.gauges.discarded.nonzero();
        rows.extend(counts.map(|(reason, messages)| (queue, reason.name(), messages)));
    }
    let mut section = report.section(&rows, |(queue, reason, _)| {
        Labels::new(&[
            ("vhost", &queue.vhost),
            ("queue", &queue.name),
            ("reason", reason),
        ])
    });
    let (name, help) = (discards::DISCARDED, discards::DISCARDED_HELP);
    section.add(QueueMetrics, name, help, |(.., messages)| *messages);
}

/// Adds the queue types, which RabbitMQ includes with any family of queue gauges.
fn add_info(report: &mut Report, queues: &[Queue]) {
    let mut families = [QueueCoarseMetrics, QueueConsumerCount].into_iter();
    let Some(family) = families.find(|family| report.scrape.wants(*family)) else {
        return;
    };
    let mut section = report.section(queues, |q| {
        Labels::new(&[
            ("vhost", &q.vhost),
            ("queue", &q.name),
            ("queue_type", &format!("rabbit_{}_queue", q.kind)),
            ("membership", "leader"),
        ])
    });
    section.add(
        family,
        "rabbitmq_queue_info",
        "1 for each queue that this node leads",
        |_| 1,
    );
}
