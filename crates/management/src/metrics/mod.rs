//! Prometheus metrics of this node. They use RabbitMQ's names where the meaning matches, and the
//! prefix `warren_` otherwise.
//!
//! As in RabbitMQ, the routes need no authentication, and a cluster-wide value is the sum over all
//! nodes: each node counts its own clients and the queues that it leads. `/metrics/per-object`
//! reports each queue separately. Every queue adds time series, so that route is disabled until
//! `http.metrics_objects_max` sets a limit.
//!
//! A scrape makes one pass over this node's queues and connections, and reads the size of each file
//! in the data directory.

mod certificates;
mod clock;
mod health;
mod integrity;
mod links;
mod shovels;
mod storage;
mod streams;

use crate::error::Error;
use crate::exposition::Exposition;
use crate::{CHUNK_SIZE, NodeState};
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use warren_model::{QueueId, ShardId};
use warren_node::{
    ConnectionDetail, MessageCounts, MessageStats, Node, NodeInfo, PublishTotals, QueueStats,
    ShardStatus,
};

const PROTOCOL: (&str, &str) = ("protocol", "amqp091");

/// Message counters: the internal name, the name of RabbitMQ's global counter (3.9 and later) and
/// of its channel counter, both without prefix, and the help text.
const MESSAGES: [(&str, &str, &str, &str); 11] = [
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

/// A metric family: its name, its help text, and a function that extracts its value.
type Family<T, N> = (&'static str, &'static str, fn(&T) -> N);

pub(crate) async fn aggregated(State(node): NodeState) -> Response {
    let mut out = Exposition::default();
    write_identity(&mut out, &node, "aggregated");
    write_clients(&mut out, &node).await;
    write_queue_totals(&mut out, &node.admin().local_queue_counts().await);
    write_routing_table(&mut out, &node);
    write_metadata_group(&mut out, &node);
    write_commit_latency(&mut out, &node);
    write_shard_replicas(&mut out, &node);
    health::write(&mut out, &node);
    storage::write(&mut out, &node).await;
    integrity::write(&mut out, &node);
    links::write(&mut out, &node);
    certificates::write(&mut out, &node);
    clock::write(&mut out, &node);
    shovels::write(&mut out, &node);
    out.into_response()
}

fn write_identity(out: &mut Exposition, node: &Node, endpoint: &str) {
    let cluster = node.metadata().status().cluster;
    let cluster = cluster.map_or(String::new(), |id| format!("{id:032x}"));
    let cluster_name = node.cluster_name();
    let labels = [
        ("rabbitmq_node", node.name()),
        ("rabbitmq_cluster", &cluster_name),
        ("rabbitmq_cluster_permanent_id", &cluster),
        ("rabbitmq_endpoint", endpoint),
    ];
    let name = "rabbitmq_identity_info";
    out.family(name, "untyped", "Node and cluster identity");
    out.sample(name, &labels, 1);
    let compatible = node.compatible_version();
    let labels = [
        ("rabbitmq_version", compatible.as_str()),
        ("warren_version", env!("CARGO_PKG_VERSION")),
    ];
    let name = "rabbitmq_build_info";
    out.family(
        name,
        "untyped",
        "Warren version and the RabbitMQ version that it is compatible with",
    );
    out.sample(name, &labels, 1);
}

async fn write_clients(out: &mut Exposition, node: &Arc<Node>) {
    let process = node.admin().process();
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
    for (internal_name, name, help) in CHURN {
        let total = process
            .churn
            .get(internal_name)
            .map_or(0, |rated| rated.total);
        out.counter(&format!("rabbitmq_{name}_total"), help, total);
    }
    out.gauge("rabbitmq_channels", "Open channels", channels.len());
    let consumers: u64 = channels.iter().map(|c| u64::from(c.consumers)).sum();
    let name = "rabbitmq_channel_consumers";
    out.gauge(name, "Consumers on this node's channels", consumers);
    write_global(
        out,
        "consumers",
        "Consumers on this node's channels",
        consumers,
    );
    let publishers = channels.iter().filter(|c| c.stats.contains_key("publish"));
    write_global(
        out,
        "publishers",
        "Open channels that have published",
        publishers.count() as u64,
    );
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
    write_message_counters(out, &process.stats);
    write_publish_counters(out, &node.counters().publish_totals());
    let name = "warren_queue_writes_denied_total";
    let help = "Destination queues skipped because the publisher lacks write permission on them";
    out.counter(name, help, node.queue_writes_denied());
    let help = "Events and firehose copies dropped because of overload or an alarm";
    out.counter(
        "warren_system_messages_dropped_total",
        help,
        node.events().dropped(),
    );
    write_resources(out, node, &process);
}

/// Writes memory, disk and file descriptor usage, with their limits and alarms.
fn write_resources(out: &mut Exposition, node: &Arc<Node>, process: &NodeInfo) {
    out.gauge(
        "rabbitmq_process_open_fds",
        "Open file descriptors",
        process.fd_used,
    );
    out.gauge(
        "rabbitmq_process_max_fds",
        "Open file descriptors limit",
        process.fd_total,
    );
    out.gauge(
        "rabbitmq_process_resident_memory_bytes",
        "Memory used in bytes",
        process.memory_used,
    );
    let name = "rabbitmq_process_open_tcp_sockets";
    out.gauge(name, "Open client sockets", process.connections);
    let name = "rabbitmq_process_max_tcp_sockets";
    out.gauge(
        name,
        "Open sockets limit",
        process.sockets_max.unwrap_or(process.fd_total),
    );
    let name = "rabbitmq_resident_memory_limit_bytes";
    let help = "Resident memory in bytes at which queued messages reach their limit and publishers are blocked";
    out.gauge(
        name,
        help,
        crate::api::cluster::nodes::memory_limit(process),
    );
    let help = "Process uptime in seconds; RabbitMQ dashboards use this metric to list nodes";
    out.gauge(
        "rabbitmq_erlang_uptime_seconds",
        help,
        process.uptime_ms / 1000,
    );
    if let Some(free) = node.alarms().free_disk_bytes() {
        let name = "rabbitmq_disk_space_available_bytes";
        out.gauge(name, "Disk space available in bytes", free);
    }
    let name = "rabbitmq_disk_space_available_limit_bytes";
    let help = "Free disk space below which publishers are blocked";
    out.gauge(name, help, process.disk_free_limit);
    let low = node.alarms().low();
    let name = "rabbitmq_alarms_memory_used_watermark";
    let help = "1 if this node's memory alarm is active";
    out.gauge(name, help, u8::from(low.memory));
    let name = "rabbitmq_alarms_free_disk_space_watermark";
    let help = "1 if this node's free disk space alarm is active";
    out.gauge(name, help, u8::from(low.disk));
    let name = "warren_publishers_blocked";
    let help = "1 if publishers are blocked by a resource alarm on any node";
    out.gauge(name, help, u8::from(process.alarm));
    let name = "warren_queued_bytes";
    out.gauge(
        name,
        "Bytes of messages in this node's queues",
        process.queued_bytes,
    );
    out.gauge(
        "warren_queued_bytes_limit",
        "Bytes of messages at which publishers are blocked",
        process.queued_bytes_limit,
    );
    let keys = &node.counters().keys;
    let help = "Memory of deduplication and last-value keys";
    out.gauge("warren_key_bytes", help, keys.bytes());
    let help = "Deduplication and last-value keys that were evicted for lack of memory";
    out.counter("warren_keys_evicted_total", help, keys.evicted());
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let started = now.map_or(0.0, |now| now.as_secs_f64()) - process.uptime_ms as f64 / 1e3;
    out.gauge(
        "process_start_time_seconds",
        "Process start time in seconds since the Unix epoch",
        format_args!("{started:.3}"),
    );
}

fn write_message_counters(out: &mut Exposition, stats: &MessageStats) {
    let total_of = |name: &str| stats.get(name).map_or(0, |rated| rated.total);
    for (internal_name, name, channel, help) in MESSAGES {
        write_global(out, name, help, total_of(internal_name));
        out.counter(
            &format!("rabbitmq_{channel}"),
            help,
            total_of(internal_name),
        );
    }
    let delivered = ["deliver", "deliver_no_ack", "get", "get_no_ack"];
    let sum: u64 = delivered.iter().map(|name| total_of(name)).sum();
    write_global(
        out,
        "messages_delivered_total",
        "Messages delivered to consumers or fetched by basic.get",
        sum,
    );
}

fn write_publish_counters(out: &mut Exposition, intake: &PublishTotals) {
    let help = "Messages published on channels in confirm mode";
    write_global(
        out,
        "messages_received_confirm_total",
        help,
        intake.to_confirm,
    );
    let help = "Messages routed, counted once per destination queue";
    write_global(out, "messages_routed_total", help, intake.routed);
    let name = "rabbitmq_message_size_bytes";
    out.family(name, "histogram", "Body sizes of published messages");
    let bounds = PublishTotals::SIZES.iter().map(|(_, label)| *label);
    let mut count = 0;
    for (bound, bucket_count) in bounds.chain(["+Inf"]).zip(intake.by_size) {
        count += bucket_count;
        out.sample(&format!("{name}_bucket"), &[PROTOCOL, ("le", bound)], count);
    }
    out.sample(&format!("{name}_sum"), &[PROTOCOL], intake.bytes);
    out.sample(&format!("{name}_count"), &[PROTOCOL], count);
}

/// Writes a `rabbitmq_global_` metric, which carries a protocol label.
fn write_global(out: &mut Exposition, name: &str, help: &str, value: u64) {
    let name = format!("rabbitmq_global_{name}");
    out.family(&name, metric_type(&name), help);
    out.sample(&name, &[PROTOCOL], value);
}

fn metric_type(name: &str) -> &'static str {
    if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    }
}

