//! The schemas of the overview and of nodes in RabbitMQ's format, and of this topic's requests.

use super::nodes::UNUSED_MEMORY_CATEGORIES;
use crate::api::schemas::{counters, message_stats, queue_totals};
use crate::route::schema::{
    Schema, array, boolean, choice, either, int64, integer, map, number, object, table, text, typed,
};
use warren_api_types::cluster::Coverage;
use warren_api_types::links::FailedLink;

const CHURN: &str = "connection_created connection_closed channel_created channel_closed \
                     queue_declared queue_created queue_deleted";

#[rustfmt::skip]
pub(crate) fn overview() -> Schema {
    let listener = object()
        .field("node protocol ip_address", text())
        .field("port", integer())
        .field("tls", boolean());
    let retention = object().field("global basic detailed", array(integer()));
    let objects = object().field("connections channels exchanges queues consumers", integer());
    object()
        .field("product_name product_version management_version rabbitmq_version", text())
        .field("cluster_name node rates_mode default_queue_type", text())
        .field("disable_stats enable_queue_totals is_op_policy_updating_enabled", boolean())
        .field("sample_retention_policies", retention)
        .field("statistics_db_event_queue", integer())
        .explained("message_bytes_max", integer(), "The size of the largest message")
        .field("cluster_tags node_tags", table())
        .field("exchange_types", capabilities())
        .field("churn_rates", counters(CHURN))
        .field("object_totals", objects)
        .flatten(totals())
        .explained("failed_link_count", integer(), "The number of shovels and federation links that have failed")
        .explained("failed_links", array(typed::<FailedLink>()), "The first of them")
        .field("listeners", array(listener))
        .field("contexts", array(context().field("node", text())))
        .named("Overview")
}

pub(crate) fn totals() -> Schema {
    object()
        .field("queue_totals", queue_totals())
        .field("message_stats", message_stats())
        .flatten(typed::<Coverage>())
        .required("queue_totals message_stats partial silent_nodes unavailable")
        .named("Totals")
}

#[rustfmt::skip]
pub(crate) fn node() -> Schema {
    let pool = object().field("name", text()).field("used_bytes limit_bytes", integer());
    let application = object().field("name description version", text());
    let certificate = object()
        .field("use subject file", text())
        .field("not_after", integer());
    object()
        .field("name type os_pid rates_mode mem_calculation_strategy db_dir", text())
        .field("running being_drained mem_alarm disk_free_alarm", boolean())
        .field("uptime processors run_queue proc_used proc_total", integer())
        .field("mem_used mem_limit disk_free disk_free_limit", integer())
        .field("fd_used fd_total sockets_used sockets_total", integer())
        .field("config_files log_files partitions enabled_plugins", array(text()))
        .field("exchange_types auth_mechanisms", capabilities())
        .field("applications", array(application))
        .field("contexts", array(context()))
        .field("cluster_links", array(peer_link()))
        .field("message_stats", message_stats())
        .flatten(counters(CHURN))
        .flatten(memory())
        .explained("node_id", text(), "The id, which changes when the node is replaced")
        .explained("incarnation", integer(), "A number that changes when the node restarts")
        .explained("queued_bytes", integer(), "The memory that queued messages occupy")
        .explained("queued_bytes_limit", integer(), "The value at which publishers are blocked")
        .explained("memory_ceiling", integer().nullable(), "The limit on all memory pools together")
        .explained("memory_pools", array(pool), "The use and the current limit of each memory pool")
        .explained("connections", integer(), "The number of client connections")
        .explained("messages_discarded", map(integer()), "Messages that the node's queues have dropped since it started, by reason")
        .explained("serves_clients", boolean(), "Whether the node accepts clients")
        .explained("log_level", text().nullable(), "The current log level")
        .explained("certificates", array(certificate), "The certificates in use")
        .named("Node")
}

/// A list of exchange types or of SASL mechanisms.
fn capabilities() -> Schema {
    array(
        object()
            .field("name description", text())
            .field("enabled", boolean()),
    )
}

fn context() -> Schema {
    object().field("description path protocol ip port", text())
}

fn peer_link() -> Schema {
    let traffic = || object().field("recv_bytes send_bytes", integer());
    traffic()
        .field("name", text())
        .field("peer_addr sock_addr", text().nullable())
        .field("peer_port sock_port", integer().nullable())
        .field("stats", traffic())
}

pub(crate) fn memory() -> Schema {
    let total = object().field("rss allocated erlang", integer());
    let categories = object()
        .field("queued_messages binary other_system", integer())
        .field(&UNUSED_MEMORY_CATEGORIES.join(" "), integer())
        .field("strategy", text())
        .field("total", either(total, integer()))
        .named("MemoryUse");
    object()
        .field("memory", either(categories, choice(&["not_available"])))
        .required("memory")
        .named("Memory")
}

pub(crate) fn name() -> Schema {
    object()
        .field("name", text())
        .required("name")
        .named("Name")
}

pub(crate) fn feature_flag() -> Schema {
    const FIELDS: &str = "name desc doc_url state stability provided_by";
    object()
        .field(FIELDS, text())
        .required(FIELDS)
        .named("FeatureFlag")
}

pub(crate) fn new_name() -> Schema {
    object()
        .field("name", text())
        .required("name")
        .named("NewName")
}

pub(crate) fn new_log_level() -> Schema {
    let level = choice(&["error", "warn", "warning", "info", "debug", "trace"]);
    object()
        .field("level", level)
        .required("level")
        .named("NewLogLevel")
}

pub(crate) fn new_watermarks() -> Schema {
    let only = |name, schema| object().field(name, schema).required(name);
    let amount = either(only("bytes", int64()), only("of_memory", number()));
    object()
        .field("memory disk_free", amount)
        .named("NewWatermarks")
}

pub(crate) fn new_leader() -> Schema {
    object()
        .field("node", text())
        .required("node")
        .named("NewLeader")
}

pub(crate) fn new_replicas() -> Schema {
    object()
        .field("vhost_pattern queue_pattern", choice(&[".*"]))
        .field("strategy", choice(&["all"]))
        .required("vhost_pattern queue_pattern strategy")
        .named("NewReplicas")
}

pub(crate) fn new_ring_setting() -> Schema {
    object()
        .field("value", int64())
        .required("value")
        .named("NewRingSetting")
}
