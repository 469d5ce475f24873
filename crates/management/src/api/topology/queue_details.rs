//! Reports queue state other than message counts: the effective settings, and details from the
//! queue leader such as byte counts and delayed or parked messages. The details are exposed as JSON
//! fields and a health check.
//!
//! A parked message is one that had to be dead-lettered but had no destination.

use crate::api::health::checks;
use crate::auth::access::Access;
use crate::json::arguments;
use crate::limits::PEER_TIMEOUT;
use crate::server::extract::NodeState;
use crate::server::listing::FieldSink;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use serde_json::{Value, json};
use warren_amqp091::TableBuilder;
use warren_api_types::doctor::{ParkedQueue, ParkedQueues};
use warren_model::command::QueueLocation;
use warren_queue::stats::{QueueGauges, QueueSelection};
use warren_routing::{QueueView, SettingSource, Table};

/// Time without traffic after which a queue is reported as idle.
const IDLE_MS: u64 = 5000;
/// Maximum number of queues listed by the health check.
const LISTED_QUEUES_MAX: usize = 100;

/// Returns the total body size of the ready and unacknowledged messages.
fn message_bytes(details: &QueueGauges) -> u64 {
    details.ready_bytes + details.unacked_bytes
}

/// Writes a queue's details, using RabbitMQ's field names where they exist.
pub(crate) fn put_details(
    location: QueueLocation,
    details: &QueueGauges,
    node: &warren_node::Node,
    fields: &mut impl FieldSink,
) {
    let is_stored = matches!(location, QueueLocation::Shard(_));
    for (name, number) in [
        ("message_bytes", message_bytes(details)),
        ("message_bytes_ready", details.ready_bytes),
        ("message_bytes_unacknowledged", details.unacked_bytes),
        (
            "message_bytes_persistent",
            message_bytes(details) * u64::from(is_stored),
        ),
        ("memory", details.memory_bytes),
        ("messages_delayed", details.delayed),
        ("messages_dead_lettering", details.dead_lettering),
        ("messages_parked", details.parked),
        ("messages_refused", details.refused),
        ("oldest_message_age_ms", details.oldest_age_ms),
    ] {
        fields.put(name, || number);
    }
    if details.discarded.nonzero().next().is_some() {
        fields.put("messages_discarded", || {
            let counts = details.discarded.nonzero();
            Value::from_iter(counts.map(|(reason, messages)| (reason.name(), messages)))
        });
    }
    if let Some(timestamp) = details.head_timestamp {
        fields.put("head_message_timestamp", || timestamp);
    }
    if let Some(deduplication) = details.deduplication {
        fields.put("deduplication_keys", || deduplication.keys);
        fields.put("messages_deduplicated", || deduplication.duplicates);
    }
    if let Some(groups) = details.groups {
        fields.put("groups_blocked", || groups.blocked);
        fields.put("messages_waiting_for_group", || groups.waiting);
        fields.put("messages_ungrouped", || groups.ungrouped);
    }
    fields.put("paused", || details.paused);
    fields.put("full", || details.is_full);
    fields.put("throttled", || details.is_throttled);
    for name in ["consumer_utilisation", "consumer_capacity"] {
        fields.put(name, || details.consumer_capacity());
    }
    if details.active_ms > 0 && details.active_ms + IDLE_MS <= node.queue_time_ms() {
        fields.put("idle_since", || {
            timestamp(node.cluster_time_at(details.active_ms))
        });
    }
}

/// Formats a Unix time in milliseconds as RabbitMQ does.
fn timestamp(ms: u64) -> String {
    let at = time::OffsetDateTime::UNIX_EPOCH
        .saturating_add(time::Duration::milliseconds(ms.cast_signed()));
    let (hour, minute, second, milli) = at.to_hms_milli();
    format!(
        "{}T{hour:02}:{minute:02}:{second:02}.{milli:03}+00:00",
        at.date()
    )
}

/// Returns a queue's effective settings, each with its source.
pub(crate) fn settings_json(table: &Table, queue: &QueueView<'_>) -> Vec<Value> {
    let setting_json = |(key, value, source)| {
        let value = arguments::to_json(TableBuilder::new().put(key, &value).as_table().as_bytes());
        let source = match source {
            SettingSource::Argument => "argument",
            SettingSource::Policy => "policy",
            SettingSource::OperatorPolicy => "operator_policy",
        };
        json!({"key": key, "value": value[key], "source": source})
    };
    table
        .setting_sources(queue)
        .into_iter()
        .map(setting_json)
        .collect()
}

/// Health check that fails if a queue visible to the user has parked messages.
pub(crate) async fn check_parked(
    State(node): NodeState,
    Extension(access): Extension<Access>,
) -> Response {
    let counts = node
        .admin()
        .selected_queue_counts(QueueSelection::Parked, PEER_TIMEOUT / 2)
        .await;
    let table = node.metadata().table().read();
    let parked = counts.queues.iter().filter_map(|(id, (_, stats))| {
        let parked = Some(stats.details().parked).filter(|parked| *parked > 0)?;
        let queue = table
            .queue_by_id(*id)
            .filter(|queue| access.can_access_vhost(&table, queue.vhost))?;
        Some(ParkedQueue {
            vhost: queue.vhost.to_owned(),
            name: queue.name.to_owned(),
            messages_parked: parked,
        })
    });
    let queues: Vec<_> = parked.take(LISTED_QUEUES_MAX).collect();
    if queues.is_empty() {
        return checks::ok();
    }
    checks::failed(
        "There are queues with parked messages",
        ParkedQueues { queues },
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn timestamp_uses_rabbitmq_format() {
        assert_eq!(
            super::timestamp(1_709_168_523_004),
            "2024-02-29T01:02:03.004+00:00"
        );
    }
}