fn write_queue_totals(
    out: &mut Exposition,
    queue_counts: &BTreeMap<QueueId, (MessageCounts, QueueStats)>,
) {
    streams::write_aggregated(out, queue_counts.values().map(|(_, stats)| stats));
    crate::api::topology::queue_details::write_aggregated_metrics(
        out,
        queue_counts.values().map(|(_, stats)| stats),
    );
    let sum = |value_of: fn(&MessageCounts) -> u64| {
        queue_counts.values().map(|(c, _)| value_of(c)).sum::<u64>()
    };
    for (name, help, value) in [
        (
            "rabbitmq_queue_messages_ready",
            "Messages ready for delivery",
            sum(|c| c.ready),
        ),
        (
            "rabbitmq_queue_messages_unacked",
            "Messages delivered and not yet acknowledged",
            sum(|c| c.unacked),
        ),
        (
            "rabbitmq_queue_messages",
            "Sum of ready and unacknowledged messages",
            sum(|c| c.ready + c.unacked),
        ),
        (
            "rabbitmq_queue_messages_bytes",
            "Size of queued messages in bytes",
            sum(|c| c.bytes),
        ),
        (
            "rabbitmq_queue_consumers",
            "Consumers of this node's queues",
            sum(|c| c.consumers.into()),
        ),
        (
            "rabbitmq_consumers",
            "Consumers of this node's queues",
            sum(|c| c.consumers.into()),
        ),
    ] {
        out.gauge(name, help, value);
    }
}

