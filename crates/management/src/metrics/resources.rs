//! The metrics of this node's memory, disk and file descriptors, with their limits and alarms.

use crate::exposition::Exposition;
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};
use warren_memory::Pool;
use warren_node::{Node, NodeInfo, SocketKind};

pub(super) fn write(out: &mut Exposition, node: &Node, process: &NodeInfo) {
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
    let help = "Free disk space below which the disk alarm is raised";
    out.gauge(name, help, process.disk_free_limit);
    let low = node.alarms().low();
    let name = "rabbitmq_alarms_memory_used_watermark";
    let help = "1 if this node's memory alarm is active";
    out.gauge(name, help, u8::from(low.memory));
    let name = "rabbitmq_alarms_free_disk_space_watermark";
    let help = "1 if this node's free disk space alarm is active";
    out.gauge(name, help, u8::from(low.disk));
    let name = "rabbitmq_alarms_file_descriptor_limit";
    let help = "1 if this node refuses clients because too few file descriptors are left";
    let is_full = !node.sockets().has_room(SocketKind::Amqp);
    out.gauge(name, help, u8::from(is_full));
    let help = "1 if large deliveries wait for the memory of unread ones";
    out.gauge(
        "warren_delivery_alarm",
        help,
        u8::from(node.has_delivery_alarm()),
    );
    let name = "warren_publishers_blocked";
    let help = "1 if any publishers are blocked because any node is low on memory or disk";
    let is_blocked = node.alarms().is_active() || !node.alarms().share_blocks().is_empty();
    out.gauge(name, help, u8::from(is_blocked));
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
    let help = "Bytes that in-memory queues have paged to disk at present";
    out.gauge("warren_paged_bytes", help, node.paged_bytes());
    let help = "Bytes that in-memory queues have written to page files";
    out.counter(
        "warren_paging_written_bytes_total",
        help,
        node.paged_bytes_total(),
    );
    let (memory, help) = (&node.alarms().memory, "Limit on all memory pools together");
    out.gauge("warren_memory_ceiling_bytes", help, memory.ceiling());
    let (used, limit) = ("warren_memory_pool_bytes", "warren_memory_pool_limit_bytes");
    out.family(used, "gauge", "Memory that the pool uses");
    for pool in &process.memory_pools {
        out.sample(used, &[("pool", &pool.name)], pool.used_bytes);
    }
    out.family(limit, "gauge", "Memory that the pool may use at present");
    for pool in &process.memory_pools {
        out.sample(limit, &[("pool", &pool.name)], pool.limit_bytes);
    }
    let keys = &node.counters().keys;
    let help = "Memory of deduplication and last-value keys";
    out.gauge("warren_key_bytes", help, memory.used(Pool::Keys));
    let help = "Deduplication and last-value keys that were evicted for lack of memory";
    out.counter("warren_keys_evicted_total", help, keys.evicted());
    let deleted = &node.counters().deleted_queues;
    let help = "Dead letters of deleted queues that wait for their targets";
    out.gauge("warren_deleted_queue_dead_letters", help, deleted.pending());
    let help = "Dead letters that deleted queues have given up";
    out.counter(
        "warren_deleted_queue_dead_letters_lost_total",
        help,
        deleted.lost(),
    );
    out.gauge(
        "process_start_time_seconds",
        "Process start time in seconds since the Unix epoch",
        format_args!("{:.3}", start_time(process)),
    );
}

/// Returns the same value for the life of the process, even if the clock is set. Alerts count each
/// change as a restart.
fn start_time(process: &NodeInfo) -> f64 {
    static SECONDS: OnceLock<f64> = OnceLock::new();
    *SECONDS.get_or_init(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        now.map_or(0.0, |now| now.as_secs_f64()) - process.uptime_ms as f64 / 1e3
    })
}
