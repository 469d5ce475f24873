//! The schemas of messages in RabbitMQ's format, and of this topic's requests.

use crate::route::schema::{Schema, array, boolean, choice, count, integer, object, table, text};

const CONTENT: &str =
    "payload payload_encoding payload_bytes redelivered exchange routing_key properties";

pub(crate) fn message() -> Schema {
    content()
        .field("message_count", integer())
        .required(&format!("{CONTENT} message_count"))
        .named("Message")
}

#[rustfmt::skip]
pub(crate) fn peeked() -> Schema {
    content()
        .explained("age_ms", integer(), "The time since the message entered the queue")
        .explained("reason", text(), "Why a parked message was dead-lettered")
        .required(&format!("{CONTENT} age_ms"))
        .named("Peeked")
}

#[rustfmt::skip]
fn content() -> Schema {
    let properties = object()
        .field("content_type content_encoding correlation_id reply_to expiration", text())
        .field("message_id type user_id app_id cluster_id", text())
        .field("delivery_mode priority timestamp", integer())
        .field("headers", table())
        .named("Properties");
    object()
        .field("payload payload_encoding exchange routing_key", text())
        .field("payload_bytes", integer())
        .field("redelivered", boolean())
        .field("properties", properties)
}

pub(crate) fn routed() -> Schema {
    object()
        .field("routed", boolean())
        .required("routed")
        .named("Routed")
}

pub(crate) fn new_message() -> Schema {
    object()
        .field("properties", object())
        .field("routing_key payload", text())
        .field("payload_encoding", choice(&["string", "base64"]))
        .required("properties routing_key payload payload_encoding")
        .named("NewMessage")
}

pub(crate) fn new_messages() -> Schema {
    object()
        .field("messages", array(object()))
        .required("messages")
        .named("NewMessages")
}

pub(crate) fn new_get() -> Schema {
    let modes = [
        "ack_requeue_true",
        "ack_requeue_false",
        "reject_requeue_true",
        "reject_requeue_false",
    ];
    object()
        .field("count truncate", count())
        .field("ackmode", choice(&modes))
        .field("encoding", choice(&["auto", "base64"]))
        .required("count ackmode encoding")
        .named("NewGet")
}

pub(crate) fn new_move() -> Schema {
    object()
        .field("queue", text())
        .field("count", count())
        .required("queue")
        .named("NewMove")
}

pub(crate) fn new_return() -> Schema {
    let reasons = ["rejected", "expired", "maxlen", "delivery_limit"];
    object()
        .field("reason", choice(&reasons))
        .field("headers", object())
        .field("dry_run foreign", boolean())
        .field("min_age_ms max_age_ms", count())
        .named("NewReturn")
}