fn write_routing_table(out: &mut Exposition, node: &Node) {
    let table = node.metadata().table().read();
    let ownership = node.queue_leaders(&table);
    let owned = ownership
        .shard_leaders()
        .flatten()
        .filter(|id| *id == node.id());
    let owned = owned.count();
    let exchanges: usize = table.vhosts().map(|v| table.exchange_count_of(v)).sum();
    // Every node has the whole table. Only the leader reports the count, so that the sum over the
    // cluster is correct.
    let status = node.metadata().status();
    let leads = status.leader == Some(node.id());
    let if_leader = |n: usize| if leads { n } else { 0 };
    out.gauge(
        "rabbitmq_queues",
        "Queues in the cluster; reported by the metadata leader, 0 on other nodes",
        if_leader(table.queue_count()),
    );
    out.gauge(
        "warren_queues",
        "Queues in this node's routing table",
        table.queue_count(),
    );
    out.gauge(
        "warren_exchanges",
        "Exchanges in this node's routing table",
        exchanges,
    );
    out.gauge(
        "warren_bindings",
        "Bindings in this node's routing table",
        table.binding_count(),
    );
    out.gauge(
        "warren_vhosts",
        "Virtual hosts in this node's routing table",
        table.vhosts().count(),
    );
    out.gauge(
        "warren_users",
        "Users in this node's routing table",
        table.users().count(),
    );
    out.gauge(
        "warren_ring_epoch",
        "Epoch of the placement ring",
        ownership.epoch(),
    );
    let help = "Nodes in the cluster, whether up or down";
    out.gauge("warren_ring_members", help, table.nodes().count());
    let members = table.nodes().filter(|n| n.up).count();
    out.gauge(
        "warren_ring_members_up",
        "Placement ring members that are up",
        members,
    );
    out.gauge(
        "warren_shards",
        "Shards in the cluster",
        table.active_shards().count(),
    );
    out.gauge("warren_shards_owned", "Shards led by this node", owned);
}

