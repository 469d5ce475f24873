//! The schemas of virtual hosts and their contents in RabbitMQ's format, and of this topic's
//! requests.

use crate::api::clients::schemas::consumer;
use crate::api::cluster::nodes::EXCHANGE_TYPES;
use crate::api::schemas::{counters, message_stats, queue_totals, tags};
use crate::route::schema::{
    Schema, any, array, boolean, choice, count, either, flag, int64, integer, map, number, object,
    pattern, table, text,
};

pub(crate) fn exchange() -> Schema {
    declared()
        .field("internal", boolean())
        .explained("incoming outgoing", array(table()), "Always empty")
        .named("Exchange")
}

#[rustfmt::skip]
pub(crate) fn queue() -> Schema {
    let setting = object()
        .field("key", text())
        .field("value", any())
        .field("source", choice(&["argument", "policy", "operator_policy"]));
    let owner = object()
        .field("name", text())
        .field("peer_host", text().nullable())
        .field("peer_port", integer().nullable());
    declared()
        .explained("owner_pid_details", owner, "The connection that owns an exclusive queue")
        .field("exclusive", boolean())
        .field("state idle_since", text())
        .field("node leader", text().nullable())
        .explained("shard", integer(), "The shard that stores the queue, unless it is in memory")
        .field("members online", array(text()))
        .field("delivery_limit", either(integer(), choice(&["unlimited"])))
        .flatten(queue_totals())
        .field("messages_persistent memory consumers head_message_timestamp", integer())
        .field("message_bytes message_bytes_ready", integer())
        .field("message_bytes_unacknowledged message_bytes_persistent", integer())
        .field("consumer_utilisation consumer_capacity", number())
        .field("exclusive_consumer_tag single_active_consumer_tag", text().nullable())
        .field("consumer_details", array(consumer()))
        .explained("incoming deliveries", array(table()), "Always empty")
        .explained("messages_delayed", integer(), "Messages that wait for their delay to expire")
        .explained("messages_dead_lettering", integer(), "Dead letters that their destinations have not confirmed yet")
        .explained("messages_parked", integer(), "Dead letters that had no destination")
        .explained("messages_discarded", map(integer()), "Messages that the current leader has dropped, by reason")
        .explained("oldest_message_age_ms", integer(), "The age of the oldest ready message")
        .explained("deduplication_keys", integer(), "The number of remembered deduplication keys")
        .explained("messages_deduplicated", integer(), "Messages that were dropped as duplicates")
        .explained("groups_blocked", integer(), "Message groups whose first message is unacknowledged or delayed")
        .explained("messages_waiting_for_group", integer(), "Scanned messages that wait behind the first of their group")
        .explained("messages_ungrouped", integer(), "Messages that the current leader has delivered without a group key")
        .explained("paused", boolean(), "Whether an operator has paused deliveries")
        .explained("full", boolean(), "Whether a length limit refuses any publish, or one as large as the last refused one")
        .explained("messages_refused", integer(), "Publishes that the current leader has refused")
        .explained("throttled", boolean(), "Whether the delivery rate holds ready messages back")
        .explained("rules", array(setting), "The effective settings, each with its source")
        .named("Queue")
}

/// The fields that queues and exchanges share.
fn declared() -> Schema {
    object()
        .field("name vhost type", text())
        .field("durable auto_delete", boolean())
        .field("arguments effective_policy_definition", table())
        .explained(
            "previous_arguments",
            table(),
            "The arguments before the last update, which declarations may still use",
        )
        .field("policy operator_policy", text().nullable())
        .field("message_stats", message_stats())
}

#[rustfmt::skip]
pub(crate) fn binding() -> Schema {
    crate::api::traffic::usage::with_usage(object())
        .field("source vhost destination destination_type routing_key properties_key", text())
        .field("arguments", table())
        .named("Binding")
}

pub(crate) fn vhost() -> Schema {
    vhost_definition()
        .field("tracing", boolean())
        .field("cluster_state", map(text()))
        .flatten(queue_totals())
        .field("message_stats", message_stats())
        .flatten(counters("recv_oct send_oct"))
        .named("Vhost")
}

pub(crate) fn vhost_definition() -> Schema {
    let metadata = || {
        object()
            .field("description default_queue_type", text())
            .field("tags", array(text()))
            .field("protected_from_deletion", boolean())
    };
    object()
        .field("name", text())
        .flatten(metadata())
        .field("metadata", metadata())
}

pub(crate) fn policy() -> Schema {
    object()
        .field("vhost name pattern apply-to", text())
        .field("definition", table())
        .field("priority", integer())
        .named("Policy")
}

pub(crate) fn parameter() -> Schema {
    object()
        .field("vhost component name", text())
        .field("value", any())
        .named("Parameter")
}

pub(crate) fn global_parameter() -> Schema {
    object()
        .field("name", text())
        .field("value", any())
        .named("GlobalParameter")
}

pub(crate) fn vhost_limits() -> Schema {
    object()
        .field("vhost", text())
        .field("value", map(integer()))
        .explained(
            "usage",
            object().field("bytes", count()).field("blocked", boolean()),
            "With max-bytes: the bytes that count towards it, and whether it blocks publishers.",
        )
        .named("VhostLimits")
}

pub(crate) fn user_limits() -> Schema {
    object()
        .field("user", text())
        .field("value", map(integer()))
        .named("UserLimits")
}

pub(crate) fn new_exchange() -> Schema {
    object()
        .field("type", choice(&EXCHANGE_TYPES))
        .field("durable auto_delete internal", flag())
        .field("arguments", object())
        .named("NewExchange")
}

pub(crate) fn new_queue() -> Schema {
    object()
        .field("durable auto_delete", flag())
        .field("arguments", object())
        .named("NewQueue")
}

pub(crate) fn argument_update() -> Schema {
    object()
        .explained("arguments", table(), "The arguments to add or change")
        .explained(
            "remove",
            array(text()),
            "The names of the arguments to remove",
        )
        .named("ArgumentUpdate")
}

pub(crate) fn new_action() -> Schema {
    object()
        .field("action", text())
        .required("action")
        .named("NewAction")
}

pub(crate) fn new_binding() -> Schema {
    object()
        .field("routing_key", text())
        .field("arguments", object())
        .named("NewBinding")
}

pub(crate) fn new_vhost() -> Schema {
    let queue_type = choice(&["classic", "quorum", "stream", "undefined"]);
    object()
        .field("description", text())
        .field("tags", tags())
        .field("default_queue_type defaultqueuetype", queue_type)
        .field("protected_from_deletion", flag())
        .named("NewVhost")
}

pub(crate) fn new_policy() -> Schema {
    let targets = [
        "all",
        "exchanges",
        "queues",
        "classic_queues",
        "quorum_queues",
        "streams",
    ];
    object()
        .field("pattern", pattern())
        .field("definition", object())
        .field("priority", int64())
        .field("apply-to", choice(&targets))
        .required("pattern definition")
        .named("NewPolicy")
}

pub(crate) fn new_parameter() -> Schema {
    object()
        .field("value", any())
        .required("value")
        .named("NewParameter")
}

pub(crate) fn new_limit() -> Schema {
    object()
        .field("value", int64())
        .required("value")
        .named("NewLimit")
}
