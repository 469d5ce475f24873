//! The schemas of messages in RabbitMQ's format, and of this topic's requests.

use crate::route::schema::{
    Schema, any, array, boolean, choice, count, integer, object, range, table, text,
};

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
        .explained("offset", count(), "The offset of a stream's message")
        .explained("timestamp_ms", count(), "The Unix time at which a stream's message was appended")
        .required(&format!("{CONTENT} age_ms"))
        .named("Peeked")
}

#[rustfmt::skip]
pub(crate) fn delayed() -> Schema {
    content()
        .explained("id", text(), "Identifies the message until its delay ends")
        .explained("age_ms", count(), "The time since the message entered the queue")
        .explained("due_ms", count(), "The Unix time at which the delay ends")
        .explained("due_in_ms", count(), "The time until the delay ends")
        .required(&format!("{CONTENT} id age_ms due_ms due_in_ms"))
        .named("DelayedMessage")
}

#[rustfmt::skip]
pub(crate) fn stream_page() -> Schema {
    object()
        .field("messages", array(peeked()))
        .explained("first_offset", count(), "The offset of the stream's oldest message")
        .explained("next_offset", count(), "The offset that the stream's next message will get")
        .explained("resume_offset", count(), "The offset at which the next page starts")
        .named("StreamMessages")
}

#[rustfmt::skip]
pub(crate) fn consumed() -> Schema {
    let message = content()
        .field("message_count", integer())
        .field("vhost queue", text())
        .explained("properties_base64", text(), "The exact bytes, if JSON would change them")
        .field("exchange_base64 routing_key_base64", text())
        .explained("native_base64", text(), "The sections of a message from an AMQP 1.0 sender")
        .required(&format!("{CONTENT} message_count vhost queue"))
        .named("ConsumedMessage");
    object()
        .field("messages", array(message))
        .explained("receipt", text(), "Continues the session once, on this node, within 30 s")
        .required("messages")
        .named("Consumed")
}

#[rustfmt::skip]
pub(crate) fn new_consume() -> Schema {
    object()
        .explained("receipt", text(), "From the previous response; omit it to start a session")
        .explained("acknowledge", count(), "The number of messages to acknowledge, oldest first")
        .explained("count", range(0, 1000), "Maximum number of further messages; default 0")
        .explained("prefetch", count(), "Maximum number of unacknowledged messages; default 1000")
        .explained("close", boolean(), "Ends the session and requeues its other messages")
        .named("NewConsume")
}

#[rustfmt::skip]
fn content() -> Schema {
    let properties = object()
        .field("content_type content_encoding correlation_id reply_to expiration", text())
        .field("message_id type user_id app_id cluster_id", text())
        .field("delivery_mode priority timestamp", integer())
        .field("headers", table())
        .named("Properties");
    let sections = object()
        .field("properties application_properties message_annotations footer", table())
        .explained("body", any(), "The decoded payload, if that consists of encoded sections")
        .field("body_truncated", boolean())
        .named("Amqp10Sections");
    object()
        .field("payload payload_encoding exchange routing_key", text())
        .field("payload_bytes", integer())
        .field("redelivered", boolean())
        .field("properties", properties)
        .field("amqp10", sections)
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