fn write_metadata_group(out: &mut Exposition, node: &Node) {
    let status = node.metadata().status();
    out.gauge(
        "warren_raft_term",
        "Current Raft term of the metadata group",
        status.term,
    );
    out.gauge(
        "warren_raft_applied_index",
        "Last index of the metadata log that this node has applied",
        status.applied_index,
    );
    if let Some(committed) = status.committed_index {
        out.gauge(
            "warren_raft_committed_index",
            "Last index of the metadata log that this node knows to be committed",
            committed,
        );
    }
    let leads = status.leader == Some(node.id());
    out.gauge(
        "warren_raft_is_leader",
        "1 if this node is the metadata leader",
        u8::from(leads),
    );
    let has_leader = u8::from(status.leader.is_some());
    out.gauge(
        "warren_raft_has_leader",
        "1 if this node knows the metadata leader",
        has_leader,
    );
    let voters = status.members.iter().filter(|m| m.voter).count();
    out.gauge("warren_raft_voters", "Voters in the metadata group", voters);
    let has_lease = u8::from(status.has_lease);
    out.gauge(
        "warren_lease_held",
        "1 if this node holds a lease, which allows it to route messages",
        has_lease,
    );
}

/// Writes the commit latency histograms.
fn write_commit_latency(out: &mut Exposition, node: &Node) {
    let name = "warren_commit_seconds";
    let help = "Time from proposal to commit and apply. Group metadata: changes requested through this node, until every node with a lease has applied them. Group shards: entries of the shards that this node leads";
    out.family(name, "histogram", help);
    let (metadata, shards) = node.counters().commit_latency();
    out.histogram(name, ("group", "metadata"), &metadata);
    out.histogram(name, ("group", "shards"), &shards);
}

/// Writes sums over this node's shard replicas, under the names that RabbitMQ uses for the Raft
/// groups of quorum queues.
fn write_shard_replicas(out: &mut Exposition, node: &Node) {
    let all = {
        let table = node.metadata().table().read();
        node.queue_leaders(&table).shards()
    };
    let of_shard = |shard| node.shard_status(ShardId(shard));
    let groups: Vec<ShardStatus> = (0..all).filter_map(of_shard).collect();
    let families: [Family<ShardStatus, u64>; 7] = [
        (
            "rabbitmq_raft_term",
            "Sum of the Raft terms of this node's shard replicas",
            |s| s.term,
        ),
        (
            "rabbitmq_raft_term_total",
            "Sum of the Raft terms of this node's shard replicas",
            |s| s.term,
        ),
        (
            "rabbitmq_raft_log_snapshot_index",
            "Last index covered by a checkpoint, summed over shard replicas",
            |s| s.checkpointed.unwrap_or(0),
        ),
        (
            "rabbitmq_raft_log_last_applied_index",
            "Last applied index, summed over shard replicas",
            |s| s.applied.unwrap_or(0),
        ),
        (
            "rabbitmq_raft_log_commit_index",
            "Commit index, summed over shard replicas",
            |s| s.committed.unwrap_or(0),
        ),
        (
            "rabbitmq_raft_log_last_written_index",
            "Last written index, summed over shard replicas",
            |s| s.last_log.unwrap_or(0),
        ),
        (
            "warren_shard_log_purged_index",
            "Last index removed from the log, summed over shard replicas",
            |s| s.purged.unwrap_or(0),
        ),
    ];
    for (name, help, value_of) in families {
        out.family(name, metric_type(name), help);
        out.sample(name, &[], groups.iter().map(value_of).sum::<u64>());
    }
    let name = "warren_shard_groups";
    out.gauge(name, "Shard replicas on this node", groups.len());
    let failed = groups
        .iter()
        .filter(|group| group.failure.is_some())
        .count();
    let name = "warren_shard_groups_stopped";
    out.gauge(
        name,
        "Shard replicas on this node whose Raft group has stopped",
        failed,
    );
    let leaderless = node.placement().leaderless_replicas();
    let name = "warren_shard_groups_without_leader";
    out.gauge(
        name,
        "Shard replicas on this node that neither hear from a leader nor lead with a majority",
        leaderless,
    );
}

/// Reports this node's queues individually, up to the configured limit.
pub(crate) async fn per_object(State(node): NodeState) -> Result<Response, Error> {
    let limit = node.config().settings.metrics_objects_max;
    if limit == 0 {
        return Err(Error::not_found(
            "per-object metrics are disabled; set http.metrics_objects_max to the maximum number of queues to report",
        ));
    }
    let queue_counts = node.admin().local_queue_counts().await;
    let unused = unused_queues(&node, |id| queue_counts.contains_key(id)).await;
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
    let mut out = Exposition::default();
    write_identity(&mut out, &node, "per-object");
    crate::api::topology::queue_details::write_per_queue_metrics(
        &mut out,
        named.iter().map(|(v, q, _, stats)| (&**v, &**q, stats)),
    );
    streams::write_per_stream(
        &mut out,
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
    Ok(out.into_response())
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
